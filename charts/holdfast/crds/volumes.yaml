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
