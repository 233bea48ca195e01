{{- /* Blocks an uninstall while pods use Holdfast volumes, because kubelet cannot terminate those pods without the driver. */}}
{{- define "holdfast.mayUninstallRules" -}}
- apiGroups: [""]
  resources: [pods, persistentvolumeclaims, persistentvolumes]
  verbs: [list]
{{- end }}
{{- include "holdfast.job" (dict "root" . "hook" "pre-delete" "name" "may-uninstall" "rules" (include "holdfast.mayUninstallRules" .)) }}
