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
