# A headless Service for all pods that serve /metrics, and its ServiceMonitor.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-metrics
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
spec:
  clusterIP: None
  # Pods that are not ready are scraped too.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: metrics, port: 7490, targetPort: metrics}
{{- if include "holdfast.isMonitored" . }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: holdfast
  namespace: {{ .Values.serviceMonitor.namespace | default .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  namespaceSelector:
    matchNames: [{{ .Release.Namespace }}]
  selector:
    matchLabels:
      {{- include "holdfast.labels" (dict "component" "metrics") | nindent 6 }}
  podTargetLabels: [app.kubernetes.io/component]
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # Not `node`, which the scrub's metrics already have.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: pod_node}
{{- end }}
