# Three pods on the storage node, each with a claim of its own: `cargo xtask e2e run claim` makes it for each NUMBER.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: "data-NUMBER"}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 100Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: "writer-NUMBER"}
spec:
  restartPolicy: Never
  containers:
    - name: writer
      image: IMAGE
      command:
        - sh
        - -ec
        - |
          grep ' /data ' /proc/mounts
          hostname | dd of=/data/name conv=fsync
          cat /data/name
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: "data-NUMBER"}}]
