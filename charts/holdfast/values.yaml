# Values of the Holdfast chart. All values are optional, and unknown values are rejected.
# See docs/install/kubernetes.md for the installation steps.

# The release whose defaults these are. Do not set it: the chart uses it to notice that `helm upgrade --reuse-values` has
# kept the defaults of another release.
defaultsOf: 0.5.0

# Registry that replaces the host in every image name. With `registry.example.com/team`, nodes pull
# `registry.example.com/team/holdfast` and `registry.example.com/team/sig-storage/csi-provisioner`.
imageRegistry: ""
# Names of image pull secrets in the release namespace, for example `[my-registry]`. Pods that the operator creates also use them.
imagePullSecrets: []
# Pull policy for all images.
imagePullPolicy: IfNotPresent
# Kubelet's root directory (its `--root-dir`). Use `/var/lib/k0s/kubelet` for k0s and
# `/var/snap/microk8s/common/var/lib/kubelet` for MicroK8s.
kubeletDir: /var/lib/kubelet
# Labels of the only nodes that may run the operator, the CSI controller, the metadata replicas, the replicator and the hook Jobs,
# for example `{node-restriction.kubernetes.io/holdfast: trusted}`. Each must be under `node-restriction.kubernetes.io/`, where a
# kubelet cannot set it. These pods tolerate taints with the same keys. If empty, any node may run them.
trustedNodeSelector: {}

# The Holdfast image, which all Holdfast components use.
image:
  # Image name, without the tag.
  repository: holdfast.test/holdfast
  # Image tag, optionally with a digest: `0.5.0@sha256:...`. If empty, the chart's `appVersion` is used.
  tag: ""
  # CPU architectures that the image supports. Pods run only on nodes with a matching `kubernetes.io/arch` label;
  # `[]` allows all nodes. Use `[amd64, arm64]` for an image that was built for both.
  architectures: [amd64]

# The image with Holdfast and Samba. Only SMB gateways need it.
sambaImage:
  # Image name, without the tag. If empty, `image.repository` with the suffix `-samba` is used.
  repository: ""
  # Image tag. If empty, the tag of the Holdfast image is used.
  tag: ""

# The csi-provisioner sidecar, which calls the CSI driver when a claim is created or deleted.
provisionerImage:
  # Image name, without the tag.
  repository: registry.k8s.io/sig-storage/csi-provisioner
  # Image tag.
  tag: v6.4.1

# The csi-resizer sidecar, which calls the CSI driver when a claim is expanded.
resizerImage:
  # Image name, without the tag.
  repository: registry.k8s.io/sig-storage/csi-resizer
  # Image tag.
  tag: v2.3.1

# The csi-snapshotter sidecar, which calls the CSI driver for a VolumeSnapshot. It runs only if snapshots are enabled.
snapshotterImage:
  # Image name, without the tag.
  repository: registry.k8s.io/sig-storage/csi-snapshotter
  # Image tag.
  tag: v8.7.1

# The operator, which reconciles Holdfast's resources. The chart's hook Jobs also use these settings.
operator:
  # Resource requests and limits of the operator container.
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  # Node selector of the operator pods.
  nodeSelector: {}
  # Tolerations of the operator pods.
  tolerations: []
  # Priority class of the operator pods.
  priorityClassName: system-cluster-critical

