{{- $snapshots := include "holdfast.snapshots" . }}
{{- $groups := include "holdfast.groupSnapshots" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
automountServiceAccountToken: false
---
# The permissions that csi-provisioner 6.4, csi-resizer 2.3 and csi-snapshotter 8.7 need for a driver with topology and without attachments.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, update, patch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes, storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
  {{- if $snapshots }}
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  # csi-provisioner protects a snapshot with a finalizer while it is being restored.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [update, patch]
  {{- end }}
  {{- if $groups }}
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, update, patch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [update, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-csi-controller
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-csi-controller
subjects:
  - kind: ServiceAccount
    name: holdfast-csi-controller
    namespace: {{ .Release.Namespace }}
---
# The driver creates a Volume for each claim, and a Snapshot for each VolumeSnapshot.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
rules:
  - apiGroups: [holdfast.io]
    resources: [volumes, snapshots]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.io]
    resources: [clusters]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-csi-controller
subjects:
  - kind: ServiceAccount
    name: holdfast-csi-controller
    namespace: {{ .Release.Namespace }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
spec:
  replicas: 1
  # Recreate would wait forever for an old pod on a dead node. Two pods may overlap without leader election: the driver
  # keeps no state, and all of its calls are idempotent.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector:
    matchLabels:
      {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 8 }}
    spec:
      serviceAccountName: holdfast-csi-controller
      automountServiceAccountToken: true
      {{- include "holdfast.pod" (dict "root" . "of" .Values.csiController "trusted" true) | trim | nindent 6 }}
      {{- include "holdfast.restrictedPod" . | nindent 6 }}
      containers:
        - name: driver
          image: {{ include "holdfast.image" (dict "root" . "image" .Values.image) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command: [holdfast, operator, claims, --endpoint=/csi/csi.sock]
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          {{- include "holdfast.resources" .Values.csiController.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: tmp, mountPath: /tmp}
        - name: csi-provisioner
          image: {{ include "holdfast.image" (dict "root" . "image" .Values.provisionerImage) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args:
            - --csi-address=/csi/csi.sock
            # Passes the claim's name to the driver, which records it in the Volume.
            - --extra-create-metadata
            {{- if include "holdfast.topology" . }}
            # The driver needs only the node that the scheduler has selected. Classes with Immediate binding get no topology, so
            # they do not depend on any node's driver.
            - --strict-topology
            - --immediate-topology=false
            {{- else }}
            - --feature-gates=Topology=false
            {{- end }}
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            {{- if not $snapshots }}
            - --snapshot-orphan-sweep-interval=0
            {{- end }}
            - --timeout=30s
            - --worker-threads=16
          {{- include "holdfast.resources" .Values.csiController.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: csi-resizer
          image: {{ include "holdfast.image" (dict "root" . "image" .Values.resizerImage) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args:
            - --csi-address=/csi/csi.sock
            # Volumes are expanded online, so the resizer need not watch pods for volumes in use.
            - --handle-volume-inuse-error=false
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            - --timeout=30s
          {{- include "holdfast.resources" .Values.csiController.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- if $snapshots }}
        {{- $repository := (.Values.snapshotterImage).repository | default "registry.k8s.io/sig-storage/csi-snapshotter" }}
        {{- $tag := (.Values.snapshotterImage).tag | default "v8.7.1" }}
        - name: csi-snapshotter
          image: {{ include "holdfast.image" (dict "root" . "image" (dict "repository" $repository "tag" $tag)) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          args:
            - --csi-address=/csi/csi.sock
            - --feature-gates=CSIVolumeGroupSnapshot={{ $groups | default "false" }}
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            - --timeout=30s
          {{- include "holdfast.resources" .Values.csiController.resources | trim | nindent 10 }}
          {{- include "holdfast.restricted" . | nindent 10 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
