# A pod that runs a script with a claim at /data and another volume at /log: `cargo xtask e2e run snapshots`.
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  securityContext: {fsGroup: GROUP}
  containers:
    - name: main
      image: IMAGE
      command: [sh, -ec, SCRIPT]
      volumeMounts: [{name: data, mountPath: /data}, {name: log, mountPath: /log}]
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: CLAIM}}
    - {name: log, LOG}
