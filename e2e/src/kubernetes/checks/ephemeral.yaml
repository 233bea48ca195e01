# A pod whose claim comes and goes with it: `cargo xtask e2e run ephemeral`.
apiVersion: v1
kind: Pod
metadata: {name: ephemeral}
spec:
  restartPolicy: Never
  containers:
    - name: writer
      image: IMAGE
      command: [sh, -ec, "grep ' /data ' /proc/mounts; hostname | dd of=/data/name conv=fsync; cat /data/name"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes:
    - name: data
      ephemeral:
        volumeClaimTemplate:
          spec:
            storageClassName: holdfast
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 100Mi}}
