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
