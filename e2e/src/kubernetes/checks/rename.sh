# The steps of the check `rename`. A pod with a strict claim runs on node4, whose machine returns as node5.

start_app() {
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

write() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: holdfast-local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
    start_app node4
    fill app 8
    await lies_on data node4 8
    apps delete pod app
}

# Both nodes are off. The machine that was node5 is thrown away.
move_machine() {
    kubectl delete node node5
    rm -rf /srv/node5/var/lib/holdfast
    mv /srv/node4/var/lib/holdfast /srv/node5/var/lib/holdfast
}

follow_manual() {
    local namespace=$NAMESPACE claim=data node=node5
    kubectl delete node node4
    await lies_on data node5 8
    manual 'Rename a node'
    start_app node5
    is_intact app
    fill app 8
    await lies_on data node5 8
    await has "volumes.holdfast.io/$volume" .status.health Healthy
    # The new PersistentVolume would outlast the namespace.
    apps delete pod/app pvc/data
    kubectl delete pv "holdfast-$volume"
}
