{{- /* `helm upgrade --reuse-values` replaces this chart's defaults, such as its images, with those of the installed one. */}}
{{- if ne (toString .Values.defaultsOf) .Chart.AppVersion }}
{{- fail (printf "the values have the defaults of another release than %s, including its images; upgrade with --reset-then-reuse-values instead of --reuse-values, and remove defaultsOf from your own values" .Chart.AppVersion) }}
{{- end }}
{{- /*
Rejects required values that are empty. Helm treats a key without a value as null and drops its default, so a section whose lines
are all commented out would silently disable features. Helm renders a directory in reverse alphabetical order, so this check runs
before other templates can fail with a less helpful error. Any value that is not listed here may be null, and its template then
supplies the default.
*/}}
{{- range $path := list
  "imagePullPolicy" "image" "image.repository" "provisionerImage" "provisionerImage.repository" "provisionerImage.tag"
  "resizerImage" "resizerImage.repository" "resizerImage.tag" "kubeletDir" "operator" "csiController" "csiNode"
  "csiNode.tolerations" "storageClass" "storageClass.create" "cluster" "cluster.create" "cluster.name" "serviceMonitor"
  "serviceMonitor.create" "serviceMonitor.interval" }}
{{- $value := $.Values }}
{{- range splitList "." $path }}
{{- $value = get $value . }}
{{- end }}
{{- if eq (toString $value) "" }}
{{- fail (printf "the value %s is empty; set it, or remove the key to use the default" $path) }}
{{- end }}
{{- end }}
{{- $network := .Values.cluster.network | default dict }}
{{- if and (or $network.attachment $network.cidr $network.components) (not (and $network.attachment $network.cidr)) }}
{{- fail "the storage network needs both cluster.network.attachment and cluster.network.cidr" }}
{{- end }}
{{- if and (.Values.networkPolicy).metricsFrom (not .Values.networkPolicy.create) }}
{{- fail "networkPolicy.metricsFrom has no effect without policies; also set networkPolicy.create=true" }}
{{- end }}
{{- range .Values.cluster.backupTargets }}
{{- if regexMatch "^[0-9]+m$" (toString .lock) }}
{{- fail (printf "the lock %s of backup target %s is ambiguous; write %so for months, or %sin for minutes" .lock .name .lock .lock) }}
{{- end }}
{{- end }}
{{- with .Values.cluster.stretch }}
{{- if and (or .zones .witnessZone) (or (ne (len (.zones | default list)) 2) (not .witnessZone) (has .witnessZone .zones)) }}
{{- fail "cluster.stretch needs two zones in cluster.stretch.zones, and a third one in cluster.stretch.witnessZone" }}
{{- end }}
{{- end }}
{{- with (.Values.cluster.metadata).servers }}
{{- $replicas := int ($.Values.cluster.metadata.replicas | default 3) }}
{{- if or (eq $replicas 1) (ne (mod (int .) $replicas | int) 0) }}
{{- fail "cluster.metadata.servers must be a multiple of cluster.metadata.replicas, which must then be 3 (the default) or 5" }}
{{- end }}
{{- if ($.Values.cluster.stretch).zones }}
{{- fail "cluster.metadata.servers cannot be combined with cluster.stretch" }}
{{- end }}
{{- $sets := div (int .) $replicas | int }}
{{- if and $.Values.cluster.metadata.partitions (gt $sets (int $.Values.cluster.metadata.partitions)) }}
{{- fail (printf "cluster.metadata.servers asks for %d sets, and each needs a partition; raise cluster.metadata.partitions" $sets) }}
{{- end }}
{{- end }}
{{- with .Values.trustedNodeSelector }}
{{- $selector := . }}
{{- range $key, $_ := $selector }}
{{- if not (regexMatch "^([^/]+[.])?node-restriction[.]kubernetes[.]io/." $key) }}
{{- fail (printf "trustedNodeSelector has the label %s, which Kubernetes does not reserve for isolating nodes, so a compromised kubelet may be able to give it to itself; use a label under node-restriction.kubernetes.io/" $key) }}
{{- end }}
{{- end }}
{{- /* An upgrade stops both operator pods at once, so their successors need a node. Without a cluster, the list is empty. */}}
{{- $nodes := list }}
{{- if $.Release.IsUpgrade }}
{{- $nodes = (lookup "v1" "Node" "" "").items }}
{{- end }}
{{- $hasTrusted := false }}
{{- range $node := $nodes }}
{{- $labels := $node.metadata.labels | default dict }}
{{- $isTrusted := true }}
{{- range $key, $value := $selector }}
{{- $isTrusted = and $isTrusted (hasKey $labels $key) (eq (get $labels $key) (toString $value)) }}
{{- end }}
{{- $hasTrusted = or $hasTrusted $isTrusted }}
{{- end }}
{{- if and $nodes (not $hasTrusted) }}
{{- fail (printf "no node matches trustedNodeSelector; first run `kubectl label node NODE %s` for each node that you trust" (include "holdfast.trustedNodes" $ | replace "," " ")) }}
{{- end }}
{{- end }}
{{- with .Values.kms }}
{{- if and (not .provider) (or .address .secretName (.vault).role (.aws).region) }}
{{- fail "the values under kms have no effect without kms.provider; set it to vault or aws" }}
{{- end }}
{{- if and (eq (toString .provider) "vault") (not (and .address (or .secretName (.vault).role))) }}
{{- fail "Vault needs kms.address, and either kms.vault.role or a token in kms.secretName" }}
{{- end }}
{{- if and (eq (toString .provider) "aws") (not (.aws).region) }}
{{- fail "AWS KMS needs kms.aws.region" }}
{{- end }}
{{- $allowsHTTP := .allowHTTP }}
{{- range $name, $url := dict "address" (toString .address) "aws.stsEndpoint" (toString (.aws).stsEndpoint) }}
{{- $isLoopback := regexMatch "^http://(localhost|127([.][0-9]+){3}|\\[::1\\])(:[0-9]+)?/?$" $url }}
{{- if and (hasPrefix "http://" $url) (not $isLoopback) (not $allowsHTTP) }}
{{- /* An installation that already uses the address can still be upgraded. */}}
{{- $isInUse := false }}
{{- range (((lookup "apps/v1" "Deployment" $.Release.Namespace "holdfast-operator").spec).template).spec | default dict | dig "containers" list }}
{{- range .env }}
{{- $isInUse = or $isInUse (and (hasPrefix "HOLDFAST_KMS_" .name) (eq (toString .value) $url)) }}
{{- end }}
{{- end }}
{{- if not $isInUse }}
{{- fail (printf "kms.%s is %s, so keys or tokens would cross the network unencrypted; use https, or set kms.allowHTTP=true" $name $url) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Only an operator with a KMS gives KmsReady another reason than NoKms. Without a cluster, `lookup` finds nothing. */}}
{{- if and .Release.IsUpgrade (not (.Values.kms).provider) (.Capabilities.APIVersions.Has "holdfast.io/v1alpha1/Cluster") }}
{{- $hasKms := false }}
{{- range (lookup "holdfast.io/v1alpha1" "Cluster" .Release.Namespace "").items }}
{{- range (.status).conditions }}
{{- $hasKms = or $hasKms (and (eq (toString .type) "KmsReady") (ne (toString .reason) "NoKms")) }}
{{- end }}
{{- end }}
{{- if $hasKms }}
{{- range (lookup "holdfast.io/v1alpha1" "Volume" .Release.Namespace "").items }}
{{- if and (.status).wrappedBy (not .metadata.deletionTimestamp) }}
{{- fail (printf "kms.provider is empty, but Volume %s cannot be mounted without the KMS key %s; keep the values under kms, or first move the volumes out of the KMS (docs/use/kms.md#leave-the-kms)" .metadata.name .status.wrappedBy) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
