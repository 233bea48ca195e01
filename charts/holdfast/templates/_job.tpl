{{/*
A Helm hook Job with its own ServiceAccount and RBAC rules. Takes a dict with `root`, `hook`, `name` and `rules`.
The Job runs `holdfast operator <name>`.
*/}}
{{- define "holdfast.job" -}}
{{- $name := printf "holdfast-%s" .name }}
{{- $namespace := .root.Release.Namespace }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "-1") | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "-1") | nindent 4 }}
rules:
  {{- .rules | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "-1") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ $namespace }}
{{- if ne (toString (.root.Values.resourceQuota).create) "false" }}
---
# A hook cannot rely on the release's quota: it runs before an upgrade, or the first sync of Argo CD, creates that.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "-1") | nindent 4 }}
spec:
  {{- include "holdfast.priorityQuota" . | nindent 2 }}
{{- end }}
{{- if (.root.Values.networkPolicy).create }}
---
# It lets the Job reach the API server before the release's policies exist.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "-1") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: holdfast-hook}
  policyTypes: [Ingress, Egress]
  egress:
    - {}
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  annotations:
    {{- include "holdfast.hook" (dict "hook" .hook "weight" "0") | nindent 4 }}
    # Helm prints the Job's log if it fails.
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 120
  template:
    metadata:
      labels: {app.kubernetes.io/name: holdfast-hook}
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      {{- include "holdfast.pod" (dict "root" .root "of" .root.Values.operator "trusted" true) | trim | nindent 6 }}
      {{- include "holdfast.restrictedPod" .root | nindent 6 }}
      containers:
        - name: {{ .name }}
          image: {{ include "holdfast.image" (dict "root" .root "image" .root.Values.image) }}
          imagePullPolicy: {{ .root.Values.imagePullPolicy }}
          command: [holdfast, operator, {{ .name }}]
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          terminationMessagePolicy: FallbackToLogsOnError
          {{- include "holdfast.resources" .root.Values.operator.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
{{- end }}

{{/* The annotations that tell Helm when to create and delete a hook object. Takes a dict with `hook` and `weight`. */}}
{{- define "holdfast.hook" -}}
helm.sh/hook: {{ .hook }}
helm.sh/hook-weight: {{ .weight | quote }}
{{- /* Failed tests are kept for inspection. */}}
helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded{{ if ne .hook "test" }},hook-failed{{ end }}
{{- end }}
