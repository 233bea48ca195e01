# The steps of the check `copies`. The files `lost` and `left` name the nodes of a round, and `disk` the lost disk.
# `sums` has the checksums of all files that were synced.

CLUSTER=clusters.holdfast.io/holdfast

# of_status EXPRESSION: prints a Python expression of the leader's status `s`.
of_status() { kubectl holdfast status --json | /usr/bin/python3 -c "import json, sys; s = json.load(sys.stdin); print($1)"; }
holds() { [ "$(of_status "$1" || true)" = True ]; }

is_whole() {
    holds '[disk["state"] for disk in s["disks"]] == ["ok", "ok"] and not s["data"]["at_risk"]
        and s["metadata"]["disk_copies"]["current"] == 2'
}

# block PAGE HEADING N: prints the Nth block of commands below a heading.
block() {
    awk -v heading="$2" -v wanted="$3" '
        /^#/ { is_below = $0 == heading }
        is_below && /^ *```/ { fences++; next }
        is_below && fences == 2 * wanted - 1 { sub(/^   /, ""); print }' "$1" | grep ''
}
usual() { block restore.md '## Restore on Kubernetes' "$1"; }
changed() { block copies.md '### On Kubernetes' "$1"; }

create_claim() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: kept}
spec: {storageClassName: holdfast, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
EOF
}

pod_on() {
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: kept}
spec:
  nodeSelector: {kubernetes.io/hostname: $1}
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: kept}}]
EOF
    apps wait pod/kept --for=condition=Ready --timeout=4m
}

stop_pod() { apps delete pod kept --ignore-not-found --timeout=4m; }
checksums() { in_pod kept 'cd /data; md5sum large-* small-*'; }

# choose metadata|data: the node with the metadata replica, or the other one, is the next to be lost.
choose() {
    has statefulset/holdfast-metadata .spec.replicas 1
    local files=(lost left) node
    [ "$1" = metadata ] || files=(left lost)
    node=$(field pod/holdfast-metadata-0 .spec.nodeName)
    echo "$node" > "${files[0]}"
    echo "node$((3 - ${node#node}))" > "${files[1]}"
    of_status "next(disk['uuid'] for disk in s['disks'] if disk['node'] == '$(< lost)')" > disk
}

# A small file is only in the metadata. The pod keeps running.
write_on() {
    pod_on "$1"
    in_pod kept "cd /data; head -c 4194304 /dev/urandom > large-$(< disk); sync large-* ."
    await is_whole
    in_pod kept "cd /data; head -c 1048576 /dev/urandom > large-replaced; echo $RANDOM > small-$(< disk); sync large-* small-* ."
    checksums > sums
    # Twice the time by which a copy may be behind.
    sleep 10
}

destroy() {
    test -s "/srv/$(< lost)/var/lib/holdfast/agent/disks/disk-0"
    rm -r "/srv/$(< lost)/var/lib/holdfast"
}

give_up_node() { lost=$(< lost); eval "$(changed 1)"; }
take_node_back() { kubectl taint node "$(< lost)" node.kubernetes.io/out-of-service-; }

has_restarted() { [[ $(field pod/holdfast-metadata-0 '.status.containerStatuses[0].restartCount') -ge 2 ]]; }

# The replica must not start anew in its empty directory.
stays_down() {
    await has_restarted
    refused '' kubectl holdfast volume list
}

restore() {
    stop_pod
    {
        usual 1 | sed "s/^node=NODE\$/node=$(< left)/"
        changed 2
        usual 2
        changed 3
        usual 3
        usual 4 | tail -n +3
        usual 5
    } > procedure
    timeout 400 bash -e procedure | tee restored
    grep -q '^restored cluster .* from the copy on the disks' restored
    refused '' grep 'is damaged' restored
    await has pod/holdfast-metadata-0 .spec.nodeName "$(< left)"
    await prints 'restore*done' kubectl holdfast job list
}

read_back() {
    stop_pod
    pod_on "$(< left)"
    checksums | diff sums -
    stop_pod
}

is_retired() { holds "all(disk['uuid'] != '$(< disk)' for disk in s['disks'])" || kubectl holdfast disk fail --yes "$(< disk)"; }

retire() {
    await is_retired
    await is_whole
    await kubectl holdfast fsck
    await has "$CLUSTER" .status.phase Ready
}
