# Three pods with a claim each, every one on another node: `cargo xtask e2e run nodes`.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app}
spec:
  replicas: 3
  serviceName: app
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: app}}}
      containers:
        - name: app
          image: IMAGE
          # Each start adds a line, synced; the pod is ready when it has.
          command:
            - sh
            - -ec
            - |
              echo "$HOSTNAME on $NODE" | dd of=/data/starts oflag=append conv=notrunc,fsync
              touch /tmp/ready
              exec sleep 1d
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 1}
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Mi}}
