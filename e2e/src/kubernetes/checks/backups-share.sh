# The steps of the check `backups-share`. PersistentVolumes that are reserved for the namespace stand in for most of its claims.

was_told() { prints "$2" apps get events --field-selector "involvedObject.name=$1" --output 'jsonpath={.items[*].message}'; }

backed_up_claim() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: e2e-backed-up, accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
EOF
}

take_all() {
    backed_up_class
    set +x
    for number in $(seq 2046); do
        echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: e2e-share-$number, labels: {e2e: share}}, spec: {
  accessModes: [ReadWriteOnce], capacity: {storage: 1Mi}, claimRef: {namespace: $NAMESPACE, name: absent-$number},
  csi: {driver: csi.holdfast.io, volumeHandle: absent-$number, volumeAttributes: {backupTarget: vault}}}}"
    done > reserved.yaml
    set -x
    kubectl create --validate=false --filename reserved.yaml > /dev/null
    for name in first second; do
        backed_up_claim "$name"
        apps wait "pvc/$name" --for=jsonpath='{.status.phase}'=Bound --timeout=4m
    done
    backed_up_claim third
    await was_told third 'has 2048 backup plans'
    [ -z "$(pv_of third)" ]
}

back_up_neighbor() {
    local NAMESPACE=$NEW
    kubectl create namespace "$NEW"
    backed_up_claim solo
    pod solo
    fill solo 1
    await has_reason "hfb/$(pv_of solo)" Working
    kubectl holdfast backup now "$(pv_of solo)"
    system wait "hfb/$(pv_of solo)" --for=condition=BackedUp --timeout=1m
}

make_room() {
    apps delete pvc first
    apps wait pvc/third --for=jsonpath='{.status.phase}'=Bound --timeout=2m
    delete_namespace
    kubectl delete --raw '/api/v1/persistentvolumes?labelSelector=e2e%3Dshare' > /dev/null
}
