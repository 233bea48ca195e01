# Holdfast for `kubectl apply`, after crds.yaml. `cargo xtask manifests` made it from the chart; sum fcfbb775
---
apiVersion: v1
kind: Namespace
metadata:
  name: holdfast-system
  labels:
    # Only privileged pods may mount for other pods.
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/audit: privileged
    pod-security.kubernetes.io/warn: privileged
  annotations:
    # Deleting the namespace would delete the Cluster.
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
---
# Admits pods with the system priority classes on GKE. It limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: holdfast-critical-pods
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    # The Cluster outlives the release, and its pods must still be replaced.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}

---
# It has no permissions. Its tokens give viewer access to the API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-viewer
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
automountServiceAccountToken: false
---
# It has no permissions. Its tokens give admin access to the API.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-admin
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-csi-controller
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
automountServiceAccountToken: false
---
# The node plugin needs no API permissions and no token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-csi
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
automountServiceAccountToken: false
---
# It has no permissions. The operator tells the names of claims only to scrapes with its token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-metrics
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: metrics
automountServiceAccountToken: false
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
automountServiceAccountToken: false
---
# It identifies pods that the operator creates, and has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-gateway
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: gateway
automountServiceAccountToken: false
---
# It identifies pods that the operator creates, and has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-pnfs
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: pnfs
automountServiceAccountToken: false
---
# It identifies pods that the operator creates, and has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-smb
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: smb
automountServiceAccountToken: false
---
# It identifies pods that the operator creates, and has no permissions.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-replicator
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: replicator
automountServiceAccountToken: false

---
# Kubernetes fills in the token.
apiVersion: v1
kind: Secret
metadata:
  name: holdfast-metrics-token
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: metrics
  annotations:
    kubernetes.io/service-account.name: holdfast-metrics
type: kubernetes.io/service-account-token

---
# A StorageClass is immutable, so only the default-class annotation is configurable.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
provisioner: csi.holdfast.io
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "holdfast-shared"
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
provisioner: csi.holdfast.io
parameters:
  consistency: cached
allowVolumeExpansion: true
reclaimPolicy: Delete
volumeBindingMode: Immediate
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: "holdfast-local"
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
  annotations:
    # Claims outlive the release, and need their class to be expanded.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
provisioner: csi.holdfast.io
parameters:
  locality: strict
  redundancy: replica:1
allowVolumeExpansion: true
reclaimPolicy: Delete
# The volume is created on the node that the scheduler selects for its first pod.
volumeBindingMode: WaitForFirstConsumer

---
# The chart does not bind this role. Bind it to the operator in each namespace whose claims the console behind an Ingress may
# create and expand. `kubectl holdfast console` does not need it.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-edit-claims
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [create, patch]
---
# Whoever may edit the claims of a namespace may restore that namespace's backups.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-edit-backup-sources
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - apiGroups: [holdfast.io]
    resources: [backupsources]
    verbs: [get, list, watch, create, update, patch, delete]

---
# The permissions that csi-provisioner 6.4, csi-resizer 2.3 and csi-snapshotter 8.7 need for a driver with topology and without attachments.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create, update, patch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes, storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  # A claim is exported, replicated or backed up only while its label allows that.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, watch]
  # A claim restores itself from the BackupSource that its dataSourceRef names.
  - apiGroups: [holdfast.io]
    resources: [backupsources]
    verbs: [list, watch]
  # A backup belongs to a namespace's UID, because its name can be reused.
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  # The limits of a namespace on inodes and snapshots.
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [list, watch]
  # `holdfast doctor` finds unregistered drivers, failed mounts and failed provisioning.
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [list]
  # The operator also tells claims about the health of their volumes.
  - apiGroups: [""]
    resources: [events]
    verbs: [list, create]
  # The API shows the claims and pods of volumes.
  - apiGroups: [""]
    resources: [pods, persistentvolumeclaims]
    verbs: [list]
  # A node may use the volumes of its pods.
  - apiGroups: [""]
    resources: [pods]
    verbs: [watch]
  # The console offers Holdfast's classes, and does not change an option that a claim's class sets.
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattributesclasses]
    verbs: [get]
  # Authenticates pods that enroll for a certificate, and callers of the API.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
