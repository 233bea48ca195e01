# The steps of `cargo xtask e2e run cache`. The pods run on node1.

cache_dir=/mnt/nvme/read-cache

on_node() { nsenter --target "$(< /srv/node1/pid)" --mount --pid -- "$@"; }
upgrade() { helm upgrade holdfast charts/holdfast --namespace holdfast-system --reuse-values "$@"; }
cached_mib() { on_node du --summarize --block-size=1M "$cache_dir" 2> /dev/null | cut --fields=1; }
is_empty() { on_node test ! -d "$cache_dir" || (($(cached_mib) <= 1)); }

turn_on() {
    # The cache leaves a fifth of its filesystem free, so on the lab's own disk it might store nothing.
    on_node mountpoint --quiet /mnt/nvme || on_node mount --mkdir --types tmpfs --options size=512m cache /mnt/nvme
    upgrade --set cluster.client.readCache.size=256Mi,cluster.client.readCache.hostPath=/mnt/nvme
    await on_node test -d "$cache_dir"
    claim data ReadWriteOnce
    pod data
    fill data 32
    in_pod data 'mkdir /data/imagenet; ln /data/file /data/imagenet/file; sync /data/imagenet'
    # The checksum of the new file has read it into the cache, and an earlier run may have left more.
    await kubectl holdfast cache drop
    is_empty
}

warm() {
    local image
    image=$(system get daemonsets --output 'jsonpath={.items[*].spec.template.spec.containers[*].image}' |
        tr ' ' '\n' | grep '/holdfast:' | sed -n 1p)
    apps apply --filename - <<EOF
apiVersion: v1
kind: Pod
metadata: {name: train}
spec:
  nodeSelector: {kubernetes.io/hostname: node1}
  terminationGracePeriodSeconds: 1
$(sed "s|image: .*|image: $image|; s/^/  /" init.yaml)
  containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeMounts: [{name: data, mountPath: /data}]}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
EOF
    apps wait pod/train --for=condition=Ready --timeout=4m || { apps logs train --container warm >&2; return 1; }
    (($(cached_mib) >= 32))
    is_intact train
    apps logs train --container warm | grep 'Cached 1 file.*fetched 32'
}

# choose NAME LIMIT: gives the claim a class with this limit, and waits for the 2 s in which it must apply.
choose() {
    kubectl apply --filename - <<EOF
{apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, metadata: {name: $NAMESPACE-$1}, driverName: csi.holdfast.io,
 parameters: {maxBytesPerSecond: "$2"}}
EOF
    apps patch pvc data --patch "{\"spec\": {\"volumeAttributesClassName\": \"$NAMESPACE-$1\"}}"
    apps wait pvc/data --for="jsonpath={.status.currentVolumeAttributesClassName}=$NAMESPACE-$1" --timeout=2m
    sleep 2
}

# Prints how many milliseconds it takes to read the 32 MiB.
read_ms() {
    local began=${EPOCHREALTIME/[.,]/}
    is_intact train >&2 || return
    echo $(((${EPOCHREALTIME/[.,]/} - began) / 1000))
}

# At 4 MiB/s, the file takes 8 s, less one second of burst.
limit() {
    local slow fast
    choose slow 4Mi
    slow=$(read_ms)
    choose fast none
    fast=$(read_ms)
    echo "32 MiB took $slow ms at 4 MiB/s, and $fast ms without a limit"
    ((slow >= 6300 && slow <= 8800 + fast && fast < slow / 2))
}

client() { system get pods --field-selector spec.nodeName=node1 --output name | grep -e -client-; }
names_directory() { [[ $(system events --for "$(client)" --types Warning) == */mnt/nvme* ]]; }

# The manual's way out when a new client pod cannot examine the cache's directory. A FUSE mount without a server stands for the disk.
lose_disk() {
    await kubectl holdfast cache drop "$NAMESPACE/data"
    is_empty
    on_node bash -ec 'umount --lazy /mnt/nvme; exec 8<> /dev/fuse
        mount --internal-only --types fuse --options fd=8,rootmode=40000,user_id=0,group_id=0 failed /mnt/nvme'
    is_intact train
    system delete "$(client)"
    await names_directory
    on_node umount --lazy /mnt/nvme
    system wait "$(client)" --for=condition=Ready --timeout=4m
    is_intact train
    echo "the mount has survived a client pod that could not start"
}

turn_off() {
    apps delete pod/train pod/data pvc/data
    kubectl delete volumeattributesclass "$NAMESPACE"-{slow,fast} --wait=false
    upgrade --set cluster.client.readCache.size=,cluster.client.readCache.hostPath=
}
