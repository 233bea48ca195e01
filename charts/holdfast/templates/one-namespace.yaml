# The operator watches only its own namespace. Without this policy, a resource in another namespace would never get a status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
spec:
  # This field is replaced as a whole, so a diff would show each default that is left out.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [holdfast.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
        scope: "*"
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
