# The steps of the check `growth`.

CLUSTER=clusters.holdfast.io/holdfast

join() { kubectl label node "$@" e2e.holdfast.io/storage=yes; }

# used_claim NAME CLASS [FIELD]: creates a claim and its pod.
used_claim() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: $2, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, ${3:-}}
EOF
    pod "$1"
}

# has_copies CLAIM N: whether the claim's Volume shows so many copies, and all its data has them.
has_copies() {
    has "volumes.holdfast.io/$(apps get "pvc/$1" --output 'jsonpath={.spec.volumeName}')" .status.redundancy "replica:$2" &&
        kubectl holdfast policy get "$NAMESPACE/$1" --json | /usr/bin/python3 -c '
import json, sys
sys.exit(json.load(sys.stdin)["stored"]["redundancies"] != ["replica:" + sys.argv[1]])' "$2"
}

on_one_node() {
    helm test holdfast --namespace holdfast-system
    kubectl apply --filename - <<EOF
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: e2e-one-copy}, provisioner: csi.holdfast.io,
 parameters: {redundancy: "replica:1"}}
EOF
    used_claim old holdfast
    used_claim chosen e2e-one-copy
    fill old 4
    fill chosen 4
    await has_copies old 1
}

on_three_nodes() {
    join node2 node3
    await has "$CLUSTER" .status.nodes 3/3
    used_claim new holdfast
    fill new 4
    await has_copies new 3
    await has_copies old 3
    is_intact old
}

clone_local_claim() {
    used_claim local holdfast-local
    fill local 4
    used_claim clone holdfast 'dataSource: {kind: PersistentVolumeClaim, name: local}'
    await has_copies clone 3
    is_intact clone
    is_intact local
    has_copies chosen 1
}
