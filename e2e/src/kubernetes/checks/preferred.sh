# The steps of `cargo xtask e2e run preferred`. With one copy, the data cannot be on the new node by chance.

run_on() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  nodeSelector: {kubernetes.io/hostname: $1}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
    apps wait pod/app --for=condition=Ready --timeout=4m
}

write_on() {
    apps apply --filename - <<EOF
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: $NAMESPACE}, provisioner: csi.holdfast.io,
 parameters: {redundancy: "replica:1", locality: preferred}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
 spec: {storageClassName: $NAMESPACE, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
EOF
    run_on "$1"
    fill app 256
    await lies_on data "$1" 256
}

move_to() {
    apps delete pod app > /dev/null
    run_on "$1" > /dev/null
    local began=$SECONDS
    until lies_on data "$1" 256; do
        ((SECONDS - began <= 420)) || { kubectl holdfast policy get "$NAMESPACE/data" >&2; return 1; }
        sleep 5
    done
    echo "all data was on $1 after $((SECONDS - began)) s"
}

rebalance_on() {
    kubectl holdfast disk rebalance --wait
    lies_on data "$1" 256
    is_intact app
    kubectl delete storageclass "$NAMESPACE"
}
