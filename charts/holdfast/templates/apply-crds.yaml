{{- /* Helm installs crds/ once and never upgrades it. This hook updates the CRDs before any object uses their new fields. */}}
{{- define "holdfast.applyCrdsRules" -}}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [backupplans.holdfast.io, backupsources.holdfast.io, clusters.holdfast.io, gateways.holdfast.io, replications.holdfast.io, sites.holdfast.io, snapshots.holdfast.io, volumes.holdfast.io]
  verbs: [create, patch]
{{- end }}
{{- include "holdfast.job" (dict "root" . "hook" "pre-upgrade" "name" "apply-crds" "rules" (include "holdfast.applyCrdsRules" .)) }}
