# The audit policy: logs the requests of Holdfast's ServiceAccounts, whose rights need be no larger.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    userGroups: ["system:serviceaccounts:holdfast-system"]
  - level: None
