---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: backupplans.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: BackupPlan
    plural: backupplans
    shortNames:
    - hfb
    singular: backupplan
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.target
      name: Target
      type: string
    - jsonPath: .status.claims
      name: Claims
      type: string
    - jsonPath: .status.state
      name: State
      type: string
    - jsonPath: .status.lastBackupTime
      name: Backup
      type: date
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Scheduled volume backups of a group of claims. Holdfast creates one for each claim whose StorageClass has the parameter `backupTarget`. Deleting the resource deletes no backup.
        properties:
          spec:
            description: The desired state of a backup plan.
            properties:
              at:
                description: 'A time of day such as `02:30`, at which all intervals of the schedule begin; or a cron line such as `30 2 * * 1-5`, at whose times backups are taken, while the schedule says which of them are kept. Default: midnight.'
                maxLength: 256
                minLength: 1
                nullable: true
                type: string
              keepAfterDeletion:
                description: 'Let the scheduled backups expire this long after the volumes of all its claims are deleted, for example `30d`. Default: they stay until you delete them.'
                maxLength: 16
                nullable: true
                pattern: ^[1-9][0-9]*(d|w|mo|y|h|h0m0s)$
                type: string
              paused:
                description: Set to true to stop scheduled backups and their expiry.
                type: boolean
              schedule:
                description: 'Intervals with the number of backups to keep of each, for example `1h:24,1d:14`; or `none` for manual backups only. Default: 14 daily and 8 weekly backups.'
                maxLength: 256
                minLength: 1
                nullable: true
                type: string
              target:
                description: Name of one of the Cluster's `backupTargets`. A change starts a new series with a full upload; the old backups stay.
                maxLength: 56
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
              timeZone:
                description: 'The time zone of `at` and of the schedule''s days, for example `Europe/Berlin`. Default: UTC.'
                maxLength: 64
                minLength: 1
                nullable: true
                type: string
              volumes:
                description: The claims, which are captured at the same instant. Each needs the label `backup.holdfast.io/NAME=allow`, where NAME is this BackupPlan's name.
                items:
                  description: A claim that is backed up.
                  properties:
                    claim:
                      description: Name of the PersistentVolumeClaim.
                      maxLength: 253
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    namespace:
                      description: Namespace of the PersistentVolumeClaim.
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                  required:
                  - claim
                  - namespace
                  type: object
                maxItems: 256
                minItems: 1
                type: array
            required:
            - target
            - volumes
            type: object
          status:
            description: The observed state of a backup plan.
            nullable: true
            properties:
              claims:
                description: The first claim as `namespace/name`, and the number of the others.
                nullable: true
                type: string
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while the spec is in effect and nothing obstructs backups. `BackedUp` is true while the newest complete backup is neither overdue nor at risk.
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
              lastBackup:
                description: ID of the newest complete backup, for `kubectl holdfast backup restore`.
                nullable: true
                type: string
              lastBackupTime:
                description: When the snapshot of that backup was taken, in RFC 3339 format.
                nullable: true
                type: string
              message:
                description: A problem, and what to do about it. Absent if there is none.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              state:
                description: '`idle`, `waiting`, `running`, `paused`, `failing` or `stopped`.'
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: BackupPlan
        type: object
        x-kubernetes-validations:
        - message: the name of a BackupPlan must be at most 63 characters long
          rule: self.metadata.name.size() <= 63
        - message: the name of a BackupPlan must not contain a dot
          rule: '!self.metadata.name.contains(''.'')'
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: backupsources.holdfast.io
spec:
  group: holdfast.io
  names:
    kind: BackupSource
    plural: backupsources
    shortNames:
    - hfbs
    singular: backupsource
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.target
      name: Target
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: The volume backups from which new claims restore themselves. Create it in the namespace of the claims, and name it in their `dataSourceRef`. The events of each claim show its progress.
        properties:
          spec:
            description: Which backup a claim starts with. An edit affects only the claims whose restore has not begun, or has failed.
            properties:
              at:
                description: Use the newest complete backup from this time or earlier, for example `2026-12-24T18:00:00Z`.
                maxLength: 40
                nullable: true
                pattern: ^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]{5,}(Z|[-+][0-9]{2}:[0-9]{2})$
                type: string
              backup:
                description: 'ID of the backup. Default: the claim''s newest complete backup.'
                maxLength: 256
                minLength: 1
                nullable: true
                type: string
              claim:
                description: 'Name of the claim that was backed up. Default: that of the new claim, so that one resource serves many claims.'
                maxLength: 253
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              emptyIfMissing:
                description: 'Set to true to give an empty volume to a claim that has no backup at all, as on its first deployment. The claim still waits if the target cannot be read, or has only backups of it that cannot be used. Default: the claim waits for a backup.'
                type: boolean
              namespace:
                description: 'Namespace of the claim that was backed up. Another one than that of this resource needs an entry in the target''s `restoreGrants`. Default: the namespace of this resource.'
                maxLength: 63
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              partial:
                description: Set to true, with `backup`, to restore what remains of a damaged or partial backup.
                type: boolean
              target:
                description: Name of one of the Cluster's `backupTargets`.
                maxLength: 56
                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                type: string
            required:
            - target
            type: object
            x-kubernetes-validations:
            - message: set either backup or at
              rule: '!has(self.backup) || !has(self.at)'
            - message: 'emptyIfMissing cannot be combined with backup: a backup that is named must exist'
              rule: '!has(self.emptyIfMissing) || !self.emptyIfMissing || !has(self.backup)'
            - message: 'partial needs backup: name the backup whose remains you want'
              rule: '!has(self.partial) || !self.partial || has(self.backup)'
        required:
        - spec
        title: BackupSource
        type: object
    served: true
    storage: true
