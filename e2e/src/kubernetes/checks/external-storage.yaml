# What Kubernetes' own storage tests have to know of Holdfast: `cargo xtask e2e run external-storage`, with each of the access modes MODE.
# The fields are those of DriverInfo in https://github.com/kubernetes/kubernetes/blob/master/test/e2e/storage/framework/testdriver.go
StorageClass: {FromExistingClassName: holdfast}
SnapshotClass: {FromExistingClassName: holdfast}
DriverInfo:
  Name: csi.holdfast.io
  # Of the largest test files, 100 MiB, there are two at a time.
  SupportedSizeRange: {Min: 1Gi}
  MaxFileSize: 104857600
  SupportedFsType: {"": {}}
  SupportedMountOption: {noatime: {}, nodev: {}}
  RequiredAccessModes: [MODE]
  StressTestOptions: {NumPods: 4, NumRestarts: 4}
  Capabilities:
    block: true
    capReadOnlyMany: true
    controllerExpansion: true
    exec: true
    fsGroup: true
    multiplePVsSameID: true
    multipods: true
    nodeExpansion: BLOCK
    persistence: true
    pvcDataSource: true
    readWriteOncePod: true
    RWX: SHARED
    snapshotDataSource: true
    volumeMountGroup: true
