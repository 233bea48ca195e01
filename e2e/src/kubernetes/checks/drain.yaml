# A StatefulSet of COUNT databases, on different nodes where that is possible: `cargo xtask e2e run drain`.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: COUNT
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 5
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers:
        - name: db
          image: IMAGE
          command: [bash, -c, SCRIPT]
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
          readinessProbe: {exec: {command: [test, -e, /tmp/ready]}, periodSeconds: 1}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: noted, mountPath: /noted}
      volumes:
        - {name: noted, hostPath: {path: /var/tmp/noted, type: DirectoryOrCreate}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        storageClassName: holdfast
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 100Mi}}
