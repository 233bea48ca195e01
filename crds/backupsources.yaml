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
