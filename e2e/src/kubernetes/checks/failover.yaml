# A StatefulSet and a Deployment whose pods prefer the node PLACE and may run anywhere, each with a claim: `cargo xtask e2e run failover`.
apiVersion: v1
kind: List
items:
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: "NAME-set"}
    spec:
      serviceName: "NAME-set"
      selector: {matchLabels: {app: "NAME-set"}}
      template:
        metadata: {labels: {app: "NAME-set"}}
        spec:
          terminationGracePeriodSeconds: 1
          affinity: &affinity
            nodeAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  preference: {matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [PLACE]}]}
          containers: &containers
            - name: app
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
            - &noted
              name: noted
              hostPath: {path: /var/tmp/noted, type: DirectoryOrCreate}
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: &claim
            storageClassName: holdfast
            accessModes: [ReadWriteOnce]
            resources: {requests: {storage: 100Mi}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: "NAME-one"}
    spec: *claim
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: "NAME-one"}
    spec:
      selector: {matchLabels: {app: "NAME-one"}}
      template:
        metadata: {labels: {app: "NAME-one"}}
        spec:
          terminationGracePeriodSeconds: 1
          affinity: *affinity
          containers: *containers
          volumes:
            - *noted
            - {name: data, persistentVolumeClaim: {claimName: "NAME-one"}}
