# The steps of `cargo xtask e2e run console`. They send the requests of the pages; e2e/browser/kubernetes.mjs checks that
# the pages send these. They need NAMESPACE and IMAGE.

apps() { kubectl --namespace "$NAMESPACE" "$@"; }
system() { kubectl --namespace holdfast-system "$@"; }
claim() { apps get pvc "$1" --output "jsonpath={$2}"; }
volume() { system get volumes.holdfast.io "$1" --output "jsonpath={$2}"; }
is() { [ "$("${@:2}")" = "$1" ]; }
found() { grep -Eq -- "$1" out; }

# Repeats a command until it succeeds.
await() {
    local deadline=$((SECONDS + 120))
    until "$@"; do [ $SECONDS -lt $deadline ] || return; sleep 1; done
}

# api STATUS ROUTE [BODY]: calls the API at $base with $token. The answer goes to the file `out`. The operator's
# certificate names no host, and the port-forward ends on loopback.
api() {
    is "$1" curl --silent --noproxy '*' --insecure --output out --write-out '%{http_code}' \
        --header "Authorization: Bearer $token" ${3:+--data "$3"} "$base/api/v1/$2"
}

new() { echo "\"claim\": \"$NAMESPACE/$1\", \"storage_class\": \"holdfast\", \"access_modes\": [\"${2:-ReadWriteOnce}\"]"; }
change() { echo "{\"type\": \"volume\", \"action\": \"change\", \"name\": \"$1\", \"change\": $2, \"bypass_kubernetes\": false}"; }
id_in_answer() { grep -Eo '"id":[0-9]+' out | cut -d: -f2; }
is_unmounted() { api 200 "claims/$NAMESPACE/$1" && found '"mounts":\[\]'; }

# in_pod CLAIM SCRIPT: runs a script in a new pod that has the claim as its working directory.
in_pod() {
    apps apply --filename - <<EOF
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {restartPolicy: Never,
 containers: [{name: main, image: "$IMAGE", command: [sh, -ec, 'cd /data; $2'], volumeMounts: [{name: data, mountPath: /data}]}],
 volumes: [{name: data, persistentVolumeClaim: {claimName: $1}}]}}
EOF
    apps wait "pod/$1" --for='jsonpath={.status.phase}=Succeeded' --timeout=2m
    apps delete "pod/$1"
}

clean_up() {
    kill ${console:-} ${forwarder:-} || true
    kubectl delete volumeattributesclass "$NAMESPACE" --ignore-not-found --wait=false || true
}
trap clean_up EXIT
trap 'echo "failed in line $LINENO, called from ${BASH_LINENO[*]}; the last answer: $(cat out)" >&2' ERR

