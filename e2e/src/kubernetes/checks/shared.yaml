# Pods on three nodes with one claim, which they write to and read at once, and one that only reads: `cargo xtask e2e run shared`.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec:
  storageClassName: holdfast
  # Kubelet tells a driver the first mode only.
  accessModes: [ReadWriteOnce, ReadWriteMany]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 3
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 1
      # Each node gives the group access to the same files.
      securityContext: {runAsUser: 1000, runAsGroup: 3000, fsGroup: 2000}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: app}}}
      containers:
        - name: app
          image: IMAGE
          command: [bash, -c, SCRIPT]
          readinessProbe: {exec: {command: [test, -s, /test/rounds]}, periodSeconds: 1}
          volumeMounts:
            - {name: data, mountPath: /data}
            # Outside of Holdfast.
            - {name: test, mountPath: /test}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data}}
        - {name: test, emptyDir: {}}
---
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: reader
      image: IMAGE
      command: [sleep, 1d]
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data, readOnly: true}}]
