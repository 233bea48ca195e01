{{- $kubelet := trimSuffix "/" .Values.kubeletDir }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.io
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
spec:
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: File
  # Kubelet repeats NodePublishVolume, which lets the driver report a lost mount as a pod event.
  requiresRepublish: true
  # The driver takes no `context` mount option. SELinux labels FUSE mounts fusefs_t, which containers may use.
  seLinuxMount: false
  # The operator publishes the capacity, not csi-provisioner. The field is mutable.
  storageCapacity: true
  volumeLifecycleModes: [Persistent]
---
# The node plugin needs no API permissions and no token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-csi
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
automountServiceAccountToken: false
---
# The node plugin mounts volumes for the pods on its node.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-csi
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "holdfast.labels" (dict "component" "csi") | nindent 6 }}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels:
        {{- include "holdfast.labels" (dict "component" "csi") | nindent 8 }}
    spec:
      serviceAccountName: holdfast-csi
      automountServiceAccountToken: false
      {{- include "holdfast.pod" (dict "root" . "of" .Values.csiNode "needsHost" true) | trim | nindent 6 }}
      # FUSE requests identify their callers by PID in the host's PID namespace.
      hostPID: true
      {{- /* A year. The driver exits at once, unless it alone holds the mounts and their buffered writes. */}}
      terminationGracePeriodSeconds: 31536000
      containers:
        - name: driver
          image: {{ include "holdfast.image" (dict "root" . "image" .Values.image) }}
          imagePullPolicy: {{ .Values.imagePullPolicy }}
          command:
            - holdfast
            - csi-driver
            - --run=/run/holdfast
            - --kubelet-dir={{ $kubelet }}
            - --endpoint={{ $kubelet }}/plugins/csi.holdfast.io/csi.sock
            - --node=$(NODE_NAME)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          # Only a privileged container can create mounts for other pods.
          securityContext: {privileged: true}
          {{- include "holdfast.resources" .Values.csiNode.resources | trim | nindent 10 }}
          volumeMounts:
            - {name: kubelet, mountPath: {{ $kubelet | quote }}, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/holdfast}
      volumes:
        - {name: kubelet, hostPath: {path: {{ $kubelet | quote }}, type: Directory}}
        - {name: run, hostPath: {path: /run/holdfast, type: DirectoryOrCreate}}
