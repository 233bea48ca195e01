# The operator watches only its own namespace. Without this policy, a resource in another namespace would never get a status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [holdfast.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
  validations:
    - expression: object.metadata.namespace == {{ .Release.Namespace | squote }}
      message: Holdfast manages resources only in namespace {{ .Release.Namespace }}; add --namespace {{ .Release.Namespace }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
spec:
  policyName: holdfast
  validationActions: [Deny]
