# The pod in which csi-sanity runs: on the node of the CSI controller, with kubelet's directory at its own path, since the
# driver mounts there.
apiVersion: v1
kind: Pod
metadata: {name: sanity}
spec:
  nodeName: "NODE"
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: sanity
      image: IMAGE
      command: [sleep, "3600"]
      securityContext: {privileged: true}
      volumeMounts: [{name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: HostToContainer}]
  volumes: [{name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}]
