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