# A key management service (KMS) for the volumes that have the option `kmsKey`. Only the operator calls it.
kms:
  # `vault` for Vault or OpenBao Transit, or `aws` for AWS KMS. If empty, there is no KMS.
  provider: ""
  # URL of the server, such as `https://vault.example.com:8200`. For AWS, the default is that of the region.
  address: ""
  # Allow `http` in `address` and `aws.stsEndpoint`, although keys and tokens then cross the network unencrypted. Loopback
  # addresses do not need it, nor does an address that the running operator already uses.
  allowHTTP: false
  # A Secret in Holdfast's namespace with `token` for Vault, or `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. Without
  # these, the operator uses its ServiceAccount. An entry `ca.crt` replaces the trusted CAs.
  secretName: ""
  # Annotations of the operator's ServiceAccount, for example `eks.amazonaws.com/role-arn`.
  serviceAccountAnnotations: {}
  # Old KMS keys, each with the key to use in its place, such as `{volumes: next}`. This also moves the trash and the
  # snapshots of deleted claims.
  replacedKeys: {}
  # Settings of Vault and OpenBao.
  vault:
    # The role as which the operator logs in with its ServiceAccount. If empty, it uses the Secret's `token`.
    role: ""
    # The path of the Kubernetes or JWT auth method.
    authPath: kubernetes
    # The audience of the ServiceAccount's token.
    audience: vault
    # The path of the Transit engine.
    transitPath: transit
    # The namespace in Vault. If empty, the root namespace.
    namespace: ""
  # Settings of AWS KMS.
  aws:
    # The region of the keys.
    region: ""
    # URL of the STS server. If empty, that of the region.
    stsEndpoint: ""

# Failover of application pods when their node is lost.
failover:
  # Delete pods that use Holdfast volumes on a lost node, so that their controllers recreate them elsewhere.
  # If false, Kubernetes replaces them after about 6 minutes, and never replaces StatefulSet pods.
  enabled: true

# Protection of the data against node drains and autoscalers.
drainProtection:
  # Make a drain wait until the data and the metadata survive the loss of the node, and keep the cluster autoscaler and
  # Karpenter from removing nodes with data. If false, replacing nodes in quick succession loses data.
  enabled: true

# The CSI controller, which provisions a volume for each claim.
csiController:
  # Resource requests and limits of each of the pod's containers.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # Node selector of the controller pod.
  nodeSelector: {}
  # Tolerations of the controller pod. The defaults move it off a lost node quickly, because no claim is provisioned
  # while it is down.
  tolerations:
    - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
    - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
  # Priority class of the controller pod.
  priorityClassName: system-cluster-critical

# The CSI node plugin, which mounts volumes for pods. It must run on every node whose pods use Holdfast volumes.
csiNode:
  # Resource requests and limits of the plugin container.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
  # Nodes that can mount volumes. Must match `cluster.client.nodeSelector`. If empty, all nodes can.
  nodeSelector: {}
  # Tolerations of the plugin pods. The default tolerates all taints.
  tolerations:
    - operator: Exists
  # Priority class of the plugin pods.
  priorityClassName: system-node-critical

# The StorageClass named `holdfast`.
storageClass:
  # Create the StorageClass. Its parameters are fixed; to use other parameters, create a class with another name.
  create: true
  # Make it the default StorageClass, for claims that name no class. A Kubernetes cluster should have only one default.
  isDefault: false

# A second StorageClass, with `consistency: cached`, for ReadWriteMany claims. It is never the default class.
sharedStorageClass:
  # Create the StorageClass.
  create: true
  # Name of the StorageClass. If you change it, the old class remains for its claims.
  name: holdfast-shared

# A third StorageClass, for databases that replicate themselves. Its volumes have one copy, on the node of their first pod, and are
# lost with that node. It is never the default class.
localStorageClass:
  # Create the StorageClass.
  create: true
  # Name of the StorageClass. If you change it, the old class remains for its claims.
  name: holdfast-local

# CSI topology, which ties a volume with strict locality and its pods to one node. With it, a StorageClass that has
# `WaitForFirstConsumer` can use only the key `topology.holdfast.io/node` in `allowedTopologies`.
topology:
  # Use topology. Without it, the chart does not create the local StorageClass. With `auto`, it is used unless Helm finds a class
  # that has another key, and none with strict locality.
  enabled: auto

