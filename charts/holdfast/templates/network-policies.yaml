{{- if (.Values.networkPolicy).create }}
{{- /* The allowed connections; keep them in sync with docs/operate/security.md. Kubelet can always reach the pods on its node. */}}
{{- $parts := list
  (dict "component" "operator" "port" 7400 "from" (list "metadata" "agent" "client" "gateway" "pnfs" "replicator"))
  (dict "component" "metadata" "port" 7400 "from" (list "operator" "metadata" "agent" "client" "gateway" "pnfs" "replicator"))
  (dict "component" "agent" "port" 7401 "from" (list "metadata" "agent" "client" "gateway" "pnfs" "replicator"))
  (dict "component" "client")
  (dict "component" "gateway")
  (dict "component" "pnfs")
  (dict "component" "smb")
  (dict "component" "smb-probe")
  (dict "component" "replicator")
  (dict "component" "csi")
  (dict "component" "csi-controller") }}
{{- range $part := $parts }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast-{{ $part.component }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" $part | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.labels" $part | nindent 6 }}
  policyTypes: [Ingress, Egress]
  {{- /* Without rules, all is denied. The API server drops an empty list, which a diff would then show. */}}
  {{- if not (has $part.component (list "smb" "smb-probe" "csi" "csi-controller")) }}
  ingress:
    {{- with $.Values.networkPolicy.metricsFrom }}
    - ports: [{port: 7490, protocol: TCP}]
      from:
        {{- toYaml . | nindent 8 }}
    {{- else }}
    # Prometheus can run in any namespace, or outside the cluster.
    - ports: [{port: 7490, protocol: TCP}]
    {{- end }}
    {{- if eq $part.component "operator" }}
    # So can an Ingress controller. The API needs a token.
    - ports: [{port: 7443, protocol: TCP}]
    {{- end }}
    {{- if and (eq $part.component "replicator") (or ($.Values.cluster.replicator).enabled (not $.Values.cluster.backupTargets)) }}
    # Other sites authenticate with their certificates.
    - ports: [{port: 7402, protocol: TCP}]
    {{- end }}
    {{- with $part.from }}
    - ports: [{port: {{ $part.port }}, protocol: TCP}]
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: holdfast}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [{{ join ", " . }}]}
    {{- end }}
  {{- end }}
  {{- if has $part.component (list "operator" "csi-controller" "replicator") }}
  egress:
    # Allow all egress, because no pod selector can match the API server, another site or a backup target.
    - {}
  {{- else if and ($.Values.cluster.objectStore).bucket (has $part.component (list "metadata" "agent")) }}
  egress:
    # Allow all egress, because no pod selector can match the S3 server.
    - {}
  {{- else if not (has $part.component (list "smb" "smb-probe" "csi")) }}
  egress:
    - ports: [{port: 7400, protocol: TCP}, {port: 7401, protocol: TCP}{{ if eq $part.component "pnfs" }}, {port: 2049, protocol: TCP}{{ end }}]
      to:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: holdfast}
  {{- end }}
{{- end }}
{{- end }}
