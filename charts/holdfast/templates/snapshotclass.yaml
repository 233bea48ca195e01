{{- $create := ne (toString (.Values.snapshots).createClasses) "false" }}
{{- if and $create (include "holdfast.snapshots" .) }}
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
    # Velero selects the class by this label, and Kasten by the annotation below.
    velero.io/csi-volumesnapshot-class: "true"
  annotations:
    k10.kasten.io/is-snapshot-class: "true"
    # Each driver has its own default class.
    snapshot.storage.kubernetes.io/is-default-class: "true"
driver: csi.holdfast.io
deletionPolicy: Delete
{{- end }}
{{- if and $create (include "holdfast.groupSnapshots" .) }}
---
apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshotClass
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" (dict "component" "csi") | nindent 4 }}
  annotations:
    groupsnapshot.storage.kubernetes.io/is-default-class: "true"
driver: csi.holdfast.io
deletionPolicy: Delete
{{- end }}
