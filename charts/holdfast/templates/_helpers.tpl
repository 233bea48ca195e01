{{/* The labels of a component. Takes a dict with `component`. Selectors use these labels, so they must never change. */}}
{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/component: {{ .component }}
{{- end }}

{{/* The annotations that keep Helm, Argo CD and Flux from deleting an object when it leaves the chart, or with the release. */}}
{{- define "holdfast.keep" -}}
helm.sh/resource-policy: keep
argocd.argoproj.io/sync-options: Prune=false,Delete=false
kustomize.toolkit.fluxcd.io/prune: disabled
{{- end }}

{{/* A full image reference. Takes a dict with `root` and `image`. */}}
{{- define "holdfast.image" -}}
{{- $repository := .image.repository }}
{{- with .root.Values.imageRegistry }}
{{- /* A first segment without a dot or colon is a Docker Hub path, not a registry host. */}}
{{- $repository = printf "%s/%s" (trimSuffix "/" .) (regexReplaceAll "^(localhost|[^/]*[.:][^/]*)/" $repository "") }}
{{- end }}
{{- printf "%s:%s" $repository (include "holdfast.text" (.image.tag | default .root.Chart.AppVersion)) }}
{{- end }}

{{/* The image of SMB gateways. It follows the Holdfast image, but not its digest. */}}
{{- define "holdfast.sambaImage" -}}
{{- $repository := (.Values.sambaImage).repository | default (printf "%s-samba" .Values.image.repository) }}
{{- $tag := (.Values.sambaImage).tag | default (include "holdfast.text" (.Values.image.tag | default "") | splitList "@" | first) }}
{{- include "holdfast.image" (dict "root" . "image" (dict "repository" $repository "tag" $tag)) }}
{{- end }}

{{/* The names of the image pull secrets, separated by commas. */}}
{{- define "holdfast.pullSecrets" -}}
{{- $names := list }}
{{- range .Values.imagePullSecrets }}
{{- if kindIs "map" . }}
{{- $names = append $names .name }}
{{- else }}
{{- $names = append $names . }}
{{- end }}
{{- end }}
{{- join "," $names }}
{{- end }}

{{/* The labels of the trusted nodes as KEY=VALUE, separated by commas. */}}
{{- define "holdfast.trustedNodes" -}}
{{- $labels := list }}
{{- range $key, $value := .Values.trustedNodeSelector }}
{{- $labels = append $labels (printf "%s=%s" $key (toString $value)) }}
{{- end }}
{{- join "," $labels }}
{{- end }}

{{/*
The scheduling settings, priority class and pull secrets of a pod. Takes a dict with `root` and `of` (the component's values).
Set `apart` to a component name to spread that component's pods across nodes. Set `needsHost` to keep a pod off virtual
nodes, which have no host directories. Set `trusted` to keep it on the trusted nodes.
*/}}
{{- define "holdfast.pod" -}}
{{- with include "holdfast.pullSecrets" .root }}
imagePullSecrets:
  {{- range splitList "," . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with .of.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- $selector := deepCopy (.of.nodeSelector | default dict) }}
{{- $tolerations := .of.tolerations | default list }}
{{- if .trusted }}
{{- range $key, $value := .root.Values.trustedNodeSelector }}
{{- $_ := set $selector $key (toString $value) }}
{{- $tolerations = append $tolerations (dict "key" $key "operator" "Exists") }}
{{- end }}
{{- end }}
{{- with $selector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions:
            {{- with .root.Values.image.architectures }}
            - {key: kubernetes.io/arch, operator: In, values: [{{ join ", " . }}]}
            {{- end }}
            - {key: kubernetes.io/os, operator: In, values: [linux]}
            {{- if .needsHost }}
            - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
            - {key: type, operator: NotIn, values: [virtual-kubelet]}
            {{- end }}
  {{- with .apart }}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "holdfast.labels" (dict "component" .) | nindent 14 }}
      {{- if ($.root.Values.cluster.stretch).zones }}
      - weight: 100
        podAffinityTerm:
          topologyKey: topology.kubernetes.io/zone
          labelSelector:
            matchLabels:
              {{- include "holdfast.labels" (dict "component" .) | nindent 14 }}
      {{- end }}
  {{- end }}
{{- end }}

{{/* A container's requests and limits, as strings. Kubernetes treats 1 and "1" as equal, but diff tools do not. */}}
{{- define "holdfast.resources" -}}
{{- $resources := dict }}
{{- range $kind, $amounts := . }}
{{- $texts := dict }}
{{- range $name, $amount := $amounts }}
{{- $_ := set $texts $name (include "holdfast.text" $amount) }}
{{- end }}
{{- if $texts }}
{{- $_ := set $resources $kind $texts }}
{{- end }}
{{- end }}
{{- with $resources }}
resources:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* A string or number as a string. Large numbers are written without an exponent. */}}
{{- define "holdfast.text" -}}
{{- kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* The non-empty entries of a map as YAML, with numbers as strings. Renders nothing if all entries are empty. */}}
{{- define "holdfast.given" -}}
{{- range $key, $value := . }}
{{- if has $key (list "nodeSelector" "annotations" "serviceAccountAnnotations") }}
{{- /* An empty string is a valid label value. */}}
{{- with $value }}
{{ $key }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- else if and (eq $key "tolerations") (kindIs "slice" $value) }}
{{- /* An empty list means no tolerations, while an omitted field selects the operator's default. */}}
tolerations:
  {{- toYaml $value | nindent 2 }}
{{- else if has $key (list "replicas" "partitions" "servers" "threads" "intervalMinutes" "keep" "periodDays" "rpoSeconds" "keepDeletedDays") }}
{{- with $value }}
{{ $key }}: {{ int . }}
{{- end }}
{{- else if and (eq $key "paused") (kindIs "bool" $value) }}
paused: {{ $value }}
{{- else if eq $key "ioFlusher" }}
{{- /* The default is left out, because an outdated CRD would reject the field. */}}
{{- if eq (toString $value) "false" }}
ioFlusher: false
{{- end }}
{{- else if has $key (list "virtualHosted" "privateCA" "webIdentity" "proxyCredentials" "enabled" "allowVolatile") }}
{{- if $value }}
{{ $key }}: true
{{- end }}
{{- else if and (eq $key "priorityClassName") (kindIs "string" $value) }}
priorityClassName: {{ $value | quote }}
{{- else if kindIs "map" $value }}
{{- with include "holdfast.given" $value | trim }}
{{ $key }}:
  {{- . | nindent 2 }}
{{- end }}
{{- else if kindIs "slice" $value }}
{{- with $value }}
{{ $key }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- else if $value }}
{{ $key }}: {{ include "holdfast.text" $value | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/*
The name of the StorageClass for shared volumes, or nothing if it is disabled.
*/}}
{{- define "holdfast.sharedClass" -}}
{{- if ne (toString (.Values.sharedStorageClass).create) "false" }}
{{- $name := (.Values.sharedStorageClass).name | default "holdfast-shared" }}
{{- if and .Values.storageClass.create (eq $name "holdfast") }}
{{- fail "sharedStorageClass.name is holdfast, which is the name of the chart's other StorageClass; choose another name" }}
{{- end }}
{{- $name }}
{{- end }}
{{- end }}

