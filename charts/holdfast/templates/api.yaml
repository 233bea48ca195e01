# The JSON API and the web console. `kubectl holdfast` forwards a port to a pod instead.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-api
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "api") | nindent 4 }}
spec:
  selector:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
  ports:
    - {name: https, port: 7443, targetPort: api, appProtocol: https}
---
# The chart does not bind this role. Bind it to the operator in each namespace whose claims the console behind an Ingress may
# create and expand. `kubectl holdfast console` does not need it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-edit-claims
  labels:
    {{- include "holdfast.labels" (dict "component" "api") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [create, patch]
{{- range $access := list "viewer" "admin" }}
---
# It has no permissions. Its tokens give {{ $access }} access to the API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-{{ $access }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "api") | nindent 4 }}
automountServiceAccountToken: false
---
# Bind this Role to give people {{ $access }} access through `kubectl holdfast`.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-{{ $access }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "api") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [{{ list "holdfast-viewer" (printf "holdfast-%s" $access) | uniq | join ", " }}]
    verbs: [create]
  # The operator's pods, and the CA's certificate that verifies them.
  - apiGroups: [""]
    resources: [pods, configmaps]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [get, create]
  - apiGroups: [holdfast.io]
    resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
    verbs: [get, list]
{{- end }}
