# The steps of the check `backups`. The claim solo gets a plan from its class; data and wal are in the BackupPlan db.

CLAIMS=(solo data wal)
OLD=$NAMESPACE NEW=$NAMESPACE-restored

upgrade() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values "$@"; }
storage_pods() {
    system get pods --selector 'app.kubernetes.io/component in (metadata,agent,client)' --output 'jsonpath={.items[*].metadata.uid}'
}
pv_of() { apps get pvc "$1" --output 'jsonpath={.spec.volumeName}'; }
sums() { in_pod "$1" 'cd /data; md5sum name dir/large; readlink link; stat -c "%a %u" name'; }
is_gone() { [ -z "$(system get --ignore-not-found "$1" --output name)" ]; }

# Deletes the namespace, and waits until its volumes are gone too.
delete_namespace() {
    local volumes
    volumes=$(apps get pvc --output 'jsonpath={.items[*].spec.volumeName}')
    kubectl delete namespace "$NAMESPACE" --timeout=4m
    for volume in $volumes; do
        await is_gone "pv/$volume"
        await is_gone "hfb/$volume"
    done
}

# add_target BUCKET ENDPOINT ACCESS_KEY SECRET_KEY
add_target() {
    claim data ReadWriteOnce
    claim wal ReadWriteOnce
    storage_pods > storage-pods
    system create secret generic e2e-vault --from-literal "AWS_ACCESS_KEY_ID=$3" --from-literal "AWS_SECRET_ACCESS_KEY=$4" \
        --from-literal "backupKey=$(printf %064d 7)"
    echo "\"name\": \"vault\", \"bucket\": \"$1\", \"endpoint\": \"$2\", \"secretName\": \"e2e-vault\", \"bandwidth\": \"50Mi\"" > vault-fields
    upgrade --set cluster.replicator.keySecret=e2e-keys --set-json "cluster.backupTargets=[{$(< vault-fields)}]"
    await has statefulset/holdfast-replicator .status.readyReplicas 1
    is_gone service/holdfast-replicator
    await prints '50* MiB/s' kubectl holdfast backup target show vault
}

backed_up_class() {
    kubectl apply --filename - <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: e2e-backed-up}
provisioner: csi.holdfast.io
parameters:
  backupTarget: vault
  backupSchedule: "1d:3"
  backupAt: "02:30"
  backupTimeZone: Europe/Berlin
  backupKeepAfterDeletion: 30d
  encryption: aes-256-gcm
  csi.storage.k8s.io/node-stage-secret-name: e2e-keys
  csi.storage.k8s.io/node-stage-secret-namespace: holdfast-system
  csi.storage.k8s.io/node-publish-secret-name: e2e-keys
  csi.storage.k8s.io/node-publish-secret-namespace: holdfast-system
EOF
}

plan() {
    backed_up_class
    kubectl apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: solo, namespace: $NAMESPACE, labels: {app: shop}}
spec: {storageClassName: e2e-backed-up, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: holdfast.io/v1alpha1
kind: BackupPlan
metadata: {name: db, namespace: holdfast-system}
spec: {target: vault, volumes: [{namespace: $NAMESPACE, claim: data}, {namespace: $NAMESPACE, claim: wal}]}
EOF
    for name in "${CLAIMS[@]}"; do pod "$name"; done
    await has_reason hfb/db ClaimNotAllowed
    apps label pvc data wal backup.holdfast.io/db=allow
    await has_reason hfb/db Working
    await has_reason "hfb/$(pv_of solo)" Working
    prints '1d:3 at 02:30 Europe/Berlin' kubectl holdfast backup plan show "$(pv_of solo)"
    has "hfb/$(pv_of solo)" .spec.keepAfterDeletion 30d
}

back_up() {
    for name in "${CLAIMS[@]}"; do
        in_pod "$name" "cd /data; echo $name > name; chown 7 name; chmod 640 name; ln -s name link; mkdir dir
            head -c 9000000 /dev/urandom > dir/large; sync name dir/large dir ."
        sums "$name" > "$name.sums"
    done
    for name in db "$(pv_of solo)"; do
        kubectl holdfast backup now "$name"
        system wait "hfb/$name" --for=condition=BackedUp --timeout=1m
    done
}

lose_namespace() {
    system delete hfb/db
    delete_namespace
}

restore() {
    local NAMESPACE=$NEW volume
    kubectl create namespace "$NEW"
    # The second command continues the first, and the third changes nothing.
    kubectl holdfast backup restore db@latest --to-namespace "$NEW" --no-wait
    kubectl holdfast backup restore db@latest --to-namespace "$NEW"
    kubectl holdfast backup restore db@latest --to-namespace "$NEW"
    refused "already exists" kubectl holdfast backup restore "$OLD/solo@latest" --as "$NEW/data"
    kubectl holdfast backup restore "$OLD/solo@latest" --to-namespace "$NEW"
    for name in "${CLAIMS[@]}"; do
        pod "$name"
        sums "$name" | cmp - "$name.sums"
        volume=$(pv_of "$name")
        await has "volumes.holdfast.io/${volume#holdfast-}" .status.encryption aes-256-gcm
    done
    [ "$(apps get pvc --selector app=shop --output name)" = persistentvolumeclaim/solo ]
    [ -z "$(apps get pvc --selector backup.holdfast.io/db --output name)" ]
    # As Helm 4 upgrades the application.
    apps apply --server-side --field-manager helm --dry-run=server --filename - <<< \
        '{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "solo", "labels": {"app": "next"}}}'
    await has_reason "hfb/$(pv_of solo)" Working
    storage_pods | cmp - storage-pods
}

clean_up() {
    local NAMESPACE=$NEW
    delete_namespace
    upgrade --set-json 'cluster.backupTargets=[]'
    await is_gone statefulset/holdfast-replicator
    system delete secret/e2e-vault storageclass/e2e-backed-up
}