{{/*
"true" if csi-provisioner uses topology, otherwise nothing. With topology, it refuses the claims of a WaitForFirstConsumer class
whose allowedTopologies has a key that the driver does not report. So `auto` is off if such a class exists, unless a strict class
already depends on topology.
*/}}
{{- define "holdfast.topology" -}}
{{- $enabled := toString (.Values.topology).enabled }}
{{- if has $enabled (list "true" "false") }}
{{- if eq $enabled "true" }}true{{ end }}
{{- else }}
{{- $hasOtherKey := false }}
{{- $hasStrict := false }}
{{- range (lookup "storage.k8s.io/v1" "StorageClass" "" "").items }}
{{- if and (eq .provisioner "csi.holdfast.io") (eq (toString .volumeBindingMode) "WaitForFirstConsumer") }}
{{- range $name, $value := .parameters }}
{{- $hasStrict = or $hasStrict (and (eq ($name | trim | lower) "locality") (eq ($value | trim | lower) "strict")) }}
{{- end }}
{{- range .allowedTopologies }}
{{- range .matchLabelExpressions }}
{{- $hasOtherKey = or $hasOtherKey (ne .key "topology.holdfast.io/node") }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
{{- if or $hasStrict (not $hasOtherKey) }}true{{ end }}
{{- end }}
{{- end }}

{{/* The name of the StorageClass for volumes with strict locality, or nothing if it is disabled. It needs topology. */}}
{{- define "holdfast.localClass" -}}
{{- if and (ne (toString (.Values.localStorageClass).create) "false") (include "holdfast.topology" .) }}
{{- $name := (.Values.localStorageClass).name | default "holdfast-local" }}
{{- if or (and .Values.storageClass.create (eq $name "holdfast")) (eq $name (include "holdfast.sharedClass" .)) }}
{{- fail (printf "localStorageClass.name is %s, which is the name of another StorageClass of the chart; choose another name" $name) }}
{{- end }}
{{- $name }}
{{- end }}
{{- end }}

{{/* "true" on OpenShift, otherwise "false". */}}
{{- define "holdfast.openShift" -}}
{{- $enabled := toString (.Values.openShift).enabled }}
{{- has $enabled (list "true" "false") | ternary $enabled (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- end }}

{{/* "true" if VolumeSnapshots are served, otherwise nothing. */}}
{{- define "holdfast.snapshots" -}}
{{- $enabled := toString (.Values.snapshots).enabled }}
{{- if or (eq $enabled "true") (and (ne $enabled "false") (.Capabilities.APIVersions.Has "snapshot.storage.k8s.io/v1")) }}true{{ end }}
{{- end }}

{{/* The same for VolumeGroupSnapshots. csi-snapshotter cannot use the beta versions of their API. */}}
{{- define "holdfast.groupSnapshots" -}}
{{- $enabled := toString (.Values.snapshots).groups }}
{{- if include "holdfast.snapshots" . }}
{{- if or (eq $enabled "true") (and (ne $enabled "false") (.Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1")) }}true{{ end }}
{{- end }}
{{- end }}

{{/*
The spec of a ResourceQuota that admits pods with the system priority classes. GKE rejects such pods unless a quota in their
namespace has a matching scope. The quota sets no limits, so it counts nothing and never rejects a pod.
*/}}
{{- define "holdfast.priorityQuota" -}}
scopeSelector:
  matchExpressions:
    - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}

{{/* The pod security context for the "restricted" Pod Security level. Takes the root context. */}}
{{- define "holdfast.restrictedPod" -}}
securityContext:
  runAsNonRoot: true
  {{- /* OpenShift assigns IDs from the namespace's range and rejects all others. */}}
  {{- if ne (include "holdfast.openShift" .) "true" }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The container security context for the "restricted" Pod Security level. */}}
{{- define "holdfast.restricted" -}}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
  readOnlyRootFilesystem: true
{{- end }}

{{/* Not empty if the chart creates the ServiceMonitor. */}}
{{- define "holdfast.isMonitored" -}}
{{- $wanted := .Values.serviceMonitor.create }}
{{- if eq (toString $wanted) "auto" }}
{{- $wanted = .Capabilities.APIVersions.Has "monitoring.coreos.com/v1/ServiceMonitor" }}
{{- end }}
{{- if $wanted }}true{{ end }}
{{- end }}

{{/* The namespace of the token for scrapes. A ServiceMonitor can refer only to a Secret in its own namespace. */}}
{{- define "holdfast.scraperNamespace" -}}
{{- and (include "holdfast.isMonitored" .) .Values.serviceMonitor.namespace | default .Release.Namespace }}
{{- end }}
