{{- range $component := list "gateway" "pnfs" "smb" "replicator" }}
---
# It identifies pods that the operator creates, and has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" $component) | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
