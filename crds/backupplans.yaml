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
