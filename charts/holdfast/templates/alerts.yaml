{{- /* The rules of monitoring/alerts.yaml. */}}
{{- $values := .Values.prometheusRule | default dict }}
{{- $wanted := dig "create" "auto" $values }}
{{- if eq (toString $wanted) "auto" }}
{{- /* Without the ServiceMonitor nothing may be scraped, and HoldfastNoLeader would fire forever. */}}
{{- $wanted = and (include "holdfast.isMonitored" .) (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PrometheusRule") }}
{{- end }}
{{- if $wanted }}
{{- $spec := .Files.Get "monitoring/alerts.yaml" | fromYaml }}
{{- $overrides := $values.overrides | default dict }}
{{- $names := list }}
{{- range $group := $spec.groups }}
  {{- $rules := list }}
  {{- range $rule := $group.rules }}
    {{- $override := get $overrides ($rule.alert | default "") | default dict }}
    {{- if $rule.alert }}
      {{- $names = append $names $rule.alert }}
      {{- $_ := mergeOverwrite $rule (pick $override "for" "expr") }}
      {{- $_ = mergeOverwrite $rule.labels (dict "namespace" $.Release.Namespace) ($values.alertLabels | default dict) (pick $override "severity") }}
      {{- with $values.runbookUrl }}
        {{- $_ = set $rule.annotations "runbook_url" (printf "%s#%s" . (lower $rule.alert)) }}
      {{- end }}
      {{- $command := printf "`kubectl holdfast doctor -n %s " $.Release.Namespace }}
      {{- $_ = set $rule.annotations "description" (replace "`holdfast doctor --data DIR " $command $rule.annotations.description) }}
    {{- end }}
    {{- if dig "enabled" true $override }}
      {{- $rules = append $rules $rule }}
    {{- end }}
  {{- end }}
  {{- $_ := set $group "rules" $rules }}
{{- end }}
{{- range keys $overrides }}
  {{- if not (has . $names) }}
    {{- fail (printf "prometheusRule.overrides: there is no alert %s; use one of %s" . (join ", " $names)) }}
  {{- end }}
{{- end -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  namespace: {{ $values.namespace | default .Values.serviceMonitor.namespace | default .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
    {{- with $values.labels | default .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
