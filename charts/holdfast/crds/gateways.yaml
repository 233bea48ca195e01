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
