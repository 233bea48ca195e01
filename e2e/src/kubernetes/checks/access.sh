# The steps of the check `access`, and the functions that `access-outage` shares.

CLUSTER=clusters.holdfast.io/holdfast

on_node() { nsenter --target "$(< "/srv/$1/pid")" --mount --pid -- "${@:2}"; }
status_says() { prints "$1" kubectl holdfast status; }
has_no_refusal() { status_says 'node access: enforced' && ! status_says 'ago: node'; }
pv_field() { kubectl get pv "$(apps get pvc "$1" --output 'jsonpath={.spec.volumeName}')" --output "jsonpath={$2}"; }

# plain_claim NAME CLASS ACCESS_MODE
plain_claim() {
    apps apply --filename - <<EOF
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1},
 spec: {storageClassName: $2, accessModes: [$3], resources: {requests: {storage: 1Gi}}}}
EOF
}

# user POD CLAIM NODE [READ_ONLY]: starts a pod with the claim at /data.
user() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: $3}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2, readOnly: ${4:-false}}}]
EOF
}
ready() { apps wait --for=condition=Ready --timeout=3m "${@/#/pod/}"; }

# ask_engine NODE: has the node's client ask for the volume of the claim `data`, as the CSI driver does before it mounts.
ask_engine() {
    local handle
    handle=$(pv_field data .spec.csi.volumeHandle)
    on_node "$1" /usr/bin/python3 -c '
import socket, sys
engine = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
engine.connect("/run/holdfast/client.sock")
engine.send(b"{\"order\": \"volume\", \"volume\": %d}" % int(sys.argv[1]))
print(engine.recv(65536).decode())' "${handle##*.}"
}

refuse_without_pod() {
    await has "$CLUSTER" .status.nodeAccess Enforce
    plain_claim data holdfast ReadWriteMany
    user owner data node1
    ready owner
    in_pod owner 'echo secret > /data/file'
    prints '"bytes"' ask_engine node1
    prints 'may not open volume' ask_engine node2
    await status_says 'node2 asked for volume'
    prints 'node2 asked for volume' kubectl holdfast doctor --check node-access
    prints 'may not open volume' system logs --selector app.kubernetes.io/component=metadata --tail=500
}

stay_read_only() {
    local staged
    user reader data node2 true
    ready reader
    in_pod reader 'grep secret /data/file'
    await has_no_refusal
    # The node's own mount is not read-only, so only the metadata service stops root there.
    staged=$(pv_field data .spec.csi.volumeHandle | sha256sum)
    staged=/var/lib/kubelet/plugins/kubernetes.io/csi/csi.holdfast.io/${staged%% *}/globalmount
    start root nsenter --target "$(< /srv/node2/pid)" --mount --pid -- sh -c "mkdir $staged/late && sync $staged"
    await status_says 'which it may only read'
    # Such a mount waits, and loses nothing if a pod that writes arrives.
    test -e "/proc/$(< root.pid)/exe"
    user writer data node2
    ready writer
    await in_pod owner 'test -d /data/late'
    await has_no_refusal
}

audit() {
    manual 'Turn enforcement off'
    await has "$CLUSTER" .status.nodeAccess Audit
    prints '"bytes"' ask_engine node3
    await status_says 'would refuse*node3 asked for volume'
    user third data node3
    ready third
    manual 'Turn enforcement on' 2
    await has "$CLUSTER" .status.nodeAccess Enforce
    await has_no_refusal
    in_pod third 'grep secret /data/file'
}
