# A pod with the claim that `holdfast operator pv` printed for the Volume of that name: `cargo xtask e2e run by-hand`.
apiVersion: v1
kind: Pod
metadata: {name: by-hand}
spec:
  restartPolicy: Never
  containers:
    - name: writer
      image: IMAGE
      command: [sh, -ec, "grep ' /data ' /proc/mounts; hostname | dd of=/data/name conv=fsync; cat /data/name"]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: by-hand}}]
