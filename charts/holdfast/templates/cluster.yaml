{{- if .Values.cluster.create }}
apiVersion: holdfast.io/v1alpha1
kind: Cluster
metadata:
  name: {{ .Values.cluster.name }}
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    # Keep the Cluster, and the pods that serve its data, when the release is uninstalled.
    {{- include "holdfast.keep" . | nindent 4 }}
{{- /* An outdated CRD would reject the settings of the replicator. */}}
{{- $unused := ternary "replicator" "" (empty (or (.Values.cluster.replicator).enabled .Values.cluster.backupTargets)) }}
{{- with include "holdfast.given" (omit .Values.cluster "create" "name" $unused) | trim }}
spec:
  {{- . | nindent 2 }}
{{- else }}
spec: {}
{{- end }}
{{- end }}
