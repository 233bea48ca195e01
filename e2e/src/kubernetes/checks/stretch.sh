# The steps of the check `stretch`. Nodes 1 and 2 are in the zone east, 3 and 4 in west, and node 5 is the witness.

survives() { prints 'survives the loss of any one zone' kubectl holdfast node stretch; }
is_ready() { has clusters.holdfast.io/holdfast .status.phase Ready; }
app() { apps get pods --field-selector status.phase=Running --output 'jsonpath={.items[0].metadata.name}'; }

turn_on() {
    kubectl label node node1 node2 topology.kubernetes.io/zone=east
    kubectl label node node3 node4 topology.kubernetes.io/zone=west
    kubectl label node node5 topology.kubernetes.io/zone=north
    kubectl holdfast disk drain "$(kubectl holdfast disk list | awk '/ node5 / {print $1}')" --wait
    helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values \
        --set-json 'cluster.stretch={"zones": ["east", "west"], "witnessZone": "north"}'
    await survives
    await is_ready
}

start_app() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  strategy: {type: Recreate}
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        nodeAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - {weight: 100, preference: {matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [east]}]}}
            - {weight: 50, preference: {matchExpressions: [{key: topology.kubernetes.io/zone, operator: In, values: [west]}]}}
      containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
    apps rollout status deployment/app --timeout=4m
    [[ $(apps get pod "$(app)" --output 'jsonpath={.spec.nodeName}') == node[12] ]]
    fill "$(app)" 8
}

drain() {
    manual 'Shut down a data center'
    apps rollout status deployment/app --timeout=4m
}

work_without_east() {
    await prints 'down for maintenance' kubectl holdfast doctor
    is_intact "$(app)"
    fill "$(app)" 8
}

undrain() {
    kubectl uncordon node1 node2
    await survives
    await is_ready
    await prints 'found no problem' kubectl holdfast doctor
    is_intact "$(app)"
}
