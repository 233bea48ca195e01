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
---
# It has no permissions. The operator tells the names of claims only to scrapes with its token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-metrics
  namespace: {{ include "holdfast.scraperNamespace" . }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
automountServiceAccountToken: false
---
# Kubernetes fills in the token.
apiVersion: v1
kind: Secret
metadata:
  name: holdfast-metrics-token
  namespace: {{ include "holdfast.scraperNamespace" . }}
  labels:
    {{- include "holdfast.labels" (dict "component" "metrics") | nindent 4 }}
  annotations:
    kubernetes.io/service-account.name: holdfast-metrics
type: kubernetes.io/service-account-token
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
      authorization:
        credentials: {name: holdfast-metrics-token, key: token}
      relabelings:
        # Not `node`, which the scrub's metrics already have.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: pod_node}
{{- end }}
