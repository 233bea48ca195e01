# The steps of the check `capacity`. Nodes 1 and 2 have room, node 3 is full, and node 4 has no disk.

install_with_small_disks() {
    local cluster=clusters.holdfast.io/holdfast
    system patch "$cluster" --type merge --patch "{\"spec\": {\"erase\": \"$(field "$cluster" .status.clusterID)\"}}"
    await has "$cluster" .status.phase Erased
    helm uninstall holdfast --namespace holdfast-system --wait
    kubectl delete namespace holdfast-system --timeout=4m
    kubectl label node node1 node2 node3 disks=small
    helm install holdfast charts/holdfast --namespace holdfast-system --create-namespace \
        --set cluster.storage.nodeSelector.disks=small --set cluster.storage.directory.size=512Mi
    await has "$cluster" .status.phase Ready
}

# members NAME COUNT SIZE AFFINITY: a StatefulSet with local claims.
members() {
    apps apply --filename - <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: $1}
spec:
  replicas: $2
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: $1}}
  template:
    metadata: {labels: {app: $1}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity: {nodeAffinity: {$4}}
      containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: holdfast-local, accessModes: [ReadWriteOnce], resources: {requests: {storage: $3}}}
EOF
    apps rollout status "statefulset/$1" --timeout=4m
}

on() { echo "{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [$1]}]}"; }

# hosts OPERATOR: the nodes that the published objects name with this operator.
hosts() { field csistoragecapacities ".items[*].nodeTopology.matchExpressions[?(@.operator==\"$1\")].values[*]"; }
is_excluded() { [[ $(hosts NotIn) = *$1* && $(hosts In) != *$1* ]]; }

fill_node() {
    members filler 2 300Mi "requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [$(on node3)]}"
    fill filler-0 280
    fill filler-1 280 || true
    await is_excluded node3
}

# Without capacity tracking, the scheduler would select the two refusing nodes forever.
bind_ten() {
    members db 10 100Mi "preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, preference: $(on 'node3, node4')}]"
    [ "$(apps get pods --selector app=db --output 'jsonpath={range .items[*]}{.spec.nodeName}{"\n"}{end}' | grep --count 'node[12]')" = 10 ]
}