---
# Failover: the operator taints lost nodes and deletes their pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-failover
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-csi-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-csi-controller
subjects:
  - kind: ServiceAccount
    name: holdfast-csi-controller
    namespace: holdfast-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-failover
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-failover
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Bind this Role to give people viewer access through `kubectl holdfast`.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-viewer
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
rules:
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [holdfast-viewer]
    verbs: [create]
  # The operator's pods, and the CA's certificate that verifies them.
  - apiGroups: [""]
    resources: [pods, configmaps]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [get, create]
  - apiGroups: [holdfast.io]
    resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
    verbs: [get, list]
---
# Bind this Role to give people admin access through `kubectl holdfast`.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-admin
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
rules:
  - apiGroups: [""]
    resources: [serviceaccounts/token]
    resourceNames: [holdfast-viewer, holdfast-admin]
    verbs: [create]
  # The operator's pods, and the CA's certificate that verifies them.
  - apiGroups: [""]
    resources: [pods, configmaps]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods/portforward]
    verbs: [get, create]
  - apiGroups: [holdfast.io]
    resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
    verbs: [get, list]

---
# The driver creates a Volume for each claim, and a Snapshot for each VolumeSnapshot.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-csi-controller
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
rules:
  - apiGroups: [holdfast.io]
    resources: [volumes, snapshots]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.io]
    resources: [clusters]
    verbs: [list]
---
# Permissions for the objects that make up a Cluster, in the release namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
rules:
  # `patch`: `kubectl holdfast scrub` edits spec.scrub.
  - apiGroups: [holdfast.io]
    resources: [clusters]
    verbs: [get, list, watch, patch]
  - apiGroups: [holdfast.io]
    resources: [volumes, snapshots, sites]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.io]
    resources: [replications]
    verbs: [get, list, watch, patch, delete]
  # A claim whose StorageClass has a backup target gets a BackupPlan.
  - apiGroups: [holdfast.io]
    resources: [backupplans]
    verbs: [get, list, watch, create, delete]
  - apiGroups: [holdfast.io]
    resources: [gateways]
    verbs: [list, watch]
  - apiGroups: [holdfast.io]
    resources: [clusters/status, volumes/status, snapshots/status, gateways/status, sites/status, replications/status, backupplans/status]
    verbs: [patch]
  # Needed to set owner references if the OwnerReferencesPermissionEnforcement admission plugin is enabled.
  - apiGroups: [holdfast.io]
    resources: [clusters/finalizers, gateways/finalizers]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets]
    verbs: [get, list, watch, create, patch, delete]
  # With OwnerReferencesPermissionEnforcement, as on OpenShift, `delete` is needed to hand an object to a recreated Cluster.
  - apiGroups: [""]
    resources: [services, serviceaccounts, configmaps]
    verbs: [create, patch, delete]
  # The addresses of load balancers.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch]
  # Each gateway admits only its networks.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [create, patch, delete]
  # Tells the scheduler which nodes take local claims.
  - apiGroups: [storage.k8s.io]
    resources: [csistoragecapacities]
    verbs: [list, watch, create, delete]
  # The records of the volumes in the trash.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list]
  # The cluster's CA, and the keys of gateways.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [list, watch, create, patch, delete]
  # The claims of the metadata replicas, which the StatefulSet creates, and of SMB gateways.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [create, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, create]
  # The operator updates metadata pods and agents by deleting them one at a time.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, delete]
  # It raises their memory requests as the data grows, without a restart.
  - apiGroups: [""]
    resources: [pods/resize]
    verbs: [patch]
  # The guard pods, which make drains wait.
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, patch]
  # While a single metadata replica moves, the operator assigns its temporary replicas to their node.
  - apiGroups: [""]
    resources: [pods/binding]
    verbs: [create]
  # Leader election.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [holdfast-operator]
    verbs: [get, update]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
