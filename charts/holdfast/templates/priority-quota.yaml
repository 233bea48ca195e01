{{- if ne (toString (.Values.resourceQuota).create) "false" }}
# Admits pods with the system priority classes on GKE. It limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: holdfast-critical-pods
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    # The Cluster outlives the release, and its pods must still be replaced.
    {{- include "holdfast.keep" . | nindent 4 }}
spec:
  {{- include "holdfast.priorityQuota" . | nindent 2 }}
{{- end }}
