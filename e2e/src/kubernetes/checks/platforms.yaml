# Nodes on which Holdfast cannot run. They have no kubelet; `platforms.rs` renews their leases to keep them Ready.
apiVersion: v1
kind: Node
metadata:
  name: windows
  labels: {kubernetes.io/os: windows, kubernetes.io/arch: amd64, kubernetes.io/hostname: windows}
# Windows nodes often have no taint. This one has no room, so test pods stay away, but DaemonSets still count it.
status:
  capacity: {cpu: "4", memory: 16Gi, pods: "0"}
  nodeInfo: {operatingSystem: windows, architecture: amd64}
  conditions: [{type: Ready, status: "True", reason: KubeletReady}]
---
apiVersion: v1
kind: Node
metadata:
  name: fargate
  labels:
    kubernetes.io/os: linux
    kubernetes.io/arch: amd64
    kubernetes.io/hostname: fargate
    eks.amazonaws.com/compute-type: fargate
spec:
  taints: [{key: eks.amazonaws.com/compute-type, value: fargate, effect: NoSchedule}]
status:
  capacity: {cpu: "2", memory: 4Gi, pods: "1"}
  nodeInfo: {operatingSystem: linux, architecture: amd64}
  conditions: [{type: Ready, status: "True", reason: KubeletReady}]