---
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
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: gateways.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Gateway
    plural: gateways
    shortNames:
    - hfg
    singular: gateway
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.protocol
      name: Protocol
      type: string
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .status.address
      name: Address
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
        description: A server that exports claims over S3, NFS or SMB. Deleting it deletes no data.
        properties:
          spec:
            description: The desired state of a gateway.
            properties:
              exports:
                description: The claims to export. Each needs the label `gateway.holdfast.io/NAME=allow`, where NAME is this Gateway's name.
                items:
                  description: An exported claim.
                  properties:
                    claim:
                      description: Name of the PersistentVolumeClaim. It needs the access mode `ReadWriteMany`, or `ReadOnlyMany` with `readOnly`.
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    keySecret:
                      description: 'For an encrypted volume whose Secret is in another namespace: the name of a copy in this namespace. SMB needs none.'
                      nullable: true
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    name:
                      description: 'Name of the bucket, NFS export or share. Default: the name of the claim.'
                      maxLength: 63
                      nullable: true
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    namespace:
                      description: Namespace of the PersistentVolumeClaim.
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                  required:
                  - claim
                  - namespace
                  type: object
                maxItems: 256
                minItems: 1
                type: array
              networks:
                description: Networks from which clients may connect, in CIDR notation. Required for NFS and SMB. For S3, only the NetworkPolicy and the load balancer enforce them.
                items:
                  maxLength: 49
                  type: string
                maxItems: 1024
                minItems: 1
                type: array
              nfs:
                description: Settings of NFS.
                nullable: true
                properties:
                  allowClusterNetworks:
                    description: Set to true to let `networks` include addresses of this cluster's nodes or pods. Any pod can then act as any user.
                    type: boolean
                  allowUnprivilegedPorts:
                    description: Set to true to accept source ports above 1023. Any user of a client machine can then act as any other.
                    type: boolean
                  anonymousGID:
                    description: 'ID of the anonymous group. Default: 65534.'
                    format: int64
                    maximum: 4294967294.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  anonymousUID:
                    description: 'ID of the anonymous user. Default: 65534.'
                    format: int64
                    maximum: 4294967294.0
                    minimum: 0.0
                    nullable: true
                    type: integer
                  pnfs:
                    description: Set to true to run a pNFS data server on each storage node. Clients must be able to reach the nodes' addresses.
                    type: boolean
                  portmapper:
                    description: 'How the Service offers the portmapper on port 111, which `showmount` and NFS 3 clients use: `TCP`, `TCPAndUDP` or `None`. Default: `TCPAndUDP` for a `ClusterIP`, `TCP` for a new `LoadBalancer`, and `None` for a `NodePort`.'
                    nullable: true
                    pattern: ^(TCP|TCPAndUDP|None)$
                    type: string
                  squash:
                    description: 'Which users are mapped to the anonymous user: `root`, `all` or `none`. Default: `root`.'
                    nullable: true
                    pattern: ^(root|all|none)$
                    type: string
                type: object
              nodeSelector:
                additionalProperties:
                  type: string
                description: 'Labels of the nodes on which the gateway can run. Default: all nodes.'
                type: object
              protocol:
                description: The protocol. `NFS` serves the versions 3 and 4.1. Immutable.
                enum:
                - S3
                - NFS
                - SMB
                type: string
              readOnly:
                description: Set to true to refuse all changes.
                type: boolean
              resources:
                description: 'Resource requests and limits of each pod. Default: requests of 100m CPU and 256Mi of memory.'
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
              s3:
                description: Settings of S3.
                nullable: true
                properties:
                  domain:
                    description: DNS name that you have given the gateway. The generated certificate includes it, and buckets can also be addressed as `BUCKET.DOMAIN`.
                    maxLength: 253
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                  noTLS:
                    description: Set to true to serve plain HTTP, for example behind an Ingress.
                    type: boolean
                  replicas:
                    description: 'Number of pods, which all serve at once. Default: 2.'
                    format: int32
                    maximum: 256.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  tlsSecret:
                    description: 'Name of a Secret with `tls.crt` and `tls.key`. Default: the operator issues and renews a certificate; see `status.caBundle`.'
                    nullable: true
                    pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                    type: string
                type: object
              secret:
                description: Name of the Secret with the entry `keys.json` (S3) or `users.json` (SMB), in this namespace.
                nullable: true
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              service:
                description: 'Settings of the Service. Default: type `ClusterIP`.'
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
              smb:
                description: Settings of SMB.
                nullable: true
                properties:
                  options:
                    additionalProperties:
                      type: string
                    description: 'Options of `smb.conf` for all shares, such as `hide dot files: "no"`. Those that could weaken access control or consistency with pods are refused.'
                    type: object
                type: object
              tolerations:
                description: 'Tolerations of the gateway''s pods. Default: none.'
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
            required:
            - exports
            - protocol
            type: object
            x-kubernetes-validations:
            - message: 'protocol cannot be changed: create another Gateway'
              rule: self.protocol == oldSelf.protocol
            - message: 'NFS and SMB need networks: list the networks of the clients'
              rule: self.protocol == 'S3' || has(self.networks)
            - message: networks must be in CIDR notation, for example 10.0.0.0/24 or 10.0.0.7/32
              rule: '!has(self.networks) || self.networks.all(network, isCIDR(network))'
            - message: S3 and SMB need a secret with their keys or users, and NFS takes none
              rule: has(self.secret) == (self.protocol != 'NFS')
            - message: s3 applies only to the protocol S3
              rule: '!has(self.s3) || self.protocol == ''S3'''
            - message: nfs applies only to the protocol NFS
              rule: '!has(self.nfs) || self.protocol == ''NFS'''
            - message: smb applies only to the protocol SMB
              rule: '!has(self.smb) || self.protocol == ''SMB'''
            - message: set either s3.tlsSecret or s3.noTLS
              rule: '!has(self.s3) || !has(self.s3.tlsSecret) || !has(self.s3.noTLS) || !self.s3.noTLS'
          status:
            description: The observed state of a gateway.
            nullable: true
            properties:
              address:
                description: Host and port for clients.
                nullable: true
                type: string
              caBundle:
                description: Certificate of the CA that has signed the generated S3 certificate, in PEM format.
                nullable: true
                type: string
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while all claims are accepted and a pod with this spec is ready. `Degraded` is true while a pod or data server is not ready, or NFS admits nodes or pods without `nfs.allowClusterNetworks`.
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
              dataServers:
                description: Ready and desired pNFS data servers.
                nullable: true
                type: string
              exports:
                description: State of each export.
                items:
                  description: The observed state of an export.
                  properties:
                    command:
                      description: The command with which a client mounts or lists it.
                      nullable: true
                      type: string
                    name:
                      description: Name of the bucket, NFS export or share.
                      type: string
                    problem:
                      description: Why it is not exported.
                      nullable: true
                      type: string
                  required:
                  - name
                  type: object
                type: array
              message:
                description: A problem, and what to do about it. Absent if there is none.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              pods:
                description: Ready and desired pods, for example `2/2`.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Gateway
        type: object
        x-kubernetes-validations:
        - message: the name of a Gateway must begin with a letter, and have at most 40 letters, digits and hyphens
          rule: self.metadata.name.matches('^[a-z][-a-z0-9]{0,39}$')
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: replications.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Replication
    plural: replications
    shortNames:
    - hfr
    singular: replication
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.site
      name: Site
      type: string
    - jsonPath: .status.role
      name: Role
      type: string
    - jsonPath: .status.epoch
      name: Epoch
      type: integer
    - jsonPath: .status.state
      name: State
      type: string
    - jsonPath: .status.lastSyncTime
      name: Synced
      type: date
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: This site's half of the replication of a group of claims. The other site needs a replication of the same name. Deleting only the resource pauses the replication and keeps its state.
        properties:
          spec:
            description: The desired state of a replication.
            properties:
              forceEpoch:
                description: Set to `status.epoch`, with the role `Primary`, to promote this site although the other one was not demoted.
                format: int64
                nullable: true
                type: integer
              paused:
                description: Set to true to stop all transfers.
                type: boolean
              resyncEpoch:
                description: Set to `status.epoch`, with the role `Secondary`, to end a split brain. This site keeps its state as a snapshot and follows the other site.
                format: int64
                nullable: true
                type: integer
              role:
                description: 'This site''s role: `Primary` or `Secondary` for one way, `Arbiter` or `Member` for both ways. Editing it demotes or promotes the site.'
                enum:
                - Primary
                - Secondary
                - Arbiter
                - Member
                type: string
              rpo:
                description: 'Recovery point objective: how far the other site may fall behind, from `30s` to `7d`. Default: `5m`.'
                maxLength: 32
                nullable: true
                type: string
              site:
                description: Name of the Site. Immutable.
                maxLength: 63
                pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                type: string
              volumes:
                description: This site's claims. Several are paired with the other site's by name, in any order; see `pairName`. Each needs the label `replication.holdfast.io/NAME=allow`, where NAME is this Replication's name. Immutable.
                items:
                  description: A replicated claim.
                  properties:
                    claim:
                      description: Name of the PersistentVolumeClaim. At a new secondary, it must be empty.
                      maxLength: 253
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    namespace:
                      description: Namespace of the PersistentVolumeClaim.
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                      type: string
                    pairName:
                      description: 'With several claims: the name under which the claim is paired, the same at both sites. Default: the claim''s name, or `NAMESPACE/CLAIM` if another listed claim has that name too.'
                      maxLength: 320
                      minLength: 1
                      nullable: true
                      type: string
                  required:
                  - claim
                  - namespace
                  type: object
                maxItems: 256
                minItems: 1
                type: array
            required:
            - role
            - site
            - volumes
            type: object
            x-kubernetes-validations:
            - message: 'site and volumes cannot be changed: create another Replication'
              rule: self.site == oldSelf.site && self.volumes == oldSelf.volumes
            - message: role can only change between Primary and Secondary
              rule: self.role == oldSelf.role || [self.role, oldSelf.role].all(role, role in ['Primary', 'Secondary'])
          status:
            description: The observed state of a replication.
            nullable: true
            properties:
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while the spec is in effect and nothing obstructs transfers. `RPOMet` is true while the recovery point is within the objective, and `SplitBrain` while the sites have diverged.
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
              conflicts:
                description: Number of unresolved conflicts. Absent if there is none.
                format: int64
                nullable: true
                type: integer
              epoch:
                description: A number that each promotion raises.
                format: int64
                nullable: true
                type: integer
              lastSyncTime:
                description: 'The recovery point: when the newest snapshot that both sites have was taken, in RFC 3339 format.'
                nullable: true
                type: string
              message:
                description: A problem, and what to do about it. Absent if there is none.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              observedRole:
                description: The last `spec.role` that has taken effect. The operator uses it to detect edits.
                nullable: true
                type: string
              role:
                description: This site's current role.
                nullable: true
                type: string
              state:
                description: '`idle`, `syncing`, `demoting`, `promoting`, `paused`, `stalled`, `degraded` or `split-brain`.'
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Replication
        type: object
        x-kubernetes-validations:
        - message: the name of a Replication must be at most 63 characters long
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: sites.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Site
    plural: sites
    shortNames:
    - hfsite
    singular: site
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=='Ready')].status
      name: Ready
      type: string
    - jsonPath: .spec.address
      name: Address
      type: string
    - jsonPath: .status.lastContact
      name: Contact
      type: date
    - jsonPath: .status.message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Another Holdfast cluster that is trusted for replication, and for nothing else. `kubectl holdfast site add` creates it from the other site's export.
        properties:
          spec:
            description: The settings of another site.
            properties:
              address:
                description: Host and port of its replicator.
                maxLength: 260
                pattern: ^[^ /]+:[0-9]+$
                type: string
              bandwidthLimit:
                description: 'Bytes per second in each direction, for example `10Mi`. Default: no limit.'
                maxLength: 64
                nullable: true
                x-kubernetes-int-or-string: true
              caBundle:
                description: Its CA certificates, in PEM format.
                maxLength: 65536
                type: string
              clusterID:
                description: ID of the other cluster.
                pattern: ^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$
                type: string
            required:
            - address
            - caBundle
            - clusterID
            type: object
          status:
            description: The observed state of the link to another site.
            nullable: true
            properties:
              clockSkewSeconds:
                description: How far the site's clock is ahead.
                format: int64
                nullable: true
                type: integer
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while the site answers, and `ClockSkew` while the clocks are more than a minute apart.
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
              lastContact:
                description: When the site last answered, in RFC 3339 format.
                nullable: true
                type: string
              message:
                description: A problem, and what to do about it. Absent if there is none.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: Site
        type: object
        x-kubernetes-validations:
        - message: the name of a Site must be at most 63 characters long
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: snapshots.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Snapshot
    plural: snapshots
    shortNames:
    - hfs
    singular: snapshot
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .spec.volumes
      name: Volumes
      type: string
    - jsonPath: .status.creationTime
      name: Taken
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
        description: The content of one or more volumes at one instant. Holdfast creates a Snapshot for each VolumeSnapshot and VolumeGroupSnapshot. Scheduled snapshots have no resource until they are adopted by their handle.
        properties:
          spec:
            description: The desired state of a snapshot.
            properties:
              erase:
                description: Set to true to delete the snapshots and then this resource. This cannot be undone. Deleting only the resource keeps the snapshots.
                type: boolean
              handle:
                description: 'Handle of an existing snapshot to adopt: `s1.CLUSTER.VOLUME.NUMBER`. Immutable.'
                maxLength: 80
                nullable: true
                pattern: ^s1[.][-0-9a-f]{36}[.][0-9]+[.][0-9]+$
                type: string
              volumes:
                description: IDs of the volumes, from their `status.volumeID`. All are captured at the same instant, and their snapshots get the name of this resource. Immutable.
                items:
                  format: int64
                  maximum: 4294967295.0
                  minimum: 1.0
                  type: integer
                maxItems: 256
                minItems: 1
                type: array
            type: object
            x-kubernetes-validations:
            - message: set either volumes, to take a snapshot, or handle, to adopt one
              rule: has(self.volumes) != has(self.handle)
            - message: 'volumes cannot be changed: create another Snapshot'
              rule: has(self.volumes) == has(oldSelf.volumes) && (!has(self.volumes) || self.volumes == oldSelf.volumes)
            - message: 'handle cannot be changed: it identifies the data of this Snapshot'
              rule: has(self.handle) == has(oldSelf.handle) && (!has(self.handle) || self.handle == oldSelf.handle)
          status:
            description: The observed state of a snapshot.
            nullable: true
            properties:
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true if the snapshots can be restored.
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
              creationTime:
                description: When the snapshots were taken, in RFC 3339 format.
                nullable: true
                type: string
              members:
                description: The snapshot of each volume, unless it was deleted.
                items:
                  description: The snapshot of one volume.
                  properties:
                    capacityBytes:
                      description: Capacity that the volume had, in bytes. A clone needs at least as much.
                      format: int64
                      type: integer
                    flushed:
                      description: False if a node did not respond. The snapshot then lacks the writes that this node had not synced.
                      type: boolean
                    handle:
                      description: Value for a Volume's `spec.source` or `spec.rollbackTo`, and for `snapshotHandle` in a VolumeSnapshotContent.
                      type: string
                    number:
                      description: Number of the snapshot in its volume. After a restore it exceeds 2^53, which JavaScript and jq round.
                      format: int64
                      type: integer
                    numberExact:
                      description: The same number as a string, which no reader rounds.
                      nullable: true
                      type: string
                    volumeID:
                      description: ID of the volume.
                      format: int64
                      type: integer
                  required:
                  - capacityBytes
                  - flushed
                  - handle
                  - number
                  - volumeID
                  type: object
                type: array
              message:
                description: Human-readable description of a problem. Absent if there is none.
                nullable: true
                type: string
              name:
                description: Name of the snapshots in `holdfast snapshot list`.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: 'Summary of the state: not taken yet (`Pending`), usable (`Ready`), deleted by other means (`Missing`), or being erased (`Deleting`).'
                enum:
                - Pending
                - Ready
                - Missing
                - Deleting
                type: string
            type: object
        required:
        - spec
        title: Snapshot
        type: object
        x-kubernetes-validations:
        - message: the name of a Snapshot must be at most 63 characters long
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
  name: volumes.holdfast.io
