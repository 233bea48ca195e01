# The steps of `cargo xtask e2e run policies`. It needs KUBECTL, HOLDFAST, NAMESPACE and IMAGE.

kubectl() { "$KUBECTL" --namespace "$NAMESPACE" "$@"; }
system() { "$KUBECTL" --namespace holdfast-system "$@"; }
field() { system get volumes.holdfast.io "$volume" --output "jsonpath={.status.$1}"; }
has() { [ "$(field "$1")" = "$2" ]; }
said() { kubectl get events --output 'jsonpath={.items[*].message}' | grep -- "$1" > /dev/null; }

# Repeats a command until it succeeds.
await() {
    for _ in $(seq 150); do
        if "$@"; then return; fi
        sleep 1
    done
    echo "timed out: $*" >&2
    system get volumes.holdfast.io --output yaml >&2
    return 1
}

# Any edit makes the operator refresh the status, which otherwise takes up to 5 minutes.
refreshed() { system annotate --overwrite volumes.holdfast.io "$volume" "refresh=$SECONDS" > /dev/null && "$@"; }

# Whether the 64 MiB of large files take so many MiB on the disks, within 5 %.
takes() { field stored | awk -v mib="$1" '$2 == "MiB" && $1 > mib * 0.95 && $1 < mib * 1.05 { ok = 1 } END { exit !ok }'; }

# Gives the claim a VolumeAttributesClass with this redundancy.
choose() {
    kubectl apply --filename - <<EOF
{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: $NAMESPACE-$1}, driverName: csi.holdfast.io,
 parameters: {redundancy: "$2", compression: lz4}}
EOF
    kubectl patch pvc data --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NAMESPACE-$1\"}}"
}

kubectl apply --filename - <<EOF
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: $NAMESPACE}
provisioner: csi.holdfast.io
parameters:
  redundancy: replica:3
  encryption: aes-256-gcm
  csi.storage.k8s.io/node-stage-secret-name: keys
  csi.storage.k8s.io/node-stage-secret-namespace: $NAMESPACE
  csi.storage.k8s.io/node-publish-secret-name: keys
  csi.storage.k8s.io/node-publish-secret-namespace: $NAMESPACE
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: $NAMESPACE, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: writer}
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: $IMAGE
      command: [sh, -ec, 'while :; do date > /data/now; sync /data/now; cat /data/now > /dev/null; sleep 0.2; done']
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
await said 'secrets "keys" not found'
old=$(printf '%032d' 1) new=$(printf '%032d' 2)
kubectl create secret generic keys --from-literal=1="$old"
kubectl wait pod/writer --for=condition=Ready --timeout=120s
volume=$(kubectl get pvc data --output 'jsonpath={.spec.volumeName}')

kubectl exec writer -- sh -ec 'cd /data; for f in a b; do head -c 33554432 /dev/urandom > $f; sync $f; done; md5sum b > sum'
system apply --filename - <<EOF
{apiVersion: $(system get volumes.holdfast.io "$volume" --output 'jsonpath={.apiVersion}'), kind: Snapshot,
 metadata: {name: $NAMESPACE}, spec: {volumes: [$(field volumeID)]}}
EOF
system wait "snapshots.holdfast.io/$NAMESPACE" --for=condition=Ready --timeout=60s
kubectl exec writer -- rm /data/a
kubectl patch secret keys --patch "{\"stringData\": {\"2\": \"$new\"}}"
await refreshed takes 192

choose coded ec:2+1
await has redundancy ec:2+1
await refreshed takes 96
await has compression lz4
echo "policies: ec:2+1 takes $(field stored)"
choose copies replica:3
await has redundancy replica:3
await refreshed takes 192
echo "policies: replica:3 takes $(field stored)"
history=$("$HOLDFAST" policy history "$NAMESPACE/data")
echo "$history"
[ "$(sed -n 's/.*started: \(\(replica\|ec\):\)/\1/p' <<< "$history")" = $'replica:3 to ec:2+1\nec:2+1 to replica:3' ] ||
    { echo "the history does not show both changes in order" >&2; exit 1; }
usage=$(mktemp -d)
"$HOLDFAST" metadata export "$usage" --volume "$NAMESPACE/data" | grep '1 volume, 4 inodes and 3 names'
grep --quiet "$NAMESPACE" "$usage/volumes.parquet"
rm -r "$usage"
choose wide ec:8+3
await said '11 shards need 11'
has redundancy replica:3
await refreshed has keyVersion 2

kubectl exec writer -- sh -ec 'cd /data; dd if=b iflag=direct bs=1M 2> /dev/null | md5sum | grep "$(cut -c -32 sum)"'
[ "$(kubectl get pod writer --output 'jsonpath={.status.phase}')" = Running ]

system patch "snapshots.holdfast.io/$NAMESPACE" --type merge --patch '{"spec": {"erase": true}}'
kubectl delete pod/writer pvc/data "storageclass/$NAMESPACE"
kubectl delete volumeattributesclass "$NAMESPACE"-{coded,copies,wide} --wait=false
