# The steps of the check `neighbor-velero`. Each claim has a pod of the same name.

FILESYSTEMS=(plain shared local encrypted)

# The variables of the manual's commands.
bucket=backups endpoint=http://$api:9000

sums() {
    for name in "${FILESYSTEMS[@]}"; do
        in_pod "$name" 'cd /data; md5sum name dir/*; readlink link; stat -c "%n %a %u %g %Y" name dir/large'
    done
    in_pod block 'dd if=/dev/data bs=1M iflag=direct 2> /dev/null | md5sum'
}
claims() {
    apps get pvc --output 'custom-columns=:.metadata.name,:.spec.storageClassName,:.spec.accessModes,:.spec.volumeMode,:.status.capacity'
}
completed() { kubectl --namespace velero get "$1" --output 'jsonpath={.items[*].status.phase}' | grep --only-matching Completed | wc -l; }
has_no_temporary_volumes() {
    local claims
    claims=$(system get volumes.holdfast.io --output 'jsonpath={.items[*].spec.claim}') && [[ " $claims" != *" velero/"* ]]
}

install() {
    mkdir -p "objects/$bucket"
    start minio env MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD=only-for-tests MINIO_BROWSER=off MINIO_UPDATE=off \
        minio server --quiet --address "$api:9000" objects
    printf '[default]\naws_access_key_id=tester\naws_secret_access_key=only-for-tests\n' > credentials
    manual 'Install Velero'
}

# add NAME CLASS ACCESS_MODE VOLUME_MODE
add() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: $1}
spec: {storageClassName: $2, accessModes: [$3], volumeMode: $4, resources: {requests: {storage: 128Mi}}}
EOF
}

fill_claims() {
    add plain holdfast ReadWriteOnce Filesystem
    add shared holdfast-shared ReadWriteMany Filesystem
    add local holdfast-local ReadWriteOnce Filesystem
    add block holdfast ReadWriteOnce Block
    claim encrypted ReadWriteOnce
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: block}
spec:
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeDevices: [{name: data, devicePath: /dev/data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: block}}]
EOF
    for name in "${FILESYSTEMS[@]}"; do
        pod "$name"
        # Nothing is synced: the snapshot must have every write that has returned.
        in_pod "$name" "cd /data; echo $name > name; chown 7:8 name; chmod 640 name; ln -s name link; mkdir dir
            head -c 5000000 /dev/urandom > dir/large; for n in \$(seq 50); do echo \$n > dir/\$n; done"
    done
    apps wait pod/block --for=condition=Ready --timeout=4m
    in_pod block 'head -c 4194304 /dev/urandom | dd of=/dev/data bs=1M seek=100 conv=fsync'
    sums > sums
    claims > claims
}

back_up() {
    manual 'Back up a namespace'
    [ "$(completed datauploads)" = 5 ]
    await has_no_snapshots
    await has_no_temporary_volumes
}

lose_namespace() { delete_claims kubectl delete namespace "$NAMESPACE" --timeout=4m; }

restore() {
    manual 'Restore it'
    [ "$(completed datadownloads)" = 5 ]
    apps wait pods --all --for=condition=Ready --timeout=4m
    sums | diff sums -
    claims | diff claims -
    # Each volume was created for a claim of Velero's.
    await has_no_temporary_volumes
    result "5 claims were restored with the same contents"
}

clean_up() {
    delete_claims apps delete pods,pvc --all
    velero uninstall --force
}
