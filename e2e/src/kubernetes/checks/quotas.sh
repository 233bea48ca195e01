# The steps of the check `quotas`.

was_told() { prints "$2" apps get events --field-selector "involvedObject.name=$1" --output 'jsonpath={.items[*].message}'; }
create_files() { in_pod data "mkdir -p /data/$1; cd /data/$1; touch \$(seq $2); sync ."; }

new_claim() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
}

reach_inode_quota() {
    new_claim data
    pod data
    apps create quota holdfast --hard=holdfast.io/inodes=500,holdfast.io/snapshot-bytes=1Mi,persistentvolumeclaims=5
    create_files first 600
    await was_told data 'limited to 2000 inodes'
    refused 'No space left' create_files second 1500
    # Existing files can still be written.
    in_pod data 'echo text > /data/first/1; sync /data/first/1'
    new_claim more
    await was_told more 'holdfast.io/inodes'
}

free_inodes() {
    in_pod data 'rm -r /data/first /data/second; sync /data'
    await was_told data 'within its inode quota'
    apps wait pvc/more --for=jsonpath='{.status.phase}'=Bound --timeout=2m
    apps patch quota holdfast --patch '{"spec": {"hard": {"holdfast.io/inodes": "1M"}}}'
    create_files third 2000
}

snapshot() {
    local id
    id=$(field "volumes.holdfast.io/$(apps get pvc data --output 'jsonpath={.spec.volumeName}')" .status.volumeID)
    system apply --filename - <<< "---
{apiVersion: holdfast.io/v1alpha1, kind: Snapshot, metadata: {name: $1}, spec: {volumes: [$id]}}"
}

erase() {
    system patch "snapshots.holdfast.io/$1" --type merge --patch '{"spec": {"erase": true}}'
    await prints NotFound system get "snapshots.holdfast.io/$1"
}

# The operator uses a measurement for some seconds, so an attempt may still succeed.
is_snapshot_refused() {
    local message
    snapshot e2e-refused
    await has_reason snapshots.holdfast.io/e2e-refused '?*'
    message=$(field snapshots.holdfast.io/e2e-refused .status.message)
    erase e2e-refused
    [[ $message == *holdfast.io/snapshot-bytes* ]]
}

reach_snapshot_quota() {
    fill data 4
    snapshot e2e-kept
    await has_reason snapshots.holdfast.io/e2e-kept Taken
    fill data 4
    await is_snapshot_refused
    erase e2e-kept
}
