# The steps of the check `kms`. The claim data moves from a Secret to the KMS; the others are created there.

# Without the last variable, Vault starts a D-Bus daemon.
export VAULT_ADDR=http://$api:8200 DBUS_SESSION_BUS_ADDRESS=/dev/null

upgrade() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values "$@"; }
pv_of() { apps get pvc "$1" --output 'jsonpath={.spec.volumeName}'; }
init_field() { /usr/bin/python3 -c "import json; print(json.load(open('init.json'))$1)"; }
unseal() { vault operator unseal "$(init_field "['unseal_keys_hex'][0]")"; }
has_version() { prints "key $2 of volumes in the KMS" kubectl holdfast policy show "$NAMESPACE/$1"; }
kms_is() { [[ $(system get clusters.holdfast.io --output 'jsonpath={.items[0].status.conditions[?(@.type=="KmsReady")].status}') == "$1" ]]; }

# kms_claim NAME [MORE_SPEC]
kms_claim() {
    apps apply --filename - <<< "{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $1},
        spec: {storageClassName: holdfast-kms, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, ${2:-} }}"
}

connect() {
    cat > vault.json <<EOF
{"storage": {"inmem": {}}, "disable_mlock": true, "listener": {"tcp": {"address": "$api:8200", "tls_disable": true}}}
EOF
    start vault vault server -config=vault.json
    mkdir -p objects/backups
    start minio env MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD=only-for-tests MINIO_BROWSER=off MINIO_UPDATE=off \
        minio server --quiet --address "$api:9000" objects
    await prints Initialized vault status
    vault operator init -key-shares=1 -key-threshold=1 -format=json > init.json
    unseal
    init_field "['root_token']" | tr -d '\n' > .vault-token
    manual 'Prepare Vault or OpenBao'
    system delete --ignore-not-found secret/{e2e-kms,e2e-kms-backups}
    system create secret generic e2e-kms --from-literal "token=$(vault token create -field=token -orphan -policy=holdfast -period=24h)"
    system create secret generic e2e-kms-backups --from-literal AWS_ACCESS_KEY_ID=tester \
        --from-literal AWS_SECRET_ACCESS_KEY=only-for-tests --from-literal "backupKey=$(printf %064d 7)"
    upgrade --set "kms.provider=vault,kms.address=$VAULT_ADDR,kms.allowHTTP=true,kms.secretName=e2e-kms,cluster.replicator.keySecret=" --set-json \
        "cluster.backupTargets=[{\"name\": \"kms\", \"bucket\": \"s3://backups/kms\", \"endpoint\": \"http://$api:9000\", \"secretName\": \"e2e-kms-backups\"}]"
    system rollout status deployment/holdfast-operator --timeout=3m
    # An address that is in use needs no permission.
    upgrade --set kms.allowHTTP=false
    manual 'Create volumes'
}

# A failed write ends the writer, and leaves the file `failed`.
create_and_move() {
    claim data ReadWriteOnce
    kms_claim new
    for name in data new; do
        pod "$name"
        fill "$name" 4
        in_pod "$name" '(while date >> /data/log && sync /data/log; do sleep 0.1; done; touch /tmp/failed) > /dev/null 2>&1 &'
    done
    await kubectl holdfast volume set "$NAMESPACE/data" --kms-key volumes
    await has_version data 1
    has_version new 1
    kms_claim late "dataSource: {kind: PersistentVolumeClaim, name: new}"
    await kms_is True
}

seal() {
    vault operator seal
    start late bash -c '. ./steps.sh; pod late'
    await prints 'Vault is sealed' apps events --for pod/late
}

mounts_go_on() {
    local lines
    for name in data new; do
        lines=$(in_pod "$name" 'wc -l < /data/log')
        await in_pod "$name" "[ \$(wc -l < /data/log) -gt $lines ]"
        in_pod "$name" 'test ! -e /tmp/failed'
        is_intact "$name"
    done
    await kms_is False
    await prints 'Vault is sealed' kubectl holdfast doctor --check keys
    [ "$(apps get pod late --output 'jsonpath={.status.phase}')" = Pending ]
}

unseal_and_rotate() {
    unseal
    manual 'Rotate the KMS key'
    for name in data new late; do await has_version "$name" 2; done
    vault write transit/keys/volumes/config min_decryption_version=2
    apps wait pod/late --for=condition=Ready --timeout=4m
    is_intact late
    for name in data new; do in_pod "$name" 'test ! -e /tmp/failed'; done
}

no_master_key_on_workers() {
    local users
    [ -z "$(kubectl get pv "$(pv_of new)" --output 'jsonpath={.spec.csi.nodeStageSecretRef}')" ]
    users='{{range .items}}{{$pod := .}}{{range .spec.volumes}}{{with .secret}}{{.secretName}} {{$pod.spec.serviceAccountName}}{{"\n"}}{{end}}{{end}}{{end}}'
    [ "$(system get pods --output "go-template=$users" | grep '^e2e-kms ' | sort --unique)" = 'e2e-kms holdfast-operator' ]
    system patch secret e2e-keys --type=json --patch '[{"op": "remove", "path": "/data"}]'
    apps delete pod data
    pod data
    is_intact data
}

# The replicator has no master key.
back_up() {
    apps label pvc new backup.holdfast.io/kms=allow
    system apply --filename - <<< "{apiVersion: holdfast.io/v1alpha1, kind: BackupPlan, metadata: {name: kms},
        spec: {target: kms, volumes: [{namespace: $NAMESPACE, claim: new}]}}"
    await has_reason hfb/kms Working
    kubectl holdfast backup now kms
    kubectl holdfast backup restore "$NAMESPACE/new@latest" --as restored
    pod restored
    is_intact restored
    has_version restored 2
}

clean_up() {
    refused 'cannot be mounted without the KMS key' upgrade --set kms.provider=,kms.address=,kms.secretName=
    system delete hfb/kms
    apps delete pod/{data,new,late,restored} pvc/{data,new,late,restored} --wait=false
    await upgrade --set kms.provider=,kms.address=,kms.secretName= --set-json 'cluster.backupTargets=[]'
    system delete secret/{e2e-kms,e2e-kms-backups,e2e-keys} storageclass/holdfast-kms
    system rollout status deployment/holdfast-operator --timeout=3m
}
