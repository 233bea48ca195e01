{{- if eq (include "holdfast.openShift" .) "true" }}
# Lets the pods that need host access use the privileged SCC. No narrower built-in SCC allows host directories together with a
# seccomp profile and an SELinux type. All other pods run under restricted-v2.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-host-access
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    # The Cluster outlives the release, and its pods must still be replaced.
    {{- include "holdfast.keep" . | nindent 4 }}
rules:
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [privileged]
    verbs: [use]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-host-access
  namespace: {{ .Release.Namespace }}
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    {{- include "holdfast.keep" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-host-access
subjects:
  - {kind: ServiceAccount, name: holdfast-csi, namespace: {{ .Release.Namespace | quote }}}
  # Samba runs as root, to act as its users.
  - {kind: ServiceAccount, name: holdfast-smb, namespace: {{ .Release.Namespace | quote }}}
  # The operator creates these accounts and names them after the Cluster.
  {{- range list "metadata" "agent" "client" }}
  - {kind: ServiceAccount, name: {{ $.Values.cluster.name }}-{{ . }}, namespace: {{ $.Release.Namespace | quote }}}
  {{- end }}
{{- end }}
