apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
automountServiceAccountToken: false
---
# The permissions that csi-provisioner 6.3 and csi-resizer 2.2 need for a driver without snapshots, topology or attachments.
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
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get, list, watch]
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
# Dynamic provisioning creates a Volume for each claim.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi-controller") | nindent 4 }}
rules:
  - apiGroups: [holdfast.io]
    resources: [volumes]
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
      {{- include "holdfast.pod" (dict "root" . "of" .Values.csiController) | trim | nindent 6 }}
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
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            - --snapshot-orphan-sweep-interval=0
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
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
