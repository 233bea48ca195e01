# The steps of `cargo xtask e2e run strict`. The file `members` has each pod and its first node.

node_of() { apps get pod "$1" --output 'jsonpath={.spec.nodeName}'; }
volume_of() { apps get pvc "data-$1" --output 'jsonpath={.spec.volumeName}'; }
members_on() { sed -n "s/ $1\$//p" members; }
has_health() { has "volumes.holdfast.io/$(volume_of "$1")" .status.health "$2"; }

# told REASON: the pods whose claims have this event, once for each event.
told() {
    apps get events --field-selector "involvedObject.kind=PersistentVolumeClaim,reason=$1" \
        --output 'jsonpath={range .items[*]}{.involvedObject.name}{"\n"}{end}' | sed 's/^data-//' | sort
}
were_told() { [ "$(told "$1")" = "$(members_on "$2")" ]; }

start_members() {
    apps apply --filename - <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 6
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
        - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {app: db}}}
      containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {storageClassName: holdfast-local, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
    apps rollout status statefulset/db --timeout=4m
    for pod in db-{0..5}; do
        node=$(node_of "$pod")
        echo "$pod $node" >> members
        has "pv/$(volume_of "$pod")" '.spec.nodeAffinity..values[0]' "$node"
        fill "$pod" 8
        await lies_on "data-$pod" "$node" 8
    done
}

drains() { kubectl -n holdfast-system get clusters.holdfast.io holdfast --output 'jsonpath={.status.drains[*].message}'; }
waits_for_claims() { [[ $(drains) = *"only copy of "*data-db-*"data is elsewhere" ]]; }

asks_about_reboot() { [[ $(drains) = *"only copy of "*data-db-*allow-drain=reboot* ]]; }

drain_waits() {
    kubectl cordon "$1"
    await asks_about_reboot
    await were_told DrainWaiting "$1"
    has "pod/holdfast-guard-$1" .status.phase Running
    kubectl annotate node "$1" holdfast.io/allow-drain=reboot
    await has clusters.holdfast.io/holdfast '.status.drains[0].allowed' true
    kubectl uncordon "$1"
    await has clusters.holdfast.io/holdfast .status.drains ''
    await has "pod/holdfast-guard-$1" .status.phase Running
}

removal_waits() {
    kubectl taint node "$1" karpenter.sh/disrupted:NoSchedule
    await waits_for_claims
    has "pod/holdfast-guard-$1" .status.phase Running
    kubectl taint node "$1" karpenter.sh/disrupted-
    await has clusters.holdfast.io/holdfast .status.drains ''
}

only_these_fail() {
    local began=$SECONDS
    [ "$(members_on "$1" | wc -l)" = 2 ]
    await were_told VolumeUnavailable "$1"
    echo "the claims of $1 were told after $((SECONDS - began)) s"
    for pod in $(members_on "$1"); do has_health "$pod" Unavailable; done
    await has clusters.holdfast.io/holdfast '.status.conditions[?(@.type=="Ready")].status' True
    for pod in $(grep --invert-match " $1\$" members | cut -d ' ' -f 1); do
        is_intact "$pod"
        fill "$pod" 8
        has_health "$pod" Healthy
    done
}

runs_beside_new_data() { [ "$(node_of "$1")" != "$2" ] && fill "$1" 8 && lies_on "data-$1" "$(node_of "$1")" 8; }

replace_members() {
    local node=$1
    manual 'Replace a lost member' '[12]'
    await were_told VolumeLost "$node"
    for pod in $(members_on "$node"); do has_health "$pod" Lost; done
    for pod in $(members_on "$node"); do
        claim=data-$pod
        manual 'Replace a lost member' 3
        await runs_beside_new_data "$pod" "$node"
    done
    were_told VolumeUnavailable "$node"
    were_told VolumeLost "$node"
    [ -z "$(told VolumeDegraded)" ]
}