echo "== kubectl holdfast console"
# Without kubectl in between, so that the process can be ended.
kubectl-holdfast console > links &
console=$!
await test -s links
link=$(head -n 1 links)
base=${link%%/#*}
token=$(curl --silent --noproxy '*' --data '{}' --header "Authorization: Bearer ${link##*=}" "$base/sign-in" | cut -d'"' -f4)
api 200 storage-classes
found '"name":"holdfast"'
for route in gateways deleted-claims; do api 200 $route; done
api 200 admin '{"type": "ca", "action": "status"}'

api 200 claims "{\"action\": \"create\", $(new db), \"bytes_exact\": \"1073741824\"}"
in_pod db 'echo first > file; mkdir uploads'
db=$(claim db .spec.volumeName)
api 200 admin "{\"type\": \"snapshot\", \"action\": \"create\", \"name\": \"first\", \"volumes\": [\"$db\"]}"
in_pod db 'echo second > file'

api 409 claims "{\"action\": \"expand\", \"claim\": \"$NAMESPACE/db\", \"bytes\": 1048576}"
api 409 admin "{\"type\": \"modify-volume\", \"volume\": \"$db\", \"changes\": {\"size\": \"2GiB\"}}"
api 409 admin "{\"type\": \"modify-volume\", \"volume\": \"$db\", \"changes\": {\"compression\": \"zip\"}}"
found '"code":"invalid"'
api 409 quotas "{\"volume\": \"$db\", \"path\": \"/\", \"bytes\": 2147483648}"
api 200 claims "{\"action\": \"expand\", \"claim\": \"$NAMESPACE/db\", \"bytes\": 2147483648}"
is 2Gi claim db .spec.resources.requests.storage
await is 2147483648 volume "$db" .status.capacityBytes

api 200 admin "{\"type\": \"modify-volume\", \"volume\": \"$db\", \"changes\": {\"compression\": \"lz4\", \"snapshotSchedule\": \"1d:7\"}}"
is lz4 volume "$db" .spec.compression
is 1d:7 volume "$db" .spec.snapshotSchedule
await is_unmounted db
api 200 quotas "{\"volume\": \"$db\", \"path\": \"/uploads\", \"inodes\": 1}"
in_pod db '! touch uploads/one'

echo "== clones, and a rollback"
api 200 claims "{\"action\": \"create\", $(new copy), \"bytes\": 2147483648, \"source\": \"$NAMESPACE/db\"}"
in_pod copy 'grep second file'
api 200 admin "$(change "$NAMESPACE" "{\"type\": \"clone\", \"source\": \"$db\", \"snapshot\": \"first\", \"read_only\": false}")"
id=$(id_in_answer)
api 200 claims "{\"action\": \"bind\", $(new early ReadWriteMany), \"volume_id\": $id}"
in_pod early 'grep first file'
is '["ReadWriteMany"]' volume "$NAMESPACE" .spec.accessModes
api 409 claims "{\"action\": \"bind\", $(new twice), \"volume_id\": $id}"
await is_unmounted db
api 200 admin "{\"type\": \"snapshot\", \"action\": \"rollback\", \"volume\": \"$db\", \"snapshot\": \"first\",
    \"saved_as\": \"before\", \"bypass_kubernetes\": false}"
in_pod db 'grep first file'

echo "== the trash"
copy=$(claim copy .spec.volumeName)
id=$(volume "$copy" .status.volumeID)
apps delete pvc copy
is_in_trash() { api 200 deleted-claims && found "\"volume_id\":$id,\"claim\":\"$NAMESPACE/copy\",\"storage_class\":\"holdfast\""; }
await is_in_trash
await is '' kubectl get pv "$copy" --ignore-not-found --output name
api 200 admin "$(change "$copy" "{\"type\": \"undelete\", \"id\": $id}")"
api 200 claims "{\"action\": \"bind\", $(new copy), \"volume_id\": $id}"
in_pod copy 'grep second file'

if kubectl get --raw /apis/storage.k8s.io/v1/volumeattributesclasses > /dev/null 2>&1; then
    echo "== a VolumeAttributesClass"
    kubectl apply --filename - <<< "{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: $NAMESPACE},
        driverName: csi.holdfast.io, parameters: {compression: zstd}}"
    apps patch pvc db --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NAMESPACE\"}}"
    api 200 "claim-specs/$NAMESPACE%2Fdb"
    found '"attributes":\{"compression":"zstd"\}'
fi

echo "== the operator, as behind an Ingress"
kubectl --namespace holdfast-system port-forward service/holdfast-api :7443 > forwarded &
forwarder=$!
await test -s forwarded
base=https://$(grep -Eom 1 '127\.0\.0\.1:[0-9]+' forwarded)
request="{\"action\": \"create\", $(new published), \"bytes\": 1073741824}"
token=$(system create token holdfast-admin --audience holdfast.io/api)
api 403 claims "$request"
# The error names the command that grants the permission.
$(grep -Eo 'kubectl -n [^`]+ create rolebinding [^`]+' out)
admin=$token token=$(system create token holdfast-viewer --audience holdfast.io/api)
for route in claims claim-plans; do api 403 $route "$request"; done
token=$admin
await api 200 claims "$request"
await is Bound claim published .status.phase
is no kubectl auth can-i create pvc --namespace default --as system:serviceaccount:holdfast-system:holdfast-operator

# The two PersistentVolumes of the console have the policy Retain.
apps delete pvc --all
for name in "$NAMESPACE" "$copy"; do
    kubectl delete pv "holdfast-$name"
    system patch volumes.holdfast.io "$name" --type merge --patch '{"spec": {"erase": true}}'
done
