# The steps of the check `block`, and the functions that the other checks of block claims share. Every pod has its device at /dev/data.

DRIVER_DIR=/var/lib/kubelet/plugins/csi.holdfast.io/block

# disk NAME ACCESS_MODE [SIZE [CLASS [MORE_SPEC]]]: creates a block claim.
disk() {
    apps apply --filename - <<EOF
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1},
 spec: {volumeMode: Block, accessModes: [$2], resources: {requests: {storage: ${3:-1Gi}}}, storageClassName: ${4:-holdfast}, ${5:-}}}
EOF
}

# device_pod POD CLAIM NODE [READ_ONLY]: prints a pod.
device_pod() {
    cat <<EOF
---
apiVersion: v1
kind: Pod
metadata: {name: $1}
spec:
  nodeSelector: {kubernetes.io/hostname: $3}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeDevices: [{name: data, devicePath: /dev/data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: $2, readOnly: ${4:-false}}}]
EOF
}

ready() { apps wait --for=condition=Ready --timeout=4m "${@/#/pod/}"; }
attach() { device_pod "$@" | apps apply --filename - && ready "$1"; }
detach() { apps delete pod --grace-period=1 --timeout=4m "$@"; }
pv_of() { apps get pvc "$1" --output 'jsonpath={.spec.volumeName}'; }
has_event() { [[ $(apps get events --field-selector "involvedObject.name=$1" --output 'jsonpath={.items[*].message}') == *"$2"* ]]; }
has_gib() { [ "$(in_pod "$1" 'blockdev --getsize64 /dev/data')" = $(($2 << 30)) ]; }

# scribble POD [MIB]: writes 4 MiB of random data at that offset, flushes it, and prints its sum.
scribble() {
    in_pod "$1" "head -c 4194304 /dev/urandom > /random; md5sum < /random
        dd if=/random of=/dev/data bs=1M seek=${2:-0} oflag=direct conv=fsync status=none"
}

# holds POD SUM [MIB]: whether the device has that data, read past the page cache.
holds() { [ "$(in_pod "$1" "dd if=/dev/data bs=1M skip=${3:-0} count=4 iflag=direct status=none | md5sum")" = "$2" ]; }

on_node() { nsenter --target "$(< "/srv/$1/pid")" --mount --pid -- "${@:2}"; }

# part_pod COMPONENT NODE: prints the name of Holdfast's pod.
part_pod() {
    system get pods --selector "app.kubernetes.io/component=$1" --field-selector "spec.nodeName=$2" --output 'jsonpath={.items[0].metadata.name}'
}

# pids COMPONENT NODE: prints the processes of the driver or the client, as the node numbers them.
pids() { on_node "$2" pgrep --full "^[^ ]*holdfast $([ "$1" = csi ] && echo 'csi-driver .*--node=' || echo '(up|holder|engine) ')"; }

# replace NODE COMPONENT...: deletes the pods. After a kill, their successors start sooner than kubelet would restart them.
replace() {
    local selector="app.kubernetes.io/component in ($(IFS=,; echo "${*:2}"))" component
    system delete pod --selector "$selector" --field-selector "spec.nodeName=$1"
    for component in "${@:2}"; do await is_running "$component" "$1"; done
}
is_running() { system wait "pod/$(part_pod "$1" "$2")" --for=condition=Ready --timeout=1m; }

# staged NODE: prints how many block volumes the node's driver has a directory for.
staged() { find "/srv/$1$DRIVER_DIR" -mindepth 1 -maxdepth 1 2> /dev/null | wc -l; }

# Prints the loop devices of CSI drivers and kubelets. Once the mount of its file is gone, a device shows only the path within it.
loop_devices() {
    grep --files-with-matches --no-messages --extended-regexp '^/var/lib/kubelet/|^/(disk.img|loop[0-9]+)?( \(deleted\))?$' \
        /sys/block/loop*/loop/backing_file || true
}
[ -e foreign-devices ] || loop_devices > foreign-devices
new_loop_devices() { loop_devices | grep --invert-match --fixed-strings --line-regexp --file foreign-devices || true; }