spec:
  group: holdfast.io
  names:
    categories:
    - holdfast
    kind: Volume
    plural: volumes
    shortNames:
    - hfv
    singular: volume
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .spec.capacity
      name: Capacity
      type: string
    - jsonPath: .status.used
      name: Used
      type: string
    - jsonPath: .status.redundancy
      name: Redundancy
      type: string
    - jsonPath: .status.consistency
      name: Consistency
      type: string
    - jsonPath: .spec.claim
      name: Claim
      type: string
    - jsonPath: .status.health
      name: Health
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
        description: An independent filesystem or block device in a Holdfast cluster. Holdfast creates a Volume for each PersistentVolumeClaim. To mount a manually created Volume, generate its PersistentVolume with `holdfast operator pv`.
        properties:
          spec:
            description: The desired state of a volume.
            properties:
              accessModes:
                description: 'Access modes of the PersistentVolume that `holdfast operator pv` prints. `ReadWriteMany` and `ReadOnlyMany` let several nodes mount the volume at once. Default: `ReadWriteOnce`.'
                items:
                  description: A Kubernetes access mode.
                  enum:
                  - ReadWriteOnce
                  - ReadWriteOncePod
                  - ReadOnlyMany
                  - ReadWriteMany
                  type: string
                type: array
              block:
                description: 'Make a block volume: one sparse file, `disk.img`, to be used as a device. It needs a size, and its shared mounts are always `cached`. A claim asks for one with `volumeMode: Block`; this option is not a parameter of a StorageClass. Immutable. Default: `false`.'
                nullable: true
                type: boolean
              capacity:
                description: Maximum size of the volume's contents, for example `10Gi`. Can be increased but not decreased.
                maxLength: 64
                x-kubernetes-int-or-string: true
              claim:
                description: The PersistentVolumeClaim that is bound to the volume, or was last, as `namespace/name`. The operator keeps it current.
                nullable: true
                type: string
              coldDeviceClass:
                description: 'Class of the disks that store cold data: `nvme`, `ssd` or `hdd`, or `none` for that of all data. Data returns when it is hot. New data also goes to this class while the volume''s own class is full. Default: `none`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(none|nvme|ssd|hdd) *$
                type: string
              coldRedundancy:
                description: 'Redundancy of cold data that stays on the disks, such as `ec:4+2`, or `none` for that of all data. Default: `none`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(none|replicas? *[:=-]? *[1-8]|ec *[:=-]? *[0-9]{1,2} *[+] *[1-7]) *$
                type: string
              compression:
                description: 'Compression of new data: `none`, `lz4` or `zstd`. Default: `none`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(none|lz4|zstd) *$
                type: string
              consistency:
                description: 'Consistency mode of the volume''s shared mounts: `strict`, `cached`, `close-to-open` or `uncached`. `holdfast up --consistency` overrides it, and its help describes the modes. Immutable. Default: `strict`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(strict|cached|close-to-open|uncached) *$
                type: string
              dedupe:
                description: 'Deduplicate new data, so that equal data is stored only once. Default: `false`.'
                nullable: true
                type: boolean
              deviceClass:
                description: 'Class of the disks that store the data: `nvme`, `ssd`, `hdd` or `any`. A change moves the existing data while the volume is in use. The default is `any`, unless the Cluster resource sets a class.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(any|nvme|ssd|hdd) *$
                type: string
              encryption:
                description: 'Encryption of file data: `none` or `aes-256-gcm`. Mounts need the key, from `holdfast up --key-file`, from the Secret that the PersistentVolume names, or from a KMS. A clone has the encryption of its source. The contents of files are encrypted. So are symlink targets and the values of extended attributes, with SMB streams and S3 metadata, in volumes that were created at feature level 4. The names of files and attributes, the directory tree, ACLs, owners, modes, times and sizes are not. Immutable. Default: `none`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(none|aes-256-gcm) *$
                type: string
              erase:
                description: Set to true to move the volume to the trash and then delete this resource. After `trashRetention`, the data is gone for good. Deleting only the resource keeps the volume. The operator removes the field while a PersistentVolume uses the volume.
                type: boolean
              kmsKey:
                description: 'The key in the KMS that protects an encrypted volume, or `none` for a Secret or key file. It is the name of a Transit key in Vault, or of an alias in AWS KMS without `alias/`. It needs Kubernetes, because only the operator calls the KMS. A change rewrites no data. Default: `none`.'
                maxLength: 256
                nullable: true
                type: string
              locality:
                description: 'Whether the data stays on the node that mounts the volume: `none`, `preferred` or `strict`. `preferred` keeps one copy there, and follows a pod that moves. `strict` keeps a `replica:1` volume on one node for good, and can be chosen only when the volume is created. Default: `none`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(none|preferred|strict) *$
                type: string
              maxBytesPerSecond:
                description: 'Limit on the bytes that are read and written per second, such as `100Mi`; or `none`. It covers all mounts and gateways of the volume together, and is at least `1M`. Calls wait; they do not fail. Default: `none`.'
                maxLength: 256
                nullable: true
                x-kubernetes-int-or-string: true
              maxIops:
                description: 'Limit on the reads, writes and syncs per second, such as `500`; or `none`. It covers all mounts and gateways of the volume together, and is at least 10. Hits in the page cache are free. Default: `none`.'
                maxLength: 256
                nullable: true
                x-kubernetes-int-or-string: true
              maxMetadataOps:
                description: 'Limit on the operations on names and attributes per second, such as `200`; or `none`. It covers all mounts and gateways of the volume together, and is at least 10. Closing a file is free. Default: `none`.'
                maxLength: 256
                nullable: true
                x-kubernetes-int-or-string: true
              node:
                description: 'The node that holds the data of a volume with locality, or of a narrow volume with one copy. A strict volume needs it at creation, and keeps it. For the others, the cluster chooses it. Default: `none`.'
                maxLength: 256
                nullable: true
                type: string
              readCache:
                description: 'Whether nodes that have a read cache may keep the volume''s data in it. Default: `true`.'
                nullable: true
                type: boolean
              readOnly:
                description: Set to true, with `source`, for a clone that cannot be changed. It skips the trash. Immutable.
                type: boolean
              redundancy:
                description: Number of copies of file data, from `replica:1` to `replica:8`, or an erasure code such as `ec:4+2`. Each copy or shard is on a different node. A change converts the existing data while the volume is in use. By default there is one copy per storage node, up to 3, unless the Cluster resource or `holdfast up` on one machine sets another redundancy.
                nullable: true
                pattern: (?i)^ *replicas? *[:=-]? *[1-8] *$|^ *ec *[:=-]? *[0-9]{1,2} *[+] *[1-7] *$
                type: string
              restoreFrom:
                description: The volume backup whose content the volume starts with. Options that this spec does not set are those in the backup, except for the redundancy. If the claim in `claim` has the `volumeName` `holdfast-NAME`, where NAME is this Volume's name, the operator creates that PersistentVolume when the restore is done, so create the claim first. Immutable.
                nullable: true
                properties:
                  allowUnencrypted:
                    description: Set to true to restore an encrypted volume without encryption.
                    type: boolean
                  backup:
                    description: ID of the backup, as `kubectl holdfast backup list` shows it.
                    maxLength: 256
                    minLength: 1
                    type: string
                  partial:
                    description: Set to true to restore what remains of a damaged or partial backup.
                    type: boolean
                  target:
                    description: Name of one of the Cluster's `backupTargets`.
                    maxLength: 56
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                    type: string
                  volume:
                    description: Name of the volume in the backup. Needed only if the backup has several.
                    maxLength: 256
                    minLength: 1
                    nullable: true
                    type: string
                required:
                - backup
                - target
                type: object
              rollbackTo:
                description: Name or handle of one of the volume's snapshots. Each edit rolls the volume back to it once, if no pod has the volume mounted. The replaced content is kept as a Snapshot. See `status.rollback`.
                maxLength: 80
                minLength: 1
                nullable: true
                type: string
              snapshotLimit:
                description: 'Take no snapshot while the existing ones hold more than this, for example `100Gi`; or `none`. Default: `none`.'
                maxLength: 256
                nullable: true
                type: string
              snapshotSchedule:
                description: 'Take snapshots at these intervals and keep this many of each, for example `1h:24,1d:7`; or `none`. Default: `none`.'
                maxLength: 256
                nullable: true
                type: string
              source:
                description: Handle of a snapshot, `s1.CLUSTER.VOLUME.NUMBER`, or of a volume, `v1.CLUSTER.VOLUME`, whose content the volume starts with. The clone needs at least the capacity of its source. It can name a higher redundancy only if the source is strict. Immutable.
                maxLength: 80
                nullable: true
                pattern: ^(v1[.][-0-9a-f]{36}|s1[.][-0-9a-f]{36}[.][0-9]+)[.][0-9]+$
                type: string
              spread:
                description: '`narrow` keeps the data on few disks, or on one node if it has one copy; `wide` uses all disks. Lost disks damage fewer volumes if these are narrow. By default, new volumes of a cluster are narrow.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(narrow|wide) *$
                type: string
              spreadMetadata:
                description: Set to true to create the volume in any metadata partition, instead of that of its claim's namespace. It then cannot be part of a group snapshot. A clone stays in the partition of its source. A later change moves nothing.
                type: boolean
              tier:
                description: 'Which data goes to the bucket: `local` (none), `tier` (cold data), `mirror` (a copy of all) or `s3-only` (all). By default, a new volume is mirrored if the cluster has a bucket. Existing data follows in the background, as `holdfast heat` shows. With `tier` and `s3-only`, the size `max` is 1PiB. Except in a Volume resource, `tiered` is another spelling of `tier`.'
                maxLength: 32
                nullable: true
                pattern: (?i)^ *(local|tier|mirror|s3-only) *$
                type: string
              trashRetention:
                description: 'Keep the volume in the trash for this long after its deletion, for example `7d`; `0` for not at all, or `default`. In YAML, write `"0"` in quotes. Default: `1d`.'
                maxLength: 256
                nullable: true
                type: string
              volumeID:
                description: ID of an existing volume to adopt. A volume in the trash is recovered under the name of this resource. Immutable.
                format: int64
                maximum: 4294967295.0
                minimum: 1.0
                nullable: true
                type: integer
            required:
            - capacity
            type: object
            x-kubernetes-validations:
            - message: 'volumeID cannot be changed: it identifies the data of this Volume'
              rule: has(self.volumeID) == has(oldSelf.volumeID) && (!has(self.volumeID) || self.volumeID == oldSelf.volumeID)
            - message: 'source cannot be changed: it is chosen when the volume is created'
              rule: has(self.source) == has(oldSelf.source) && (!has(self.source) || self.source == oldSelf.source)
            - message: 'readOnly cannot be changed: clone the volume instead'
              rule: (has(self.readOnly) && self.readOnly) == (has(oldSelf.readOnly) && oldSelf.readOnly)
            - message: 'readOnly needs a source: a new volume would stay empty'
              rule: '!has(self.readOnly) || !self.readOnly || has(self.source)'
            - message: set either source, to create a clone, or volumeID, to adopt a volume
              rule: '!has(self.source) || !has(self.volumeID)'
            - message: 'restoreFrom cannot be changed: it is chosen when the volume is created'
              rule: has(self.restoreFrom) == has(oldSelf.restoreFrom) && (!has(self.restoreFrom) || self.restoreFrom == oldSelf.restoreFrom)
            - message: 'restoreFrom creates a new volume: remove source and volumeID'
              rule: '!has(self.restoreFrom) || !has(self.source) && !has(self.volumeID)'
            - message: 'capacity cannot be decreased: volumes can only be expanded'
              rule: 'quantity(isQuantity(string(self.capacity)) ? string(self.capacity) : string(self.capacity).upperAscii().replace('' '', '''').replace(''KB'', ''k'').replace(''B'', '''').replace(''I'', ''i'')).compareTo(quantity(isQuantity(string(oldSelf.capacity)) ? string(oldSelf.capacity) : string(oldSelf.capacity).upperAscii().replace('' '', '''').replace(''KB'', ''k'').replace(''B'', '''').replace(''I'', ''i''))) >= 0'
            - message: capacity must be a size greater than 0, for example 10Gi
              rule: 'isQuantity(string(self.capacity)) ? quantity(string(self.capacity)).isGreaterThan(quantity(''0'')) : string(self.capacity).matches(''^ *([1-9][0-9]*([.][0-9]+)?|0[.][1-9][0-9]*) *([MGTP]|(?i:[kmgtp](i|i?b)|b)) *$'')'
            - message: 'encryption cannot be changed: copy the files to a new volume instead'
              rule: has(self.encryption) == has(oldSelf.encryption) && (!has(self.encryption) || self.encryption == oldSelf.encryption)
            - message: 'consistency cannot be changed: it is chosen when the volume is created'
              rule: has(self.consistency) == has(oldSelf.consistency) && (!has(self.consistency) || self.consistency == oldSelf.consistency)
            - message: 'block cannot be changed: create a volume of the other mode, and copy the data'
              rule: has(self.block) == has(oldSelf.block) && (!has(self.block) || self.block == oldSelf.block)
          status:
            description: The observed state of a volume.
            nullable: true
            properties:
              block:
                description: The value of `block` that is in effect.
                nullable: true
                type: boolean
              capacityBytes:
                description: Current capacity, in bytes.
                format: int64
                nullable: true
                type: integer
              coldDeviceClass:
                description: The value of `coldDeviceClass` that is in effect.
                nullable: true
                type: string
              coldRedundancy:
                description: The value of `coldRedundancy` that is in effect.
                nullable: true
                type: string
              compression:
                description: The value of `compression` that is in effect.
                nullable: true
                type: string
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true if the volume can be mounted. `CapacityOK` is false if the disks may fill up before the volume does. `RedundancyChanging` is true until an edit of `spec.redundancy` has taken effect. `SettingsApplied` is false while the snapshot and trash settings of the spec have not taken effect. `OptionsApplied` is present, and false, while another option of the spec is refused. `RedundancyGrowing` is present, and false, while the volume cannot get the copies that new nodes allow.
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
              consistency:
                description: Consistency mode that the volume was created with.
                nullable: true
                type: string
              dedupe:
                description: The value of `dedupe` that is in effect.
                nullable: true
                type: boolean
              deviceClass:
                description: The value of `deviceClass` that is in effect.
                nullable: true
                type: string
              encryption:
                description: The value of `encryption` that is in effect.
                nullable: true
                type: string
              health:
                description: 'State of the data: `Healthy`, `Degraded` (some data lacks a copy), `Unavailable` (some data is only on disks that do not answer) or `Lost`. Each change is also an event of the claim. Absent until the cluster has feature level 2.'
                nullable: true
                type: string
              keyVersion:
                description: Version of the master key that protects the volume. Other versions can be removed from the Secret once no volume and no backup needs them.
                format: int64
                nullable: true
                type: integer
              kmsKey:
                description: The value of `kmsKey` that is in effect.
                nullable: true
                type: string
              locality:
                description: The value of `locality` that is in effect.
                nullable: true
                type: string
              maxBytesPerSecond:
                description: The value of `maxBytesPerSecond` that is in effect.
                nullable: true
                type: string
              maxIops:
                description: The value of `maxIops` that is in effect.
                nullable: true
                type: string
              maxMetadataOps:
                description: The value of `maxMetadataOps` that is in effect.
                nullable: true
                type: string
              message:
                description: Human-readable description of a problem. Absent if there is none.
                nullable: true
                type: string
              nextAction:
                description: What to do about the problem.
                nullable: true
                type: string
              node:
                description: The value of `node` that is in effect.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              observedRedundancy:
                description: The `spec.redundancy` that this status describes. The operator uses it to detect edits.
                nullable: true
                type: string
              phase:
                default: Pending
                description: 'Summary of the state: not created yet (`Pending`), mountable (`Ready`), or being erased (`Deleting`).'
                enum:
                - Pending
                - Ready
                - Deleting
                type: string
              readCache:
                description: The value of `readCache` that is in effect.
                nullable: true
                type: boolean
              redundancy:
                description: Redundancy, as `replica:N` or `ec:K+M`. It keeps the old value until a change has finished.
                nullable: true
                type: string
              restoredFrom:
                description: ID of the volume backup from which this volume was restored.
                nullable: true
                type: string
              rollback:
                description: The rollback that `spec.rollbackTo` asked for.
                nullable: true
                properties:
                  message:
                    description: What the rollback waits for, or why it failed.
                    nullable: true
                    type: string
                  phase:
                    description: '`Running`, `Succeeded` or `Failed`. A failed rollback has changed nothing and is not tried again.'
                    enum:
                    - Running
                    - Succeeded
                    - Failed
                    type: string
                  savedAs:
                    description: Name of the Snapshot that keeps the replaced content once the rollback has succeeded.
                    type: string
                  startTime:
                    description: When the operator saw the edit, in RFC 3339 format.
                    type: string
                  to:
                    description: The `spec.rollbackTo` that this status describes.
                    type: string
                required:
                - phase
                - savedAs
                - startTime
                - to
                type: object
              snapshotLimit:
                description: The `spec.snapshotLimit` that has taken effect.
                nullable: true
                type: string
              snapshotSchedule:
                description: The `spec.snapshotSchedule` that has taken effect.
                nullable: true
                type: string
              source:
                description: Handle of the snapshot or volume from which this volume was cloned.
                nullable: true
                type: string
              spread:
                description: The value of `spread` that is in effect.
                nullable: true
                type: string
              stored:
                description: Disk space that all copies and shards of the volume and its snapshots take.
                nullable: true
                type: string
              targetRedundancy:
                description: Redundancy to which the volume is being converted. Absent if no change is pending.
                nullable: true
                type: string
              tier:
                description: The value of `tier` that is in effect.
                nullable: true
                type: string
              trashRetention:
                description: The `spec.trashRetention` that has taken effect.
                nullable: true
                type: string
              used:
                description: Space that the volume's contents use, before replication.
                nullable: true
                type: string
              volumeHandle:
                description: Value for `csi.volumeHandle` in the volume's PersistentVolume.
                nullable: true
                type: string
              volumeID:
                description: Numeric ID of the volume in the cluster.
                format: int64
                nullable: true
                type: integer
              wrappedBy:
                description: Name of the KMS key that is that master key. It follows `kmsKey`.
                nullable: true
                type: string
            type: object
        required:
        - spec
        title: Volume
        type: object
        x-kubernetes-validations:
        - message: the name of a Volume must be at most 63 characters long
          rule: self.metadata.name.size() <= 63
    served: true
    storage: true
    subresources:
      status: {}
