# The steps of the check `backups-source`. The manifests of the application never change.

# deploy SPEC: applies a BackupSource with these further fields, and the claim solo.
deploy() {
    apps apply --filename - <<EOF
{apiVersion: holdfast.io/v1alpha1, kind: BackupSource, metadata: {name: vault}, spec: {target: vault, $1}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: solo}
spec:
  storageClassName: e2e-backed-up
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
  dataSourceRef: {apiGroup: holdfast.io, kind: BackupSource, name: vault}
EOF
}

was_told() { prints "$1" apps get events --field-selector involvedObject.name=solo; }

first_deployment() {
    backed_up_class
    deploy 'emptyIfMissing: true'
    pod solo
    was_told 'creating an empty volume'
    fill solo 9
    in_pod solo 'cat /data/sum' > sum
    await has_reason "hfb/$(pv_of solo)" Working
    kubectl holdfast backup now "$(pv_of solo)"
}

# The API server drops the field, so the driver is asked for an empty volume.
misname_source() {
    apps create --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: misnamed}
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
  dataSource: {apiGroup: holdfast.io, kind: BackupSource, name: vault}
EOF
    await prints 'has dropped its data source' apps get events --field-selector involvedObject.name=misnamed
    [ -z "$(pv_of misnamed)" ]
    apps delete pvc misnamed
}

deploy_again() {
    delete_namespace
    kubectl create namespace "$NAMESPACE"
    deploy 'emptyIfMissing: true'
    await was_told 'are from another namespace that had the name'
    [ -z "$(pv_of solo)" ]
    upgrade --set-json "cluster.backupTargets=[{$(< vault-fields), \"restoreGrants\": [{\"to\": \"$NAMESPACE\"}]}]"
    pod solo
    is_intact solo
    in_pod solo 'cat /data/sum' | cmp - sum
}

refuse_neighbor() {
    local volume id
    volume=$(pv_of solo)
    id=$(field "volumes.holdfast.io/${volume#holdfast-}" .status.restoredFrom)
    delete_namespace
    local NAMESPACE=$NEW
    kubectl create namespace "$NEW"
    deploy "backup: '$id'"
    await was_told 'gets only its own backups'
    deploy "backup: '$id', namespace: $OLD"
    await was_told "may not restore the backups of namespace $OLD"
    [ -z "$(pv_of solo)" ]
}