---
# Failover: the operator reads node Leases to detect lost nodes.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-failover
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-csi-controller
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-csi-controller
subjects:
  - kind: ServiceAccount
    name: holdfast-csi-controller
    namespace: holdfast-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-failover
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-failover
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# The JSON API and the web console. `kubectl holdfast` forwards a port to a pod instead.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-api
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: api
spec:
  selector:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
  ports:
    - {name: https, port: 7443, targetPort: api, appProtocol: https}
---
# A headless Service for all pods that serve /metrics, and its ServiceMonitor.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-metrics
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  # Pods that are not ready are scraped too.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: holdfast}
  ports:
    - {name: metrics, port: 7490, targetPort: metrics}
---
# The node plugin mounts volumes for the pods on its node.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: holdfast-csi
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: csi
  updateStrategy:
    rollingUpdate: {maxUnavailable: 10%}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: csi
    spec:
      serviceAccountName: holdfast-csi
      automountServiceAccountToken: false
      priorityClassName: system-node-critical
      tolerations:
        - operator: Exists
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/arch, operator: In, values: [amd64]}
                  - {key: kubernetes.io/os, operator: In, values: [linux]}
                  - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
                  - {key: type, operator: NotIn, values: [virtual-kubelet]}
      # FUSE requests identify their callers by PID in the host's PID namespace.
      hostPID: true
      terminationGracePeriodSeconds: 31536000
      containers:
        - name: driver
          image: holdfast.test/holdfast:0.5.0
          imagePullPolicy: IfNotPresent
          command:
            - holdfast
            - csi-driver
            - --run=/run/holdfast
            - --kubelet-dir=/var/lib/kubelet
            - --endpoint=/var/lib/kubelet/plugins/csi.holdfast.io/csi.sock
            - --node=$(NODE_NAME)
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
          # Only a privileged container can create mounts for other pods.
          securityContext: {privileged: true}
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          volumeMounts:
            - {name: kubelet, mountPath: "/var/lib/kubelet", mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/holdfast}
      volumes:
        - {name: kubelet, hostPath: {path: "/var/lib/kubelet", type: Directory}}
        - {name: run, hostPath: {path: /run/holdfast, type: DirectoryOrCreate}}

---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-csi-controller
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi-controller
spec:
  replicas: 1
  # Recreate would wait forever for an old pod on a dead node. Two pods may overlap without leader election: the driver
  # keeps no state, and all of its calls are idempotent.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: csi-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: csi-controller
    spec:
      serviceAccountName: holdfast-csi-controller
      automountServiceAccountToken: true
      priorityClassName: system-cluster-critical
      tolerations:
        - effect: NoExecute
          key: node.kubernetes.io/not-ready
          operator: Exists
          tolerationSeconds: 10
        - effect: NoExecute
          key: node.kubernetes.io/unreachable
          operator: Exists
          tolerationSeconds: 10
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/arch, operator: In, values: [amd64]}
                  - {key: kubernetes.io/os, operator: In, values: [linux]}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: driver
          image: holdfast.test/holdfast:0.5.0
          imagePullPolicy: IfNotPresent
          command: [holdfast, operator, claims, --endpoint=/csi/csi.sock]
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: tmp, mountPath: /tmp}
        - name: csi-provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            # Passes the claim's name to the driver, which records it in the Volume.
            - --extra-create-metadata
            # The driver needs only the node that the scheduler has selected. Classes with Immediate binding get no topology, so
            # they do not depend on any node's driver.
            - --strict-topology
            - --immediate-topology=false
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            - --snapshot-orphan-sweep-interval=0
            - --timeout=30s
            - --worker-threads=16
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: csi-resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            # Volumes are expanded online, so the resizer need not watch pods for volumes in use.
            - --handle-volume-inuse-error=false
            - --kube-api-qps=50
            - --kube-api-burst=100
            - --retry-interval-max=30s
            - --timeout=30s
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: socket, mountPath: /csi}
      volumes:
        - {name: socket, emptyDir: {}}
        - {name: tmp, emptyDir: {}}