# Support for VolumeSnapshots. Their CRDs and snapshot-controller belong to the Kubernetes cluster; the chart installs neither.
snapshots:
  # Run csi-snapshotter. With `auto`, it runs if the Kubernetes cluster has the API `snapshot.storage.k8s.io/v1`.
  enabled: auto
  # Also serve VolumeGroupSnapshots. With `auto`, this is done if the Kubernetes cluster has the API
  # `groupsnapshot.storage.k8s.io/v1`.
  groups: auto
  # Create the VolumeSnapshotClass and the VolumeGroupSnapshotClass named `holdfast`, as the defaults for this driver.
  createClasses: true

# The Cluster resource, which describes the metadata service, the storage nodes and the clients.
cluster:
  # Create the Cluster resource. If false, Holdfast stores no data until you create a Cluster yourself.
  create: true
  # Name of the Cluster resource; at most 40 characters.
  name: holdfast
  # Number of data copies for volumes whose StorageClass sets none, from `replica:1` to `replica:8`.
  # If empty, one copy per storage node, up to 3. When the number rises, existing volumes follow it up to 3.
  redundancy: ""
  # Class of the disks for new volumes whose StorageClass sets no `deviceClass`: `nvme`, `ssd` or `hdd`. If empty, any disks.
  deviceClass: ""
  # ID of a previous cluster whose data to adopt. Needed only if several clusters have left data on the nodes.
  # Cannot be changed later.
  clusterID: ""
  # Give metadata pods and agents the capability SYS_RESOURCE, so that they never wait for the dirty pages of a block volume.
  # Set it to false if a policy or the container runtime forbids that capability.
  ioFlusher: true
  # Directory on each node for the disk file, certificates and caches. It cannot change once the cluster has started.
  # If empty, `/var/lib/holdfast`.
  dataDir: ""
  # Directory on each node for new metadata replicas. Existing replicas stay where they are. If empty, `dataDir`.
  metadataDir: ""
  # Accept directories that are in memory, although a reboot erases them.
  allowVolatile: false
  # How long the feature level stays after an upgrade, so that it can be rolled back: for example `0s`, `30min`, `12h` or `2d`.
  # If empty, `1h`.
  rollbackWindow: ""
  # The metadata service.
  metadata:
    # Number of replicas, each on a different node. Three replicas tolerate one node failure, and five tolerate two.
    # If empty, 3 when three nodes are eligible, otherwise 1.
    replicas: ""
    # Number of partitions, from 1 to 16. Each is a Raft group with some of the volumes, and the claims of a namespace share one.
    # It cannot be lower than the number in use. If empty, 1, or the number that the cluster already has.
    partitions: ""
    # Number of servers: a multiple of `replicas`, up to 48. They form sets of `replicas` servers, and each partition lives on one set,
    # so `partitions` must be at least the number of sets. If empty, one set.
    servers: ""
    # Worker threads of each replica, from 2 to 256. If empty, the cores that it may use, from 2 to 8.
    threads: ""
    # Memory budget of each replica for buffers and caches, from 64Mi to 1Ti. It also raises the default memory request.
    # If empty, it is chosen from the threads, the node's RAM and the memory limit.
    memory: ""
    # Resource requests and limits of each replica. If empty, it requests 100m CPU and 256Mi of memory.
    # Without a memory request or limit here, the operator raises the request as the cache fills.
    resources: {}
    # Nodes on which new replicas can be placed. If empty, all nodes are eligible.
    nodeSelector: {}
    # Tolerations of the metadata pods. The default tolerates all taints, but replicas avoid those that are not named here.
    tolerations:
      - operator: Exists
    # Priority class of the metadata pods.
    priorityClassName: system-cluster-critical
    # Scheduled backups of the metadata. They are enabled by `hostPath` or `claimName`.
    backup:
      # Directory on the node of each replica, for example `/var/backups/holdfast`.
      hostPath: ""
      # PersistentVolumeClaim of another storage system, in the release's namespace. It must be ReadWriteMany if there
      # are several replicas.
      claimName: ""
      # Minutes between two backups, from 1 to 10080. If empty, 60.
      intervalMinutes: ""
      # Number of backups that each replica keeps, from 1 to 1000. If empty, 24.
      keep: ""
  # The agents, which store file data on the disks of their nodes.
  storage:
    # Nodes that store data. If empty, all nodes do, but spot and tainted nodes only if the others do not suffice.
    nodeSelector: {}
    # The disk file under `dataDir` on each storage node. It is used when there are no devices or device sets.
    directory:
      # Size of the file, for example `100Gi`; allocated immediately. If empty, the file grows on demand, up to half of
      # the space that was free when it was created.
      size: ""
      # Share of its filesystem that a file without a `size` leaves free. Set it to kubelet's eviction threshold.
      # If empty, `15%`.
      keepFree: ""
    # Block devices to use instead of a disk file, for example `[/dev/disk/by-id/...]`. Each node uses the listed devices
    # that it has and that are blank.
    devices: []
    # Block devices by node, pattern and size, for example
    # `[{nodeSelector: {disks: fast}, paths: ["/dev/disk/by-id/nvme-Samsung_*"], minSize: 500Gi, maxSize: 4Ti, class: nvme}]`.
    # Only `paths` is required. Blank devices are formatted, and those with other data are skipped.
    deviceSets: []
    # Disks to move all data off and keep empty: disk IDs, or node names for all disks of a node.
    drain: []
    # Worker threads of each agent, from 2 to 256. If empty, the cores that it may use, from 2 to 32.
    threads: ""
    # Memory budget of each agent for buffers and caches, from 64Mi to 1Ti. It also raises the default memory request.
    # If empty, it is chosen from the threads, the node's RAM and the memory limit.
    memory: ""
    # Resource requests and limits of each agent. If empty, it requests 100m CPU and 128Mi of memory.
    # Without a memory request or limit here, the operator raises the request with the data on the node.
    resources: {}
    # Tolerations of the agent pods. The default tolerates all taints, but data avoids those that are not named here.
    tolerations:
      - operator: Exists
    # Priority class of the agent pods.
    priorityClassName: system-node-critical
  # Limits each node to the volumes whose claims its pods use.
  nodeAccess:
    # `Enforce` refuses a node all other volumes, and `Audit` only reports what would be refused. If empty, `Enforce`; a cluster
    # that had volumes under release 0.3 or earlier first audits until an hour has passed without a refusal.
    mode: ""
    # Names of the nodes that may open any volume, for example to mount volumes without a pod.
    exemptNodes: []
  # Two data centers with a witness. The default redundancy is then `replica:4`, and there are five metadata replicas.
  stretch:
    # The two data centers, as values of the node label `topology.kubernetes.io/zone`. Each needs two nodes. If empty, stretch mode is off.
    zones: []
    # The zone of the witness, which needs one node and runs no agent.
    witnessZone: ""
  # The scrub, which reads all data regularly to find and repair bad copies. An empty value leaves the setting as it is.
  scrub:
    # Number of days in which the scrub reads all data once.
    periodDays: ""
    # Time of day at which the scrub may run, in UTC, for example `22:00-06:00`; or `always`.
    window: ""
    # How fast the scrub reads.
    intensity: ""
    # Set to true to pause the scrub, and to false to resume it.
    paused: ""
  # The S3 bucket for cold data and recovery points. It is enabled by `bucket`.
  objectStore:
    # The bucket and a prefix that no other cluster uses, for example `s3://backups/holdfast`.
    bucket: ""
    # Secret in the release's namespace with the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `recoveryKey`.
    # With `webIdentity`, it needs only `recoveryKey`.
    secretName: ""
    # URL of the S3 server. If empty, AWS.
    endpoint: ""
    # Region of the bucket. If empty, `us-east-1`.
    region: ""
    # Put the bucket's name into the host name of `endpoint` instead of the path.
    virtualHosted: false
    # Trust the certificates in the Secret's key `ca.crt` instead of the public ones.
    privateCA: false
    # Use temporary credentials for the pods' ServiceAccount instead of access keys.
    webIdentity: false
    # The role that `webIdentity` assumes. If empty, the one that the platform gives to the pods.
    roleARN: ""
    # The audience of the token of `webIdentity`. If empty, `sts.amazonaws.com` with `roleARN`, and otherwise the platform's token.
    tokenAudience: ""
    # URL of the STS server for `webIdentity`. If empty, `endpoint`, or AWS STS in `region`.
    stsEndpoint: ""
    # Annotations of the ServiceAccounts of the metadata replicas and the agents, for example `eks.amazonaws.com/role-arn`.
    serviceAccountAnnotations: {}
    # URL of an HTTP proxy for the S3 and STS servers, or `env` for the pods' `HTTPS_PROXY` and `NO_PROXY`. If empty, none.
    proxy: ""
    # Log in to `proxy` with the `USER:PASSWORD` in the Secret's key `proxyCredentials`.
    proxyCredentials: false
    # The days for which deleted and overwritten data stays in the bucket, from 1 to 3650. If empty, 1.
    keepDeletedDays: ""
    # The most seconds of changes that a rebuild may lose, from 2 to 3600. If empty, 60.
    rpoSeconds: ""
    # Space on each storage node for data that was read from the bucket. If empty, 1Gi.
    cacheSize: ""
  # The buckets for volume backups, for example `[{name: vault, bucket: "s3://backups/volumes", secretName: vault, lock: 14d}]`.
  # The Secret is in the release's namespace, and has the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `backupKey`.
  # The Cluster resource describes all fields. A target starts the replicator.
  backupTargets: []
  # The clients. One client serves all mounts on its node.
  client:
    # Space on each node for copies of the large files of read-only clones, for example 50Gi. If empty, nothing is copied.
    fileCache: ""
    # A cache on each node's own disk for the data that its pods read.
    readCache:
      # Size of the cache on each node, for example 200Gi; at least 64Mi. If empty, there is no cache.
      size: ""
      # Directory on each node in which the cache is stored, for example /mnt/nvme. To free its space, clear `size` before you
      # clear or change this value. If empty, `client` in `dataDir`.
      hostPath: ""
    # Worker threads of each client, from 2 to 256. If empty, the cores that it may use, from 2 to 32.
    threads: ""
    # Memory budget of each client for buffers and caches, from 64Mi to 1Ti. It also raises the default memory request.
    # If empty, it is chosen from the threads, the node's RAM and the memory limit.
    memory: ""
    # Resource requests and limits of each client. If empty, it requests 100m CPU and 256Mi of memory.
    # A limit applies to all mounts on the node together.
    resources: {}
    # Nodes that can mount volumes. Must match `csiNode.nodeSelector`. If empty, all nodes can.
    nodeSelector: {}
    # Tolerations of the client pods. The default tolerates all taints.
    tolerations:
      - operator: Exists
    # Priority class of the client pods.
    priorityClassName: system-node-critical
  # A separate network for file data, which needs Multus. It is enabled by `attachment` and `cidr` together.
  network:
    # The NetworkAttachmentDefinition, as `NAME` or `NAMESPACE/NAME`.
    attachment: ""
    # The range of the addresses that the pods get in it, for example `192.168.50.0/24`.
    cidr: ""
    # The pods that are attached: `agent`, `client`, `gateway` or `replicator`. Agents always are. Empty means all four.
    components: []
  # The RDMA devices to request for the pods.
  rdma:
    # The resource of an RDMA device plugin, for example `rdma/hca_shared_devices_a`. Pods stay pending on nodes that lack it.
    resource: ""
    # The NetworkAttachmentDefinition that gives each pod an IP address on the device, as `NAME` or `NAMESPACE/NAME`.
    network: ""
    # The pods that get the device: `metadata`, `agent` or `client`. Empty means all three.
    components: []
  # The replicator, which exchanges snapshots with other sites, and takes and restores volume backups.
  replicator:
    # Replicate with other sites. If false, the replicator runs only for `cluster.backupTargets`, and has no Service.
    enabled: false
    # The Service through which other sites connect.
    service:
      # `LoadBalancer`, `NodePort` or `ClusterIP`.
      type: ClusterIP
      # Annotations of the Service.
      annotations: {}
    # Name of the Secret with the keys of the encrypted volumes that are replicated, backed up or restored, in the release namespace.
    keySecret: ""
    # The role for the backup targets with `webIdentity`. If empty, the one that the platform gives to the pod.
    roleARN: ""
    # The audience of the token for those targets. If empty, `sts.amazonaws.com` with `roleARN`, and otherwise the platform's token.
    tokenAudience: ""
    # Resource requests and limits of the replicator.
    resources:
      requests: {cpu: 100m, memory: 512Mi}
    # Node selector of the replicator pod.
    nodeSelector: {}
    # Tolerations of the replicator pod.
    tolerations: []
  # Set to the Cluster's `status.clusterID` to erase the data of all volumes on all nodes. This cannot be undone.
  erase: ""

