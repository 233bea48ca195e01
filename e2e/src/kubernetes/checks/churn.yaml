# A pod that uses five claims once: `cargo xtask e2e run churn` makes it for each NUMBER.
apiVersion: v1
kind: Pod
metadata: {name: "user-NUMBER"}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: user
      image: IMAGE
      command:
        - sh
        - -ec
        - |
          head -c 1048576 /dev/urandom > /tmp/data
          for claim in /data/*; do
            [ -z "$(ls -A $claim)" ]
            dd if=/tmp/data of=$claim/data bs=64k conv=fsync
            cmp /tmp/data $claim/data
          done
      volumeMounts:
        - {name: a, mountPath: /data/a}
        - {name: b, mountPath: /data/b}
        - {name: c, mountPath: /data/c}
        - {name: d, mountPath: /data/d}
        - {name: e, mountPath: /data/e}
  volumes:
    - {name: a, persistentVolumeClaim: {claimName: "NUMBER-a"}}
    - {name: b, persistentVolumeClaim: {claimName: "NUMBER-b"}}
    - {name: c, persistentVolumeClaim: {claimName: "NUMBER-c"}}
    - {name: d, persistentVolumeClaim: {claimName: "NUMBER-d"}}
    - {name: e, persistentVolumeClaim: {claimName: "NUMBER-e"}}
