# The steps of the check `block-faults`. It also has the functions of block.sh.

# start_writer POD: overwrites and verifies the device from 16 MiB on, until an error. /count has the number of writes.
start_writer() {
    in_pod "$1" 'cat > /writer <<"EOF"
for i in $(seq 1000000); do
    head -c 65536 /dev/urandom > /block
    dd if=/block of=/dev/data bs=64k seek=$((256 + i % 64)) oflag=direct conv=fsync status=none
    dd if=/dev/data bs=64k skip=$((256 + i % 64)) count=1 iflag=direct status=none | cmp - /block
    echo $i > /count.new; mv /count.new /count; sleep 0.05
done
EOF
echo 0 > /count; setsid sh -c "sh -e /writer 2> /errors; touch /failed" > /dev/null 2>&1 &'
    await goes_on "$1"
}

goes_on() { in_pod "$1" 'before=$(cat /count); sleep 1; [ "$(cat /count)" -gt "$before" ]'; }
has_failed() { in_pod "$1" 'test -e /failed'; }
doctor_says() { prints "$2" kubectl holdfast doctor --check "$1"; }

restarts() {
    local component pod
    disk single ReadWriteOnce
    disk shared ReadWriteMany
    { device_pod single single node1; device_pod shared shared node1; } | apps apply --filename -
    ready single shared
    scribble single > single.sum
    for pod in single shared; do start_writer $pod; done
    for component in client csi; do
        replace node1 $component
        for pod in single shared; do await goes_on $pod; done
        on_node node1 kill -KILL $(pids $component node1)
        replace node1 $component
        for pod in single shared; do await goes_on $pod; done
    done
    # The new driver must find the device of its predecessor.
    attach reader single node1 true
    holds reader "$(< single.sum)"
    detach reader shared
}

both_die() {
    on_node node1 kill -KILL $(pids client node1) $(pids csi node1)
    replace node1 client csi
    await has_failed single
    await doctor_says mounts "has lost its mount"
    detach single
    attach single single node1
    holds single "$(< single.sum)"
    holds single "$(scribble single 8)" 8
}

held_by_node() {
    local device
    device=$(in_pod single 'echo /dev/loop$((0x$(stat -c %T /dev/data)))')
    start holder sh -c "exec sleep 1d < $device"
    doctor_says block-devices "still has the device" && return 1
    detach single
    await doctor_says block-devices "node1 still has the device of $NAMESPACE/single"
    stop holder
    attach single single node2
    holds single "$(< single.sum)"
    detach single
}

no_loop_devices() {
    # The container's /dev is a tmpfs of its own, so the node keeps its device.
    system exec "$(part_pod csi node3)" -- sh -ec \
        'grep -q "^tmpfs /dev tmpfs" /proc/mounts; rm -f /dev/loop-control; touch /dev/loop-control'
    device_pod single single node3 | apps apply --filename -
    await doctor_says block-devices "modprobe loop"
    system exec "$(part_pod csi node3)" -- rm /dev/loop-control
    ready single
    detach single
}

runs_elsewhere() { [ "$(apps get pod vm-0 --output 'jsonpath={.spec.nodeName}')" != "$1" ] && ready vm-0; }

# The pod on the lost node keeps writing. Nothing of that may arrive after its replacement has started.
lose_node() {
    local node synced later
    apps apply --filename - <<EOF
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: vm}
spec:
  selector: {matchLabels: {app: vm}}
  template:
    metadata: {labels: {app: vm}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: app, image: "$IMAGE", command: [sleep, 1d], volumeDevices: [{name: data, devicePath: /dev/data}]}]
      volumes: [{name: data, persistentVolumeClaim: {claimName: shared}}]
EOF
    await ready vm-0
    node=$(apps get pod vm-0 --output 'jsonpath={.spec.nodeName}')
    synced=$(scribble vm-0)
    start_writer vm-0
    trap "ip link set $node up" EXIT
    ip link set "$node" down
    await runs_elsewhere "$node"
    holds vm-0 "$synced"
    later=$(scribble vm-0 16)
    ip link set "$node" up
    is_released() { [ "$(staged "$node")" = 0 ]; }
    await is_released
    holds vm-0 "$later" 16
}
