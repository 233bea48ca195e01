# Whoever may edit the claims of a namespace may restore that namespace's backups.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-edit-backup-sources
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [holdfast.io]
    resources: [backupsources]
    verbs: [get, list, watch, create, update, patch, delete]
{{- if .Capabilities.APIVersions.Has "populator.storage.k8s.io/v1beta1" }}
---
# Without it, the volume-data-source-validator warns about each claim that names a BackupSource.
apiVersion: populator.storage.k8s.io/v1beta1
kind: VolumePopulator
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
sourceKind: {group: holdfast.io, kind: BackupSource}
{{- end }}
