#!/usr/bin/env bash
# node.sh N - process 1 of node N: containerd, kubelet and kube-proxy at their usual paths.
#
# It starts in new mount, pid, uts, ipc and cgroup namespaces, and in the network namespace of the node.
set -euo pipefail
node=$1
own=/srv/node$node
. /srv/network.sh
. /srv/cgroups.sh

# /proc is still the lab's: `bin/on-node` finds the node by this number.
read -r -a self < /proc/self/stat
hostname "node$node"
mount --make-rprivate /
# Mounts of the lab, which would be visible below the next ones.
umount --lazy --recursive /sys /run /tmp
umount --lazy /proc
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount_cgroups
mount -t tmpfs tmpfs /run
mount -t tmpfs -o mode=1777 tmpfs /tmp
mount -t tmpfs -o mode=1777 tmpfs /dev/shm
mount --bind "$own/var" /var
mount --bind "$own/mnt" /mnt
# The kubelet sets these for the whole machine. It finds them set, and leaves the machine's alone.
mkdir /run/sysctl
for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
  file=${setting%=*}
  echo "${setting#*=}" > "/run/sysctl/${file##*/}"
  mount --bind "/run/sysctl/${file##*/}" "/proc/sys/$file"
done
# Mounts propagate between the pods of this node.
mount --make-rshared /
echo 1 > "/proc/sys/$forwarding"
echo "${self[0]}" > "$own/pid"

run() { # run NAME PROGRAM ARGS... - in the background, with a log of its own
  local name=$1
  shift
  "$@" > "/var/log/$name.log" 2>&1 < /dev/null &
}

mkdir -p /run/cni
cat > /run/cni/lab.conflist <<NETWORK
{"cniVersion": "0.4.0", "name": "lab", "plugins": [
  {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true,
   "ipam": {"type": "host-local", "ranges": [[{"subnet": "$(pods_of "$node")"}]]}}]}
NETWORK
# The databases of the images are the node's own; one mount, or there could be no links.
store=$own/var/lib/containerd
if [ ! -d "$store" ]; then
  cp --archive --link /srv/store "$store"
  for database in io.containerd.metadata.v1.bolt/meta.db io.containerd.snapshotter.v1.overlayfs/metadata.db; do
    cp --remove-destination "/srv/store/$database" "$store/$database"
  done
fi
# Capability 24 is CAP_SYS_RESOURCE.
if (((0x$(awk '/^CapBnd/ {print $2}' /proc/self/status) >> 24 & 1) == 0)); then
  mkdir /run/bin
  ln -s "$(command -v runc)" /run/bin/real-runc
  ln -s /srv/runc.sh /run/bin/runc
  PATH=/run/bin:$PATH
fi
run containerd containerd --config=/srv/containerd.toml
cat /srv/kube-proxy.yaml - > /run/kube-proxy.yaml <<NETWORK
bindAddress: "$any"
clusterCIDR: "$pods"
NETWORK
run kube-proxy /srv/tools/kube-proxy --config=/run/kube-proxy.yaml --hostname-override="node$node"
until [ -S /run/containerd/containerd.sock ]; do sleep 0.05; done
# A kubelet that does not find the API server pauses longer each time.
until (: < "/dev/tcp/$api/443") 2> /dev/null; do sleep 0.05; done
# Only the checks that need DNS start a server there. Otherwise queries are refused.
echo "clusterDNS: [\"$api\"]" | cat /srv/kubelet.yaml - > /run/kubelet.yaml
# The kubelet exits if containerd is still recovering its state. On a real node, systemd starts it again.
keep_kubelet() {
  until /srv/tools/kubelet --config=/run/kubelet.yaml --kubeconfig="$own/kubeconfig" --node-ip="$(address_of "$node")"; do
    sleep 1
  done
}
run kubelet keep_kubelet
wait
