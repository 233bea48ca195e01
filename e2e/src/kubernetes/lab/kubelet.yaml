# node.sh adds the address of the DNS server.
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
# Nodes use the machine's cgroup version, which may be 1.
failCgroupV1: false
authentication: {anonymous: {enabled: false}, webhook: {enabled: true}, x509: {clientCAFile: /srv/ca.crt}}
authorization: {mode: Webhook}
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/kubelet/volumeplugins
failSwapOn: false
# Both need CAP_SYS_RESOURCE if they go beyond what the machine allows.
oomScoreAdj: 0
maxOpenFiles: 20000
# Nodes share a disk with everything else on the machine: evict when it is full, not when it is well used.
evictionHard: {memory.available: 50Mi, nodefs.available: 1%, nodefs.inodesFree: 1%, imagefs.available: 1%}
imageGCHighThresholdPercent: 100
