{{- /*
Rejects a second release, because each node has only one driver and one Holdfast directory. Helm would also reject it, but with an
unclear error about the first conflicting object. Without a cluster, as in `helm template`, `lookup` finds nothing.
*/}}
{{- $driver := lookup "storage.k8s.io/v1" "CSIDriver" "" "csi.holdfast.io" | default dict }}
{{- $by := dig "metadata" "annotations" dict $driver }}
{{- $release := get $by "meta.helm.sh/release-name" }}
{{- $namespace := get $by "meta.helm.sh/release-namespace" }}
{{- if and $release (or (ne $release .Release.Name) (ne $namespace .Release.Namespace)) }}
{{- if lookup "apps/v1" "Deployment" $namespace "holdfast-operator" }}
{{- fail (printf "Holdfast is already installed as release %s in namespace %s, and a Kubernetes cluster supports only one release; to change it, use helm upgrade %s --namespace %s" $release $namespace $release $namespace) }}
{{- end }}
{{- end }}
