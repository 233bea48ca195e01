# A claim with the access modes MODES, and a pod that runs SCRIPT on it. NAME names both.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME}
spec:
  storageClassName: holdfast
  accessModes: [MODES]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  restartPolicy: Never
  containers:
    - name: user
      image: IMAGE
      command: [sh, -ec, "grep ' /data fuse' /proc/mounts; SCRIPT"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: NAME}}]
