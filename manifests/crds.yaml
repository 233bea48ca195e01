---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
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
              client:
                description: Settings of the clients. One client serves all mounts on its node.
                nullable: true
                properties:
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes that can mount volumes. Default: all nodes.'
                    type: object
                  priorityClassName:
                    description: 'Priority class of the client pods. Default: `system-node-critical`.'
                    nullable: true
                    type: string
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
              erase:
                description: Set to `status.clusterID` to erase all data of this cluster. This cannot be undone. Deleting the Cluster, the Helm release or the namespace does not erase data.
                nullable: true
                type: string
              image:
                description: 'Container image of the metadata, agent and client pods. Default: the operator''s image.'
                nullable: true
                type: string
              metadata:
                description: Settings of the metadata service.
                nullable: true
                properties:
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: 'Labels of the nodes on which new replicas can be placed. Default: all nodes.'
                    type: object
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
                    description: 'Resource requests and limits of each replica. Default: requests of 100m CPU and 256Mi of memory.'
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
              redundancy:
                description: 'Number of data copies, each on a different node, for volumes that set none: `replica:1` to `replica:8`. Default: one copy per storage node, up to 3, fixed when the first volume is created.'
                nullable: true
                pattern: ^replica:[1-8]$
                type: string
              storage:
                description: Settings of the storage nodes and their agents.
                nullable: true
                properties:
                  devices:
                    description: Paths of block devices, preferably under `/dev/disk/by-id`. Each node uses the listed devices that it has and that are blank. Devices with other data are skipped and reported in the status.
                    items:
                      pattern: ^/dev/.+$
                      type: string
                    maxItems: 64
                    type: array
                  directory:
                    description: The disk file under `/var/lib/holdfast` on each storage node. It is used when `devices` is empty.
                    nullable: true
                    properties:
                      size:
                        description: 'Size of the file, for example `100Gi`; allocated immediately. Default: grow on demand, up to half of the space that was free when the file was created.'
                        maxLength: 64
                        nullable: true
                        x-kubernetes-int-or-string: true
                    type: object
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
                    description: 'Resource requests and limits of each agent. Default: requests of 100m CPU and 128Mi of memory.'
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
            type: object
            x-kubernetes-validations:
            - message: 'clusterID cannot be changed: it identifies the data that is stored on the nodes'
              rule: has(self.clusterID) == has(oldSelf.clusterID) && (!has(self.clusterID) || self.clusterID == oldSelf.clusterID)
            - message: storage.directory.size must be a size greater than 0, for example 100Gi
              rule: '!has(self.storage) || !has(self.storage.directory) || !has(self.storage.directory.size) || isQuantity(string(self.storage.directory.size)) && quantity(string(self.storage.directory.size)).isGreaterThan(quantity(''0''))'
            - message: metadata.replicas must be 1, 3 or 5
              rule: '!has(self.metadata) || !has(self.metadata.replicas) || self.metadata.replicas in [1, 3, 5]'
          status:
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
                description: Conditions for `kubectl wait` and other tools. `Ready` is true while the cluster serves, including in the `Degraded` and `Updating` phases.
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
                description: Raw space in use on all disks, including all copies.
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
    - jsonPath: .spec.claim
      name: Claim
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
        description: An independent filesystem in a Holdfast cluster. Holdfast creates a Volume for each PersistentVolumeClaim. To mount a manually created Volume, generate its PersistentVolume with `holdfast operator pv`.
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
              capacity:
                description: Maximum size of the volume's contents, for example `10Gi`. Can be increased but not decreased.
                maxLength: 64
                x-kubernetes-int-or-string: true
              claim:
                description: The PersistentVolumeClaim for which the volume was provisioned, as `namespace/name`.
                nullable: true
                type: string
              erase:
                description: Set to true to delete the volume's data and then this resource. This cannot be undone. Deleting only the resource keeps the data.
                type: boolean
              redundancy:
                description: 'Number of data copies, each on a different node: `replica:1` to `replica:8`. Immutable. Default: the Cluster''s `status.redundancy`.'
                nullable: true
                pattern: ^replica:[1-8]$
                type: string
              volumeID:
                description: ID of an existing volume to adopt. Immutable.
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
            - message: redundancy cannot be changed; create a new Volume and copy the files to it
              rule: has(self.redundancy) == has(oldSelf.redundancy) && (!has(self.redundancy) || self.redundancy == oldSelf.redundancy)
            - message: 'capacity cannot be decreased: volumes can only be expanded'
              rule: quantity(string(self.capacity)).compareTo(quantity(string(oldSelf.capacity))) >= 0
            - message: capacity must be a size greater than 0, for example 10Gi
              rule: isQuantity(string(self.capacity)) && quantity(string(self.capacity)).isGreaterThan(quantity('0'))
          status:
            description: The observed state of a volume.
            nullable: true
            properties:
              capacityBytes:
                description: Current capacity, in bytes.
                format: int64
                nullable: true
                type: integer
              conditions:
                description: Conditions for `kubectl wait` and other tools. `Ready` is true if the volume can be mounted. `CapacityOK` is false if the disks may fill up before the volume does.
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
              message:
                description: Human-readable description of a problem. Absent if there is none.
                nullable: true
                type: string
              nextAction:
                description: What to do about the problem.
                nullable: true
                type: string
              observedGeneration:
                description: The `metadata.generation` that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: 'Summary of the state: not created yet (`Pending`), mountable (`Ready`), or being erased (`Deleting`).'
                enum:
                - Pending
                - Ready
                - Deleting
                type: string
              redundancy:
                description: Number of data copies, as `replica:N`.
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