# Whether no node has a record, a mount or a loop device of a block volume.
is_clean() {
    local dir
    for dir in /srv/node[0-9]; do
        [ "$(staged "${dir#/srv/}")" = 0 ] || return
        ! grep --quiet -e "$DRIVER_DIR" -e /volumeDevices/ "/proc/$(< "$dir/pid")/mountinfo" || return
    done
    [ -z "$(new_loop_devices)" ]
}

nothing_is_left() {
    apps delete statefulsets,pods --all --grace-period=1 --timeout=4m
    await is_clean
}

follow_manual() {
    sed -i "s|image: busybox|image: $IMAGE|" manual/*
    manual "Create a block claim"
    has_gib disk 10
    holds disk "$(head -c 4194304 /dev/zero | md5sum)"
    scribble disk > disk.sum
    manual "Expand a block claim"
    has_gib disk 20
    local end
    end=$(scribble disk 20476)
    manual "Clone a block claim"
    scribble disk > disk.later
    attach disk-copy disk-copy node2
    has_gib disk-copy 30
    holds disk-copy "$(< disk.sum)"
    holds disk-copy "$end" 20476
    holds disk-copy "$(scribble disk-copy 30716)" 30716
    in_pod disk-copy 'blkdiscard /dev/data'
    holds disk-copy "$(head -c 4194304 /dev/zero | md5sum)"
    holds disk "$(< disk.later)"
    mv disk.later disk.sum
    detach disk-copy
}

one_node() {
    local sum
    disk single ReadWriteOncePod
    attach reader disk "$(apps get pod disk --output 'jsonpath={.spec.nodeName}')" true
    holds reader "$(< disk.sum)"
    refused "not permitted" scribble reader
    scribble disk > disk.sum
    holds reader "$(< disk.sum)"

    attach first single node1
    # Neither direct nor flushed: the driver must write it back.
    sum=$(in_pod first 'head -c 4194304 /dev/urandom | tee /dev/data | md5sum')
    device_pod second single node2 | apps apply --filename -
    await has_event second ReadWriteOncePod
    detach first reader
    ready second
    holds second "$sum"
    detach second
}

two_nodes() {
    disk shared ReadWriteMany 1Gi holdfast-shared
    { device_pod left shared node1; device_pod right shared node2; } | apps apply --filename -
    ready left right
    for _ in 1 2 3; do
        holds right "$(scribble left)"
        holds left "$(scribble right)"
    done
    apps patch pvc shared --patch '{"spec": {"resources": {"requests": {"storage": "2Gi"}}}}'
    await has_gib left 2
    await has_gib right 2
    holds right "$(scribble left 2044)" 2044
    detach left right
}

encrypted_and_local() {
    claim files ReadWriteOnce
    disk secret ReadWriteOnce 1Gi e2e-encrypted
    disk local ReadWriteOnce 1Gi holdfast-local
    { device_pod secret secret node1; device_pod local local node3; } | apps apply --filename -
    ready secret local
    scribble secret > secret.sum
    holds secret "$(< secret.sum)"
    has "volumes.holdfast.io/$(pv_of secret)" .status.encryption aes-256-gcm
    holds local "$(scribble local)"
    await lies_on local node3 4
    detach local

    # No clone changes the mode.
    disk from-files ReadWriteOnce 1Gi e2e-encrypted 'dataSource: {kind: PersistentVolumeClaim, name: files}'
    await has_event from-files "volume mode"
    apps delete pvc from-files
}

# A Volume without a claim, and its return from the trash under a spec that names no mode.
by_hand() {
    local sum id
    bind() {
        system apply --filename - <<< "{apiVersion: holdfast.io/v1alpha1, kind: Volume, metadata: {name: $1}, spec: {capacity: 1Gi, $2}}"
        system wait "volumes.holdfast.io/$1" --for=condition=Ready --timeout=1m
        kubectl holdfast operator pv "$1" --claim "$NAMESPACE/$1" | kubectl apply --filename -
        attach "$1" "$1" node1
    }
    erase() {
        detach "$1"
        apps delete "pvc/$1" "pv/holdfast-$1"
        system patch "volumes.holdfast.io/$1" --type merge --patch '{"spec": {"erase": true}}'
        system wait "volumes.holdfast.io/$1" --for=delete --timeout=2m
    }
    bind e2e-block 'block: true'
    sum=$(scribble e2e-block)
    id=$(field volumes.holdfast.io/e2e-block .status.volumeID)
    erase e2e-block
    bind e2e-recovered "volumeID: $id"
    holds e2e-recovered "$sum"
    erase e2e-recovered
}

snapshot() {
    local source='dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: before}' content
    apps apply --filename - <<EOF
{apiVersion: snapshot.storage.k8s.io/v1, kind: VolumeSnapshot, metadata: {name: before},
 spec: {volumeSnapshotClassName: holdfast, source: {persistentVolumeClaimName: disk}}}
EOF
    apps wait volumesnapshot/before --for='jsonpath={.status.readyToUse}=true' --timeout=2m
    scribble disk
    disk restored ReadWriteOnce 20Gi holdfast "$source"
    disk frozen ReadOnlyMany 21Gi holdfast "$source"
    { device_pod restored restored node1; device_pod frozen frozen node2 true; } | apps apply --filename -
    ready restored frozen
    holds restored "$(< disk.sum)"
    holds frozen "$(< disk.sum)"
    has_gib frozen 21

    # With this annotation, Kubernetes leaves the refusal to Holdfast.
    content=$(apps get volumesnapshot before --output 'jsonpath={.status.boundVolumeSnapshotContentName}')
    kubectl annotate volumesnapshotcontent "$content" snapshot.storage.kubernetes.io/allow-volume-mode-change=true
    apps apply --filename - <<EOF
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: wrong-mode},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}, storageClassName: holdfast, $source}}
EOF
    await has_event wrong-mode InvalidArgument
    detach restored frozen
    apps delete pvc/wrong-mode
    apps delete volumesnapshot/before --wait=false
    kubectl wait "volumesnapshotcontent/$content" --for=delete --timeout=6m
    # After a restore that never succeeded, csi-provisioner keeps its finalizer for up to 5 minutes.
    apps patch volumesnapshot before --type merge --patch '{"metadata": {"finalizers": null}}' || true
}

upgrade() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values "$@"; }

# add_target BUCKET ENDPOINT ACCESS_KEY SECRET_KEY
add_target() {
    system create secret generic e2e-vault --from-literal "AWS_ACCESS_KEY_ID=$3" --from-literal "AWS_SECRET_ACCESS_KEY=$4" \
        --from-literal "backupKey=$(printf %064d 7)"
    upgrade --set cluster.replicator.keySecret=e2e-keys \
        --set-json "cluster.backupTargets=[{\"name\": \"vault\", \"bucket\": \"$1\", \"endpoint\": \"$2\", \"secretName\": \"e2e-vault\"}]"
}

back_up() {
    apps label pvc secret backup.holdfast.io/disks=allow
    system apply --filename - <<EOF
{apiVersion: holdfast.io/v1alpha1, kind: BackupPlan, metadata: {name: disks},
 spec: {target: vault, volumes: [{namespace: $NAMESPACE, claim: secret}]}}
EOF
    await has_reason hfb/disks Working
    kubectl holdfast backup now disks
    scribble secret
    kubectl holdfast backup restore disks@latest --as "$NAMESPACE/from-backup"
    attach from-backup from-backup node2
    has_gib from-backup 1
    holds from-backup "$(< secret.sum)"
    system delete hfb/disks
    upgrade --set-json 'cluster.backupTargets=[]'
    system delete secret/e2e-vault
}