# The ResourceQuota without which GKE rejects pods with the system priority classes.
resourceQuota:
  # Create the quota. It limits nothing. Set to false if you may not create quotas, as in some Argo CD projects.
  create: true

# Support for OpenShift.
openShift:
  # Let OpenShift assign user IDs, and let the pods that need host access use the `privileged` SCC. With `auto`, this is
  # done if the Kubernetes cluster has the API `security.openshift.io/v1`.
  enabled: auto

# Support for nodes with SELinux.
seLinux:
  # SELinux type of the unprivileged containers that write to host directories. Nodes without SELinux ignore it.
  # If empty, the container runtime chooses the type.
  type: spc_t

# NetworkPolicies for the Holdfast pods.
networkPolicy:
  # Create policies that allow only the traffic that Holdfast needs. Required if the namespace denies traffic by default.
  create: false
  # Who may reach the port of the metrics: a list of NetworkPolicy peers, for example
  # `[{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]`. If empty, everybody may, and
  # the metrics leave out the quotas of users and groups.
  metricsFrom: []

# The ServiceMonitor for the Prometheus Operator.
serviceMonitor:
  # Create the ServiceMonitor. With `auto`, it is created if the Kubernetes cluster has the ServiceMonitor CRD.
  create: auto
  # Namespace of the ServiceMonitor, and of the Secret with its token. If empty, the release namespace is used.
  namespace: ""
  # Labels by which Prometheus selects the ServiceMonitor, for example `{release: kube-prometheus-stack}`.
  labels: {}
  # Scrape interval. The alerts assume at most 1m.
  interval: 30s

