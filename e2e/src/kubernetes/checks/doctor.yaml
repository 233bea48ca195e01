# An application with secrets in every place that could have one. None of them may reach a support bundle.
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {word: PLANTED-secret}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {example.com/note: PLANTED-annotation}}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 16Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  nodeSelector: {kubernetes.io/hostname: NODE}
  terminationGracePeriodSeconds: 1
  containers:
    - name: app
      image: IMAGE
      env: [{name: NOTE, value: PLANTED-variable}]
      command:
        - sh
        - -ec
        - |
          echo PLANTED-log
          echo PLANTED-file > /data/small
          dd if=/dev/urandom of=/data/large bs=1M count=15 conv=fsync
          exec sleep 3600
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
