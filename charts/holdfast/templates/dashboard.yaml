{{- /* The Grafana dashboard. */}}
{{- $values := .Values.dashboard | default dict }}
{{- $wanted := dig "create" "auto" $values }}
{{- if eq (toString $wanted) "auto" }}
{{- $wanted = include "holdfast.isMonitored" . }}
{{- end }}
{{- if $wanted -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-dashboard
  namespace: {{ $values.namespace | default .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
    {{- toYaml ($values.labels | default (dict "grafana_dashboard" "1")) | nindent 4 }}
  {{- with $values.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  holdfast.json: |
    {{- .Files.Get "monitoring/dashboard.json" | trim | nindent 4 }}
{{- end }}