# The PrometheusRule with Holdfast's alerts.
prometheusRule:
  # Create the PrometheusRule. With `auto`, it is created with the ServiceMonitor, if the Kubernetes cluster has its CRD.
  create: auto
  # Namespace of the PrometheusRule. If empty, that of the ServiceMonitor is used.
  namespace: ""
  # Labels by which Prometheus selects the PrometheusRule. If empty, `serviceMonitor.labels` is used.
  labels: {}
  # Labels to add to every alert, for example `{team: storage}`.
  alertLabels: {}
  # URL of your copy of docs/operate/runbooks.md. If empty, alerts refer to that page by its path.
  runbookUrl: ""
  # Changes to single alerts, with the keys `enabled`, `for`, `severity` and `expr`. For example:
  # `{HoldfastDeviceFailed: {for: 10m}, HoldfastClaimNearFull: {enabled: false}}`.
  overrides: {}

# The ConfigMap with the Grafana dashboard.
dashboard:
  # Create the ConfigMap. With `auto`, it is created with the ServiceMonitor.
  create: auto
  # Namespace of the ConfigMap. If empty, the release namespace is used.
  namespace: ""
  # Labels by which Grafana's sidecar finds the ConfigMap. If empty, `{grafana_dashboard: "1"}` is used.
  labels: {}
  # Annotations of the ConfigMap, for example `{grafana_folder: Storage}`.
  annotations: {}