---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-operator
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
spec:
  # One replica is the leader. The other takes over if the leader or its node fails.
  replicas: 2
  # Replace both replicas at once: an old operator without leader election would undo the changes of a new one.
  strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 0, maxUnavailable: 100%}}
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: operator
    spec:
      serviceAccountName: holdfast-operator
      automountServiceAccountToken: true
      priorityClassName: system-cluster-critical
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: kubernetes.io/arch, operator: In, values: [amd64]}
                  - {key: kubernetes.io/os, operator: In, values: [linux]}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: holdfast
                    app.kubernetes.io/component: operator
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: operator
          image: holdfast.test/holdfast:0.5.0
          imagePullPolicy: IfNotPresent
          command: [holdfast, operator, run]
          env:
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: HOLDFAST_FAILOVER, value: "true"}
            - {name: HOLDFAST_DRAIN_PROTECTION, value: "true"}
            - {name: HOLDFAST_METRICS_READER, value: "system:serviceaccount:holdfast-system:holdfast-metrics"}
            # Settings for the pods that the operator creates.
            - {name: HOLDFAST_IMAGE, value: "holdfast.test/holdfast:0.5.0"}
            - {name: HOLDFAST_SAMBA_IMAGE, value: "holdfast.test/holdfast-samba:0.5.0"}
            - {name: HOLDFAST_IMAGE_PULL_POLICY, value: IfNotPresent}
            - {name: HOLDFAST_PULL_SECRETS, value: ""}
            - {name: HOLDFAST_ARCHITECTURES, value: "amd64"}
            - {name: HOLDFAST_SELINUX_TYPE, value: "spc_t"}
            - {name: HOLDFAST_OPENSHIFT, value: "false"}
            # Clients are never updated at the same time as this DaemonSet, because a mount needs one of the two pods to stay open.
            - {name: HOLDFAST_CSI_DAEMONSET, value: holdfast-csi}
          ports:
            - {name: enroll, containerPort: 7400}
            - {name: api, containerPort: 7443}
            - {name: metrics, containerPort: 7490}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 20
            failureThreshold: 6
          resources:
            requests:
              cpu: 20m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}

---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.holdfast.io
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: csi
spec:
  attachRequired: false
  podInfoOnMount: true
  fsGroupPolicy: File
  # Kubelet repeats NodePublishVolume, which lets the driver report a lost mount as a pod event.
  requiresRepublish: true
  # The driver takes no `context` mount option. SELinux labels FUSE mounts fusefs_t, which containers may use.
  seLinuxMount: false
  # The operator publishes the capacity, not csi-provisioner. The field is mutable.
  storageCapacity: true
  volumeLifecycleModes: [Persistent]
---
apiVersion: holdfast.io/v1alpha1
kind: Cluster
metadata:
  name: holdfast
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
  annotations:
    # Keep the Cluster, and the pods that serve its data, when the release is uninstalled.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  client:
    priorityClassName: "system-node-critical"
    tolerations:
      - operator: Exists
  metadata:
    priorityClassName: "system-cluster-critical"
    tolerations:
      - operator: Exists
  storage:
    priorityClassName: "system-node-critical"
    tolerations:
      - operator: Exists

---
# The operator watches only its own namespace. Without this policy, a resource in another namespace would never get a status.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
spec:
  # This field is replaced as a whole, so a diff would show each default that is left out.
  matchConstraints:
    matchPolicy: Equivalent
    namespaceSelector: {}
    objectSelector: {}
    resourceRules:
      - apiGroups: [holdfast.io]
        apiVersions: ["*"]
        operations: [CREATE]
        resources: [clusters, volumes, snapshots, gateways, sites, replications, backupplans]
        scope: "*"
  validations:
    - expression: object.metadata.namespace == 'holdfast-system'
      message: Holdfast manages resources only in namespace holdfast-system; add --namespace holdfast-system
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
spec:
  policyName: holdfast
  validationActions: [Deny]
