apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: clusters.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Cluster
    plural: clusters
    shortNames:
    - hfc
    singular: cluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.version
      name: Version
      type: string
    - jsonPath: .status.nodes
      name: Nodes
      type: string
    - jsonPath: .status.metadata
      name: Metadata
      type: string
    - jsonPath: .status.capacity
      name: Capacity
      type: string
    - jsonPath: .status.used
      name: Used
      type: string
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A Holdfast storage cluster: the metadata service, the storage agents and the clients on the nodes of this Kubernetes cluster.'
        properties:
          spec:
            description: The desired state of a cluster. All fields are optional.
            properties:
              allowVolatile:
                description: 'Accept directories that are in memory, although a reboot erases them. Default: false.'
                nullable: true
                type: boolean
              backupTargets:
                description: The buckets for volume backups. With at least one, the replicator runs. Removing a target deletes no backup.
                items:
                  description: A prefix of an S3 bucket for volume backups.
                  properties:
                    bandwidth:
                      description: 'The most bytes per second that all its backups upload together, for example `50Mi`. Default: no limit.'
                      maxLength: 16
                      nullable: true
                      pattern: ^[0-9]+(Ki|Mi|Gi)$
                      type: string
                    bucket:
                      description: The bucket and a prefix that holds nothing else, for example `s3://backups/volumes`.
                      maxLength: 512
                      pattern: ^s3://[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?$
                      type: string
                    endpoint:
                      description: 'URL of the S3 server. Default: AWS.'
                      maxLength: 512
                      nullable: true
                      pattern: ^https?://[A-Za-z0-9._:\[\]-]+/?$
                      type: string
                    lock:
                      description: 'Protect each backup with Object Lock for at least this long, for example `14d`, or `6mo` for six months. Default: no lock.'
                      maxLength: 16
                      nullable: true
                      pattern: ^[0-9]+[mhdw]$|^([0-9]+(s|m|min|h|d|w|mo|y))+$
                      type: string
                    name:
                      description: The name by which StorageClasses, BackupPlans and restores refer to it.
                      maxLength: 56
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    privateCA:
                      description: Set to true to trust the certificates in the Secret's key `ca.crt` instead of the public ones.
                      type: boolean
                    proxy:
                      description: 'URL of an HTTP proxy for the S3 and STS servers, or `env` for the pod''s `HTTPS_PROXY` and `NO_PROXY`. Default: none.'
                      maxLength: 512
                      nullable: true
                      pattern: ^(env|https?://[A-Za-z0-9._:\[\]-]+/?)$
                      type: string
                    proxyCredentials:
                      description: Set to true to log in to `proxy` with the `USER:PASSWORD` in the Secret's key `proxyCredentials`.
                      type: boolean
                    readOnly:
                      description: Set to true to use the target only for restores. Nothing in the bucket is then written, deleted or locked.
                      type: boolean
                    region:
                      description: 'Region of the bucket. Default: `us-east-1`.'
                      maxLength: 64
                      nullable: true
                      pattern: ^[A-Za-z0-9_-]+$
                      type: string
                    restoreGrants:
                      description: 'Lets the claims of a namespace restore the backups of another one through a `BackupSource`. Without a grant, a namespace gets only its own backups: not those of an earlier namespace with its name, and none at all from a `readOnly` target. For a cluster that is rebuilt, `{to: "*"}` gives each namespace the backups of its name.'
                      items:
                        description: The permission to restore the backups of a namespace.
                        properties:
                          from:
                            description: 'The namespace that was backed up, or `*` for all. Default: the one with the same name as the namespace that restores.'
                            maxLength: 63
                            nullable: true
                            pattern: ^([*]|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$
                            type: string
                          to:
                            description: The namespace that may restore, or `*` for all.
                            maxLength: 63
                            pattern: ^([*]|[a-z0-9]([-a-z0-9]*[a-z0-9])?)$
                            type: string
                        required:
                        - to
                        type: object
                      maxItems: 256
                      type: array
                    secretName:
                      description: 'Secret in the Cluster''s namespace with the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `backupKey`. Keep a copy of `backupKey` outside the cluster: no backup can be read without it.'
                      maxLength: 253
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    stsEndpoint:
                      description: 'URL of the STS server for `webIdentity`. Default: `endpoint`, or AWS STS in `region`.'
                      maxLength: 512
                      nullable: true
                      pattern: ^https?://[A-Za-z0-9._:\[\]-]+/?$
                      type: string
                    virtualHosted:
                      description: Set to true to put the bucket's name into the host name of `endpoint` instead of the path.
                      type: boolean
                    webIdentity:
                      description: Set to true to use temporary credentials for the replicator's ServiceAccount instead of access keys. See `replicator.roleARN`.
                      type: boolean
                  required:
                  - bucket
                  - name
                  - secretName
                  type: object
                maxItems: 32
                type: array
              client:
                description: Settings of the clients. One client serves all mounts on its node.
                nullable: true
                properties:
                  fileCache:
                    description: 'Space on each node for copies of the large files of read-only clones, for example `50Gi`. Pods read the copies at the speed of the node''s disk. Default: none.'
                    maxLength: 64
                    nullable: true
                    x-kubernetes-int-or-string: true
                  memory:
                    description: 'Memory budget of each client for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory request. Default: chosen from the threads, the node''s RAM and the memory limit.'
                    maxLength: 64
                    nullable: true
                    x-kubernetes-int-or-string: true
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes that can mount volumes. Default: all nodes.'
                    type: object
                  priorityClassName:
                    description: 'Priority class of the client pods. Default: `system-node-critical`.'
                    nullable: true
                    type: string
                  readCache:
                    description: 'A cache on each node''s own disk for the data that its pods read. Default: none.'
                    nullable: true
                    properties:
                      hostPath:
                        description: 'Directory on each node in which the cache is stored, for example `/mnt/nvme`. To free its space, remove `size` before you remove or change this field. Default: `client` in `dataDir`.'
                        nullable: true
                        type: string
                      size:
                        description: 'Size of the cache on each node, for example `200Gi`; at least `64Mi`. Default: no cache.'
                        maxLength: 64
                        nullable: true
                        x-kubernetes-int-or-string: true
                    type: object
                  resources:
                    description: 'Resource requests and limits of each client. Default: requests of 100m CPU and 256Mi of memory.'
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Maximum resources that the container can use.
                        type: object
                      requests:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Resources reserved for the container, for example `cpu` and `memory`.
                        type: object
                    type: object
                  threads:
                    description: 'Worker threads of each client, from 2 to 256. Default: the cores that it may use, from 2 to 32.'
                    format: int64
                    maximum: 256.0
                    minimum: 2.0
                    nullable: true
                    type: integer
                  tolerations:
                    description: 'Tolerations of the client pods. Default: tolerate all taints.'
                    items:
                      description: A toleration, in the same format as in a pod spec.
                      properties:
                        effect:
                          description: 'Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Default: all effects.'
                          nullable: true
                          type: string
                        key:
                          description: Taint key to match. An empty key with operator `Exists` matches all taints.
                          nullable: true
                          type: string
                        operator:
                          description: '`Exists` or `Equal`. Default: `Equal`.'
                          nullable: true
                          type: string
                        tolerationSeconds:
                          description: 'Seconds for which the pod stays on a node with a matching `NoExecute` taint. Default: no limit.'
                          format: int64
                          nullable: true
                          type: integer
                        value:
                          description: Taint value to match when the operator is `Equal`.
                          nullable: true
                          type: string
                      type: object
                    maxItems: 32
                    nullable: true
                    type: array
                type: object
              clusterID:
                description: 'The `status.clusterID` of a previous cluster whose data to adopt. Immutable. Default: the previous cluster if exactly one left data, or a new ID if none did.'
                nullable: true
                pattern: ^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$
                type: string
              dataDir:
                description: 'Directory on each node for the disk file, certificates and caches. It cannot change once the cluster has started. Default: `/var/lib/holdfast`.'
                nullable: true
                pattern: ^(/\.?[^/.:][^/:]*)+/?$
                type: string
              deviceClass:
                description: 'Class of the disks for new volumes that set no `deviceClass`: `nvme`, `ssd` or `hdd`. Existing volumes keep theirs. Default: any disks.'
                nullable: true
                pattern: ^(nvme|ssd|hdd)$
                type: string
              erase:
                description: Set to `status.clusterID` to erase all data of this cluster. This cannot be undone. Deleting the Cluster, the Helm release or the namespace does not erase data.
                nullable: true
                type: string
              image:
                description: 'Container image of the metadata, agent and client pods. Default: the operator''s image. When an upgrade can no longer be rolled back, the operator enters its image here, so that an older operator keeps it.'
                nullable: true
                type: string
              ioFlusher:
                description: 'Whether metadata pods and agents get the capability `SYS_RESOURCE`. With it, they never wait for the dirty pages of a block volume, which only they can store. Set it to false if a policy or the runtime forbids it. Default: true.'
                nullable: true
                type: boolean
              metadata:
                description: Settings of the metadata service.
                nullable: true
                properties:
                  backup:
                    description: 'Scheduled backups of the metadata. Default: none.'
                    nullable: true
                    properties:
                      claimName:
                        description: PersistentVolumeClaim in the Cluster's namespace. It must not be a Holdfast volume, and must be ReadWriteMany if there are several replicas. A replica cannot start while the claim cannot be mounted.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                      hostPath:
                        description: Directory on the node of each replica, for example `/var/backups/holdfast`. Set this or `claimName`; without either, no backups are written.
                        maxLength: 1024
                        nullable: true
                        pattern: ^/.+$
                        type: string
                      intervalMinutes:
                        description: 'Minutes between two backups, from 1 to 10080. Default: 60.'
                        format: int64
                        maximum: 10080.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                      keep:
                        description: 'Number of backups that each replica keeps, from 1 to 1000. Default: 24.'
                        format: int64
                        maximum: 1000.0
                        minimum: 1.0
                        nullable: true
                        type: integer
                    type: object
                    x-kubernetes-validations:
                    - message: set only one of hostPath and claimName
                      rule: '!has(self.hostPath) || !has(self.claimName)'
                  memory:
                    description: 'Memory budget of each replica for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory request. Default: chosen from the threads, the node''s RAM and the memory limit.'
                    maxLength: 64
                    nullable: true
                    x-kubernetes-int-or-string: true
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes on which new replicas can be placed. Default: all nodes.'
                    type: object
                  partitions:
                    description: 'Number of partitions, from 1 to 16. Each is a Raft group with some of the volumes, and the claims of a namespace share one. It cannot be lower than the number in use, and existing volumes do not move. Default: 1, or the number that the cluster already has.'
                    format: int64
                    maximum: 16.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  priorityClassName:
                    description: 'Priority class of the metadata pods. Default: `system-cluster-critical`.'
                    nullable: true
                    type: string
                  replicas:
                    description: 'Number of replicas, each on a different node: 1, 3 or 5. Three tolerate one node failure, and five tolerate two. Default: 3 if three nodes are eligible, otherwise 1.'
                    format: int64
                    nullable: true
                    type: integer
                  resources:
                    description: 'Resource requests and limits of each replica. Default: requests of 100m CPU and 256Mi of memory. Without a memory request or limit here, the operator raises the request as the cache fills.'
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Maximum resources that the container can use.
                        type: object
                      requests:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Resources reserved for the container, for example `cpu` and `memory`.
                        type: object
                    type: object
                  servers:
                    description: 'Number of servers: a multiple of `replicas`, up to 48. They form sets of `replicas` servers, and each partition lives on one set, so `partitions` must be at least the number of sets. Partitions move while they are in use. Default: one set.'
                    format: int64
                    maximum: 48.0
                    minimum: 3.0
                    nullable: true
                    type: integer
                  threads:
                    description: 'Worker threads of each replica, from 2 to 256. Default: the cores that it may use, from 2 to 8.'
                    format: int64
                    maximum: 256.0
                    minimum: 2.0
                    nullable: true
                    type: integer
                  tolerations:
                    description: 'Tolerations of the metadata pods. Default: tolerate all taints.'
                    items:
                      description: A toleration, in the same format as in a pod spec.
                      properties:
                        effect:
                          description: 'Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Default: all effects.'
                          nullable: true
                          type: string
                        key:
                          description: Taint key to match. An empty key with operator `Exists` matches all taints.
                          nullable: true
                          type: string
                        operator:
                          description: '`Exists` or `Equal`. Default: `Equal`.'
                          nullable: true
                          type: string
                        tolerationSeconds:
                          description: 'Seconds for which the pod stays on a node with a matching `NoExecute` taint. Default: no limit.'
                          format: int64
                          nullable: true
                          type: integer
                        value:
                          description: Taint value to match when the operator is `Equal`.
                          nullable: true
                          type: string
                      type: object
                    maxItems: 32
                    nullable: true
                    type: array
                type: object
              metadataDir:
                description: 'Directory on each node for new metadata replicas. Existing replicas stay where they are. Default: `dataDir`.'
                nullable: true
                pattern: ^(/\.?[^/.:][^/:]*)+/?$
                type: string
              network:
                description: 'A separate network for file data. Default: the pod network.'
                nullable: true
                properties:
                  attachment:
                    description: The NetworkAttachmentDefinition, as `NAME` or `NAMESPACE/NAME`. A pod does not start where it cannot be attached.
                    maxLength: 317
                    pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  cidr:
                    description: The range of the addresses that the pods get in it, for example `192.168.50.0/24`.
                    maxLength: 49
                    pattern: ^[0-9a-fA-F.:]+/[0-9]+$
                    type: string
                  components:
                    description: 'The pods that are attached: `agent`, `client`, `gateway` or `replicator`. Agents always are. Default: all four.'
                    items:
                      pattern: ^(agent|client|gateway|replicator)$
                      type: string
                    maxItems: 4
                    type: array
                required:
                - attachment
                - cidr
                type: object
              nodeAccess:
                description: Limits each node to the volumes of its pods.
                nullable: true
                properties:
                  exemptNodes:
                    description: 'Names of the nodes that may open any volume, for example to mount volumes without a pod. Default: none.'
                    items:
                      maxLength: 253
                      minLength: 1
                      type: string
                    maxItems: 64
                    type: array
                  mode:
                    description: '`Enforce` refuses a node all other volumes, and `Audit` only reports what would be refused. Default: `Enforce`; a cluster that had volumes under release 0.3 or earlier first audits until an hour has passed without a refusal.'
                    nullable: true
                    pattern: ^(Enforce|Audit)$
                    type: string
                type: object
              objectStore:
                description: 'The S3 bucket for cold data and recovery points. Default: none.'
                nullable: true
                properties:
                  bucket:
                    description: The bucket and a prefix that no other cluster uses, for example `s3://backups/holdfast`.
                    maxLength: 512
                    pattern: ^s3://[A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?$
                    type: string
                  cacheSize:
                    description: 'Space on each storage node for data that was read from the bucket. Default: 1Gi.'
                    maxLength: 64
                    nullable: true
                    x-kubernetes-int-or-string: true
                  endpoint:
                    description: 'URL of the S3 server. Default: AWS.'
                    maxLength: 512
                    nullable: true
                    pattern: ^https?://[A-Za-z0-9._:\[\]-]+/?$
                    type: string
                  keepDeletedDays:
                    description: 'The days for which deleted and overwritten data stays in the bucket, from 1 to 3650. Default: 1.'
                    format: int64
                    maximum: 3650.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  privateCA:
                    description: 'Trust the certificates in the Secret''s key `ca.crt` instead of the public ones. Default: false.'
                    nullable: true
                    type: boolean
                  proxy:
                    description: 'URL of an HTTP proxy for the S3 and STS servers, or `env` for the pods'' `HTTPS_PROXY` and `NO_PROXY`. Default: none.'
                    maxLength: 512
                    nullable: true
                    pattern: ^(env|https?://[A-Za-z0-9._:\[\]-]+/?)$
                    type: string
                  proxyCredentials:
                    description: 'Log in to `proxy` with the `USER:PASSWORD` in the Secret''s key `proxyCredentials`. Default: false.'
                    nullable: true
                    type: boolean
                  region:
                    description: 'Region of the bucket. Default: `us-east-1`.'
                    maxLength: 64
                    nullable: true
                    pattern: ^[A-Za-z0-9_-]+$
                    type: string
                  roleARN:
                    description: 'The role that `webIdentity` assumes. Default: the one that the platform gives to the pods.'
                    maxLength: 2048
                    nullable: true
                    pattern: ^arn:[!-~]+$
                    type: string
                  rpoSeconds:
                    description: 'The most seconds of changes that a rebuild may lose, from 2 to 3600. Default: 60.'
                    format: int64
                    maximum: 3600.0
                    minimum: 2.0
                    nullable: true
                    type: integer
                  secretName:
                    description: 'Secret in the Cluster''s namespace with the keys `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and `recoveryKey`, and optionally `AWS_SESSION_TOKEN` and `ca.crt`. Keep a copy of `recoveryKey` outside the cluster: a rebuild needs it. With `webIdentity`, it needs no access key.'
                    maxLength: 253
                    minLength: 1
                    type: string
                  serviceAccountAnnotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the ServiceAccounts of the metadata replicas and the agents, for example `eks.amazonaws.com/role-arn`.
                    type: object
                  stsEndpoint:
                    description: 'URL of the STS server for `webIdentity`. Default: `endpoint`, or AWS STS in `region`.'
                    maxLength: 512
                    nullable: true
                    pattern: ^https?://[A-Za-z0-9._:\[\]-]+/?$
                    type: string
                  tokenAudience:
                    description: 'The audience of the token of `webIdentity`. Default: `sts.amazonaws.com` with `roleARN`, and otherwise the platform''s token.'
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                  virtualHosted:
                    description: 'Put the bucket''s name into the host name of `endpoint` instead of the path. Default: false.'
                    nullable: true
                    type: boolean
                  webIdentity:
                    description: 'Use temporary credentials for the pods'' ServiceAccount instead of access keys. Default: false.'
                    nullable: true
                    type: boolean
                required:
                - bucket
                - secretName
                type: object
              rdma:
                description: 'The RDMA devices to request for the pods. Default: none.'
                nullable: true
                properties:
                  components:
                    description: 'The pods that get the device: `metadata`, `agent` or `client`. Default: all three.'
                    items:
                      pattern: ^(metadata|agent|client)$
                      type: string
                    maxItems: 3
                    type: array
                  network:
                    description: 'The NetworkAttachmentDefinition, as `NAME` or `NAMESPACE/NAME`, that gives each pod an IP address on the device. Default: none, which works only if the primary network of the pods is on the device.'
                    maxLength: 317
                    nullable: true
                    pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?/)?[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  resource:
                    description: The resource of an RDMA device plugin, for example `rdma/hca_shared_devices_a`. Each pod requests one and gets the capability `IPC_LOCK`. A pod stays pending on a node that lacks the resource.
                    maxLength: 317
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?/[A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?$
                    type: string
                required:
                - resource
                type: object
              redundancy:
                description: 'Number of data copies, each on a different node, for volumes that set none: `replica:1` to `replica:8`. Default: one copy per storage node, up to 3. When the number rises, existing volumes follow it up to 3; they never lose a copy.'
                nullable: true
                pattern: (?i)^ *replicas? *[:=-]? *[1-8] *$
                type: string
              replicator:
                description: Settings of the replicator, which exchanges snapshots with other sites, and takes and restores volume backups.
                nullable: true
                properties:
                  enabled:
                    description: Set to true to replicate with other sites. Otherwise the replicator runs only for `backupTargets`, and has no Service.
                    type: boolean
                  keySecret:
                    description: Name of the Secret with the keys of the encrypted volumes that are replicated, backed up or restored, in this namespace.
                    nullable: true
                    type: string
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes on which the replicator can run. Default: all nodes.'
                    type: object
                  resources:
                    description: 'Resource requests and limits. Default: requests of 100m CPU and 256Mi of memory.'
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Maximum resources that the container can use.
                        type: object
                      requests:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Resources reserved for the container, for example `cpu` and `memory`.
                        type: object
                    type: object
                  roleARN:
                    description: 'The role for the backup targets with `webIdentity`. Default: the one that the platform gives to the pod.'
                    maxLength: 2048
                    nullable: true
                    pattern: ^arn:[!-~]+$
                    type: string
                  service:
                    description: 'Settings of the Service through which other sites connect. Default: type `ClusterIP`.'
                    nullable: true
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations of the Service, for example to choose the load balancer's address.
                        type: object
                      type:
                        default: ClusterIP
                        description: Type of the Service. Machines outside Kubernetes need `LoadBalancer` or `NodePort`.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                  tokenAudience:
                    description: 'The audience of the token for those targets. Default: `sts.amazonaws.com` with `roleARN`, and otherwise the platform''s token.'
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                  tolerations:
                    description: 'Tolerations of the replicator''s pod. Default: none.'
                    items:
                      description: A toleration, in the same format as in a pod spec.
                      properties:
                        effect:
                          description: 'Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Default: all effects.'
                          nullable: true
                          type: string
                        key:
                          description: Taint key to match. An empty key with operator `Exists` matches all taints.
                          nullable: true
                          type: string
                        operator:
                          description: '`Exists` or `Equal`. Default: `Equal`.'
                          nullable: true
                          type: string
                        tolerationSeconds:
                          description: 'Seconds for which the pod stays on a node with a matching `NoExecute` taint. Default: no limit.'
                          format: int64
                          nullable: true
                          type: integer
                        value:
                          description: Taint value to match when the operator is `Equal`.
                          nullable: true
                          type: string
                      type: object
                    maxItems: 32
                    type: array
                type: object
              rollbackWindow:
                description: 'How long the feature level stays after an upgrade, so that it can be rolled back: for example `0s`, `30min`, `12h` or `2d`. Default: `1h`.'
                nullable: true
                pattern: ^[0-9]{1,4}(s|min|h|d)$|^[0-9]{1,4}(h[0-9]{1,2}m|(h[0-9]{1,2})?m[0-9]{1,2}s)$
                type: string
              scrub:
                description: Settings of the scrub, which reads all data regularly to find and repair bad copies.
                nullable: true
                properties:
                  intensity:
                    description: 'How fast the scrub reads: `low`, `normal` or `high`.'
                    nullable: true
                    pattern: (?i)^ *(low|normal|high) *$
                    type: string
                  paused:
                    description: Set to true to pause the scrub, and to false to resume it.
                    nullable: true
                    type: boolean
                  periodDays:
                    description: Number of days in which the scrub reads all data once.
                    format: int64
                    maximum: 365.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  window:
                    description: Time of day at which the scrub may run, in UTC, for example `22:00-06:00`; or `always`.
                    nullable: true
                    pattern: (?i)^ *(always|[0-2]?[0-9]:[0-5][0-9] *- *[0-2]?[0-9]:[0-5][0-9]) *$
                    type: string
                type: object
              storage:
                description: Settings of the storage nodes and their agents.
                nullable: true
                properties:
                  deviceSets:
                    description: Block devices by node, pattern and size, beside those of `devices`. A device belongs to the first set that accepts it.
                    items:
                      description: Block devices on some nodes. A device is used if it is blank or a disk of this cluster, and skipped otherwise.
                      properties:
                        class:
                          description: 'The class of the devices: `nvme`, `ssd` or `hdd`. Default: the class that the kernel reports.'
                          nullable: true
                          pattern: ^(nvme|ssd|hdd)$
                          type: string
                        maxSize:
                          description: 'Skip new devices that are larger than this. Default: no limit.'
                          maxLength: 64
                          nullable: true
                          x-kubernetes-int-or-string: true
                        minSize:
                          description: 'Skip new devices that are smaller than this, for example `500Gi`. Default: 256Mi.'
                          maxLength: 64
                          nullable: true
                          x-kubernetes-int-or-string: true
                        nodeSelector:
                          additionalProperties:
                            type: string
                          description: 'Labels of the storage nodes to which the set applies. Default: all storage nodes.'
                          type: object
                        paths:
                          description: Paths of devices, or patterns below `/dev/disk` such as `/dev/disk/by-id/nvme-Samsung_*`.
                          items:
                            pattern: ^/dev/.+$
                            type: string
                          maxItems: 64
                          minItems: 1
                          type: array
                      required:
                      - paths
                      type: object
                    maxItems: 32
                    type: array
                  devices:
                    description: Paths of block devices, preferably under `/dev/disk/by-id`. Each node uses the listed devices that it has and that are blank. Devices with other data are skipped and reported in the status.
                    items:
                      pattern: ^/dev/.+$
                      type: string
                    maxItems: 64
                    type: array
                  directory:
                    description: The disk file under `dataDir` on each storage node. It is used when `devices` and `deviceSets` are empty.
                    nullable: true
                    properties:
                      keepFree:
                        description: 'Share of its filesystem that a file without a `size` leaves free. Set it to kubelet''s eviction threshold. Default: `15%`.'
                        nullable: true
                        pattern: ^[0-9]{1,2}%$
                        type: string
                      size:
                        description: 'Size of the file, for example `100Gi`; allocated immediately. Default: grow on demand, up to half of the space that was free when the file was created.'
                        maxLength: 64
                        nullable: true
                        x-kubernetes-int-or-string: true
                    type: object
                  drain:
                    description: 'Disks to move all data off and keep empty: disk IDs, or node names for all disks of a node. A disk stores data again when its entry is removed.'
                    items:
                      type: string
                    type: array
                  memory:
                    description: 'Memory budget of each agent for buffers and caches, from `64Mi` to `1Ti`. It also raises the default memory request. Default: chosen from the threads, the node''s RAM and the memory limit.'
                    maxLength: 64
                    nullable: true
                    x-kubernetes-int-or-string: true
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes that store data. Default: all nodes.'
                    type: object
                  priorityClassName:
                    description: 'Priority class of the agent pods. Default: `system-node-critical`.'
                    nullable: true
                    type: string
                  resources:
                    description: 'Resource requests and limits of each agent. Default: requests of 100m CPU and 128Mi of memory. Without a memory request or limit here, the operator raises the request with the data on the node.'
                    properties:
                      limits:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Maximum resources that the container can use.
                        type: object
                      requests:
                        additionalProperties:
                          maxLength: 64
                          x-kubernetes-int-or-string: true
                        description: Resources reserved for the container, for example `cpu` and `memory`.
                        type: object
                    type: object
                  threads:
                    description: 'Worker threads of each agent, from 2 to 256. Default: the cores that it may use, from 2 to 32.'
                    format: int64
                    maximum: 256.0
                    minimum: 2.0
                    nullable: true
                    type: integer
                  tolerations:
                    description: 'Tolerations of the agent pods. Default: tolerate all taints.'
                    items:
                      description: A toleration, in the same format as in a pod spec.
                      properties:
                        effect:
                          description: 'Taint effect to match: `NoSchedule`, `PreferNoSchedule` or `NoExecute`. Default: all effects.'
                          nullable: true
                          type: string
                        key:
                          description: Taint key to match. An empty key with operator `Exists` matches all taints.
                          nullable: true
                          type: string
                        operator:
                          description: '`Exists` or `Equal`. Default: `Equal`.'
                          nullable: true
                          type: string
                        tolerationSeconds:
                          description: 'Seconds for which the pod stays on a node with a matching `NoExecute` taint. Default: no limit.'
                          format: int64
                          nullable: true
                          type: integer
                        value:
                          description: Taint value to match when the operator is `Equal`.
                          nullable: true
                          type: string
                      type: object
                    maxItems: 32
                    nullable: true
                    type: array
                type: object
              stretch:
                description: 'Two data centers with a witness. The default redundancy is then `replica:4`, and there are five metadata replicas. Default: none.'
                nullable: true
                properties:
                  witnessZone:
                    description: The zone of the witness, the fifth metadata replica. It needs one node, and stores no file data on disks, but it has all metadata, including names and small files.
                    maxLength: 63
                    minLength: 1
                    type: string
                  zones:
                    description: The two data centers. Each needs two nodes, and gets two metadata replicas and two copies of the data. Agents run only here.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 2
                    minItems: 2
                    type: array
                required:
                - witnessZone
                - zones
                type: object
            type: object
            x-kubernetes-validations:
            - message: 'clusterID cannot be changed: it identifies the data that is stored on the nodes'
              rule: has(self.clusterID) == has(oldSelf.clusterID) && (!has(self.clusterID) || self.clusterID == oldSelf.clusterID)
            - message: storage.directory.size must be a size greater than 0, for example 100Gi
              rule: '!has(self.storage) || !has(self.storage.directory) || !has(self.storage.directory.size) || (isQuantity(string(self.storage.directory.size)) ? quantity(string(self.storage.directory.size)).isGreaterThan(quantity(''0'')) : string(self.storage.directory.size).matches(''^ *([1-9][0-9]*([.][0-9]+)?|0[.][1-9][0-9]*) *([MGTP]|(?i:[kmgtp](i|i?b)|b)) *$''))'
            - message: metadata.replicas must be 1, 3 or 5
              rule: '!has(self.metadata) || !has(self.metadata.replicas) || self.metadata.replicas in [1, 3, 5]'
            - message: metadata.servers must be a multiple of metadata.replicas, which must then be 3 (the default) or 5
              rule: '!has(self.metadata) || !has(self.metadata.servers) || (has(self.metadata.replicas) ? self.metadata.replicas > 1 && self.metadata.servers % self.metadata.replicas == 0 : self.metadata.servers % 3 == 0)'
            - message: metadata.servers cannot be combined with stretch
              rule: '!has(self.metadata) || !has(self.metadata.servers) || !has(self.stretch)'
            - message: each of backupTargets needs a name of its own
              rule: '!has(self.backupTargets) || self.backupTargets.all(a, self.backupTargets.exists_one(b, b.name == a.name))'
          status:
            default:
              observedGeneration: 0
            description: The observed state of a cluster.
            nullable: true
            properties:
              capacity:
                description: Raw capacity of all disks, before replication.
                nullable: true
                type: string
              clusterID:
                description: Unique ID of the cluster, which is also recorded with its data on the nodes.
                nullable: true
                type: string
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while the cluster serves all data, including in the `Degraded` and `Updating` phases. `DrainWaiting` is true while a drain has to wait. `RollbackPossible` is true from the start of an upgrade until its feature level is raised. `SpotNodesAvoided` and `MetadataSurvivesZoneLoss` are false while data or metadata is placed at risk. `MemoryRequestsFit` is false while a node lacks the room to raise a memory request. `Reconciling` exists while pods are being created or replaced, and `Stalled` while the spec needs your action.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time when the status last changed.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation of the status.
                      type: string
                    reason:
                      description: Cause of the status, as a CamelCase identifier.
                      type: string
                    status:
                      description: Whether the condition holds.
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                      type: string
                    type:
                      description: Type of the condition, for example `Ready`.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              diskDrains:
                description: Disks that the operator drains because of `spec.storage.drain`.
                items:
                  description: A disk that is drained because of `spec.storage.drain`.
                  properties:
                    disk:
                      description: ID of the disk.
                      type: string
                    drained:
                      description: Whether all data has moved off the disk.
                      type: boolean
                    node:
                      description: Node of the disk.
                      type: string
                  required:
                  - disk
                  - drained
                  - node
                  type: object
                type: array
              drains:
                description: Nodes with data or metadata that are cordoned or marked for removal.
                items:
                  description: A node that is cordoned or marked for removal.
                  properties:
                    allowed:
                      description: Whether the drain may finish. If true, the node can be rebooted or removed.
                      type: boolean
                    message:
                      description: What the drain is waiting for, or the warning with which it was allowed.
                      nullable: true
                      type: string
                    node:
                      description: Name of the node.
                      type: string
                    since:
                      description: When the operator first saw the drain, in RFC 3339 format.
                      type: string
                  required:
                  - allowed
                  - node
                  - since
                  type: object
                type: array
              jobs:
                description: Jobs that are moving data.
                items:
                  description: A job that moves data.
                  properties:
                    id:
                      description: Number of the job, as `holdfast job` shows it.
                      format: int64
                      type: integer
                    kind:
                      description: What the job does, for example `drain`, `rebalance` or `redundancy`.
                      type: string
                    message:
                      description: What the job is waiting for.
                      nullable: true
                      type: string
                    progress:
                      description: Progress and estimated time, for example `40% of 10.0 GiB, about 3 min left`.
                      type: string
                    state:
                      description: '`running` or `paused`.'
                      type: string
                    target:
                      description: ID of the disk or name of the volume. Absent for the whole cluster.
                      nullable: true
                      type: string
                  required:
                  - id
                  - kind
                  - progress
                  - state
                  type: object
                type: array
              message:
                description: Human-readable description of the state.
                nullable: true
                type: string
              metadata:
                description: Serving and desired metadata replicas, for example `3/3`.
                nullable: true
                type: string
              metadataNode:
                description: Node of the metadata leader.
                nullable: true
                type: string
              metadataPartitions:
                description: Number of metadata partitions in use.
                format: int64
                nullable: true
                type: integer
              metadataReplicas:
                description: State of each metadata replica.
                items:
                  description: The observed state of a metadata replica.
                  properties:
                    behind:
                      description: Number of log entries by which the replica lags. Absent if the lag is small.
                      format: int64
                      nullable: true
                      type: integer
                    node:
                      description: Node that stores the replica's data. Absent while no node is available.
                      nullable: true
                      type: string
                    pod:
                      description: Name of the replica's pod.
                      type: string
                    set:
                      description: Its set of servers. Absent for set 0, which has partition 0.
                      format: int64
                      nullable: true
                      type: integer
                    state:
                      description: '`leads` (leader), `follows` (voting follower), `learns` (catching up, no vote yet) or `away` (unreachable from the leader).'
                      type: string
                  required:
                  - pod
                  - state
                  type: object
                type: array
              nextAction:
                description: What to do about the state. Absent if no action is needed.
                nullable: true
                type: string
              nodeAccess:
                description: 'The `spec.nodeAccess.mode` that is in effect: `Enforce` or `Audit`.'
                nullable: true
                type: string
              nodes:
                description: Working and desired storage nodes, for example `3/3`.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: Summary of the state. `Pending` needs your action, `Creating` is the first start, `Degraded` still serves but has a problem, and `Updating` means that pods are being replaced.
                enum:
                - Pending
                - Creating
                - Ready
                - Degraded
                - Updating
                - Erasing
                - Erased
                type: string
              redundancy:
                description: Redundancy of new volumes that set none.
                nullable: true
                type: string
              unmanagedVolumes:
                description: Names of up to 20 volumes that have no Volume resource. Their data is kept; create a Volume with the same name to adopt it.
                items:
                  type: string
                type: array
              used:
                description: Raw space in use on the disks that are not away, including all copies.
                nullable: true
                type: string
              version:
                description: Holdfast version of the metadata service.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Cluster
        type: object
        x-kubernetes-validations:
        - message: the name of a Cluster must be at most 40 characters long
          rule: self.metadata.name.size() <= 40
    served: true
    storage: true
    subresources:
      status: {}
