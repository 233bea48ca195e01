{{- $failover := ne (toString (.Values.failover).enabled) "false" }}
{{- $seLinuxType := dig "type" "spc_t" (.Values.seLinux | default dict) }}
{{- $kms := .Values.kms | default dict }}
{{- $logsIn := and (eq (toString $kms.provider) "vault") ($kms.vault).role }}
{{- $drainProtection := ne (toString (.Values.drainProtection).enabled) "false" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
  {{- with $kms.serviceAccountAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
# Permissions for the objects that make up a Cluster, in the release namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
rules:
  # `patch`: `kubectl holdfast scrub` edits spec.scrub.
  - apiGroups: [holdfast.io]
    resources: [clusters]
    verbs: [get, list, watch, patch]
  - apiGroups: [holdfast.io]
    resources: [volumes, snapshots, sites]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.io]
    resources: [replications]
    verbs: [get, list, watch, patch, delete]
  # A claim whose StorageClass has a backup target gets a BackupPlan.
  - apiGroups: [holdfast.io]
    resources: [backupplans]
    verbs: [get, list, watch, create, delete]
  - apiGroups: [holdfast.io]
    resources: [gateways]
    verbs: [list, watch]
  - apiGroups: [holdfast.io]
    resources: [clusters/status, volumes/status, snapshots/status, gateways/status, sites/status, replications/status, backupplans/status]
    verbs: [patch]
  # Needed to set owner references if the OwnerReferencesPermissionEnforcement admission plugin is enabled.
  - apiGroups: [holdfast.io]
    resources: [clusters/finalizers, gateways/finalizers]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets]
    verbs: [get, list, watch, create, patch, delete]
  # With OwnerReferencesPermissionEnforcement, as on OpenShift, `delete` is needed to hand an object to a recreated Cluster.
  - apiGroups: [""]
    resources: [services, serviceaccounts, configmaps]
    verbs: [create, patch, delete]
  # The addresses of load balancers.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
  # Each gateway admits only its networks.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [create, patch, delete]
  # Tells the scheduler which nodes take local claims.
  - apiGroups: [storage.k8s.io]
    resources: [csistoragecapacities]
    verbs: [list, watch, create, delete]
  # The records of the volumes in the trash.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list]
  # The cluster's CA, and the keys of gateways.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [list, watch, create, patch, delete]
  # The claims of the metadata replicas, which the StatefulSet creates, and of SMB gateways.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [create, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, create]
  # The operator updates metadata pods and agents by deleting them one at a time.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, delete]
  # It raises their memory requests as the data grows, without a restart.
  - apiGroups: [""]
    resources: [pods/resize]
    verbs: [patch]
  {{- if $drainProtection }}
  # The guard pods, which make drains wait.
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, patch]
  {{- end }}
  # While a single metadata replica moves, the operator assigns its temporary replicas to their node.
  - apiGroups: [""]
    resources: [pods/binding]
    verbs: [create]
  # Leader election.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [holdfast-operator]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  # A claim is exported, replicated or backed up only while its label allows that.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, watch]
  # A claim restores itself from the BackupSource that its dataSourceRef names.
  - apiGroups: [holdfast.io]
    resources: [backupsources]
    verbs: [list, watch]
  # A backup belongs to a namespace's UID, because its name can be reused.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # The limits of a namespace on inodes and snapshots.
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [list, watch]
  # `holdfast doctor` finds unregistered drivers, failed mounts and failed provisioning.
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [list]
  # The operator also tells claims about the health of their volumes.
  - apiGroups: [""]
    resources: [events]
    verbs: [list, create]
  # The API shows the claims and pods of volumes.
  - apiGroups: [""]
    resources: [pods, persistentvolumeclaims]
    verbs: [list]
  # A node may use the volumes of its pods.
  - apiGroups: [""]
    resources: [pods]
    verbs: [watch]
  # The console offers Holdfast's classes, and does not change an option that a claim's class sets.
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattributesclasses]
    verbs: [get]
  # Authenticates pods that enroll for a certificate, and callers of the API.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
{{- if $failover }}
# Failover: the operator reads node Leases to detect lost nodes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-failover
  namespace: kube-node-lease
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-failover
  namespace: kube-node-lease
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-failover
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
# Failover: the operator taints lost nodes and deletes their pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-failover
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "operator") | nindent 4 }}
spec:
  # One replica is the leader. The other takes over if the leader or its node fails.
  replicas: 2
  # Replace both replicas at once: an old operator without leader election would undo the changes of a new one.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 100%}}
  selector:
    matchLabels:
      {{- include "holdfast.labels" (dict "component" "operator") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.labels" (dict "component" "operator") | nindent 8 }}
      {{- with $kms.serviceAccountAnnotations }}
      # A platform gives the ServiceAccount's role only to new pods.
      annotations:
        holdfast.io/service-account-checksum: {{ toJson . | sha256sum | quote }}
      {{- end }}
    spec:
      serviceAccountName: holdfast-operator
      automountServiceAccountToken: true
      {{- include "holdfast.pod" (dict "root" . "of" .Values.operator "apart" "operator" "trusted" true) | trim | nindent 6 }}
      {{- include "holdfast.restrictedPod" . | nindent 6 }}
      containers:
        - name: operator
          image: {{ include "holdfast.image" (dict "root" . "image" .Values.image) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command: [holdfast, operator, run]
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: HOLDFAST_FAILOVER, value: {{ $failover | quote }}}
            - {name: HOLDFAST_DRAIN_PROTECTION, value: {{ $drainProtection | quote }}}
            - {name: HOLDFAST_METRICS_READER, value: "system:serviceaccount:{{ include "holdfast.scraperNamespace" . }}:holdfast-metrics"}
            {{- if (.Values.networkPolicy).metricsFrom }}
            - {name: HOLDFAST_RESTRICTED_METRICS, value: "true"}
            {{- end }}
            {{- with include "holdfast.trustedNodes" . }}
            - {name: HOLDFAST_TRUSTED_NODES, value: {{ . | quote }}}
            {{- end }}
            {{- if $kms.provider }}
            {{- $replaced := list }}
            {{- range $old, $new := $kms.replacedKeys }}
            {{- $replaced = append $replaced (printf "%s=%s" $old $new) }}
            {{- if hasKey $kms.replacedKeys $new }}
            {{- fail (printf "kms.replacedKeys replaces %s by %s, which is replaced itself" $old $new) }}
            {{- end }}
            {{- end }}
            {{- range $name, $value := dict "PROVIDER" $kms.provider "ADDRESS" $kms.address "REPLACED_KEYS" (join "," $replaced)
              "SECRET" (and $kms.secretName "/etc/holdfast/kms") "VAULT_JWT" (and $logsIn "/var/run/holdfast/vault/token")
              "VAULT_ROLE" ($kms.vault).role "VAULT_AUTH_PATH" ($kms.vault).authPath "VAULT_TRANSIT_PATH" ($kms.vault).transitPath
              "VAULT_NAMESPACE" ($kms.vault).namespace "AWS_REGION" ($kms.aws).region "AWS_STS_ENDPOINT" ($kms.aws).stsEndpoint }}
            {{- if $value }}
            - {name: HOLDFAST_KMS_{{ $name }}, value: {{ $value | quote }}}
            {{- end }}
            {{- end }}
            {{- end }}
            # Settings for the pods that the operator creates.
            - {name: HOLDFAST_IMAGE, value: {{ include "holdfast.image" (dict "root" . "image" .Values.image) | quote }}}
            - {name: HOLDFAST_SAMBA_IMAGE, value: {{ include "holdfast.sambaImage" . | quote }}}
            - {name: HOLDFAST_IMAGE_PULL_POLICY, value: {{ .Values.imagePullPolicy }}}
            - {name: HOLDFAST_PULL_SECRETS, value: {{ include "holdfast.pullSecrets" . | quote }}}
            - {name: HOLDFAST_ARCHITECTURES, value: {{ join "," .Values.image.architectures | quote }}}
            - {name: HOLDFAST_SELINUX_TYPE, value: {{ $seLinuxType | quote }}}
            - {name: HOLDFAST_OPENSHIFT, value: {{ include "holdfast.openShift" . | quote }}}
            # Clients are never updated at the same time as this DaemonSet, because a mount needs one of the two pods to stay open.
            - {name: HOLDFAST_CSI_DAEMONSET, value: holdfast-csi}
          ports:
            - {name: enroll, containerPort: 7400}
            - {name: api, containerPort: 7443}
            - {name: metrics, containerPort: 7490}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            failureThreshold: 6
          {{- include "holdfast.resources" .Values.operator.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $kms.secretName }}
            - {name: kms, mountPath: /etc/holdfast/kms, readOnly: true}
            {{- end }}
            {{- if $logsIn }}
            - {name: vault-login, mountPath: /var/run/holdfast/vault, readOnly: true}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $kms.secretName }}
        # The operator has other work, so it starts without the Secret too.
        - {name: kms, secret: {secretName: {{ $kms.secretName | quote }}, optional: true}}
        {{- end }}
        {{- if $logsIn }}
        - name: vault-login
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: {{ $kms.vault.audience | default "vault" | quote }}, expirationSeconds: 3600}
        {{- end }}
