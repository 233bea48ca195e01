{{- if .Values.storageClass.create }}
# A StorageClass is immutable, so only the default-class annotation is configurable.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    {{- include "holdfast.keep" . | nindent 4 }}
    {{- if .Values.storageClass.isDefault }}
    storageclass.kubernetes.io/is-default-class: "true"
    {{- end }}
provisioner: csi.holdfast.io
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
{{- end }}
{{- with include "holdfast.sharedClass" . }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote . }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    {{- include "holdfast.keep" . | nindent 4 }}
provisioner: csi.holdfast.io
parameters:
  consistency: cached
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
{{- end }}
{{- with include "holdfast.localClass" . }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ quote . }}
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    {{- include "holdfast.keep" . | nindent 4 }}
provisioner: csi.holdfast.io
parameters:
  locality: strict
  redundancy: replica:1
allowVolumeExpansion: true
reclaimPolicy: Delete
# The volume is created on the node that the scheduler selects for its first pod.
volumeBindingMode: WaitForFirstConsumer
{{- end }}
