#!/usr/bin/env bash
# cluster.sh DIR TOOLS NODES - the lab's process 1: network, control plane and nodes. When it ends, so does all in it.
#
# It starts in new mount, network, pid, uts and ipc namespaces. Within, DIR is /srv.
set -euo pipefail
dir=$1 tools=$2 nodes=$3

# /proc is still the machine's: by which number and start time the machine knows this process.
read -r -a self < /proc/self/stat
id=${self[0]}
echo "$id ${self[21]}" > "$dir/pid.new"

# The root filesystem alone, read-only: copies of the machine's other mounts would keep them busy after their umount,
# and what a pod writes to a path of its node must not land on the machine.
root=$dir/root
mount --bind / "$root"
mount -o remount,bind,ro "$root"
mount --rbind /dev "$root/dev"
mount -t proc proc "$root/proc"
mount -t sysfs sysfs "$root/sys"
mount --rbind /sys/fs/cgroup "$root/sys/fs/cgroup"
mount -t tmpfs tmpfs "$root/run"
mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
mount --bind "$dir" "$root/srv"
mount --bind "$tools" "$root/srv/tools"
mkdir "$root/run/before"
pivot_root "$root" "$root/run/before"
cd /
umount --lazy /run/before
# Only now: readers of this file enter the namespaces.
mv /srv/pid.new /srv/pid

. /srv/network.sh
# Duplicate address detection would keep each IPv6 address unusable for a second or two.
skip_dad='[ ! -d /proc/sys/net/ipv6 ] || echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad'
sh -c "$skip_dad"
# Without a DNS server, every query must be refused at once, and not just one a second.
for limit in /proc/sys/net/{ipv4/icmp_ratelimit,ipv6/icmp/ratelimit}; do
  [ ! -e "$limit" ] || echo 0 > "$limit"
done
# A bridge without a way out. The API server has its service address from the start: pods need not wait for kube-proxy.
echo 1 > "/proc/sys/$forwarding"
ip -batch - <<NETWORK
link set lo up
link add br0 type bridge
addr add $api/$node_prefix dev br0
addr add $api_service dev br0
link set br0 up
NETWORK
for node in $(seq "$nodes"); do
  ip netns add "node$node"
  nsenter --net="/run/netns/node$node" sh -c "$skip_dad"
  ip link add "node$node" type veth peer name eth0 netns "node$node"
  ip link set "node$node" master br0 up
  ip route add "$(pods_of "$node")" via "$(address_of "$node")"
  {
    echo "link set lo up"
    echo "addr add $(address_of "$node")/$node_prefix dev eth0"
    echo "link set eth0 up"
    echo "route add default via $api"
    for other in $(seq "$nodes"); do
      [ "$other" = "$node" ] || echo "route add $(pods_of "$other") via $(address_of "$other")"
    done
  } | ip -netns "node$node" -batch -
done

run() { # run NAME PROGRAM ARGS... - in the background, with a log of its own
  local name=$1
  shift
  "$@" > "/srv/log/$name.log" 2>&1 < /dev/null &
}

mkdir -m 700 /run/etcd
run etcd /srv/tools/etcd --data-dir=/run/etcd --unsafe-no-fsync --log-level=warn \
  --listen-client-urls=http://127.0.0.1:2379 --advertise-client-urls=http://127.0.0.1:2379 \
  --listen-peer-urls=http://127.0.0.1:2380
admission=()
[ ! -e /srv/admission.yaml ] || admission=(--admission-control-config-file=/srv/admission.yaml)
# No kube-proxy runs beside the API server, so it calls webhooks at their pods.
run kube-apiserver /srv/tools/kube-apiserver --etcd-servers=http://127.0.0.1:2379 --secure-port=443 \
  --advertise-address="$api" --service-cluster-ip-range="$services" --allow-privileged=true \
  --authorization-mode=Node,RBAC --token-auth-file=/srv/tokens.csv \
  --tls-cert-file=/srv/server.crt --tls-private-key-file=/srv/ca.key \
  --kubelet-client-certificate=/srv/server.crt --kubelet-client-key=/srv/ca.key \
  --kubelet-preferred-address-types=InternalIP --enable-aggregator-routing \
  --service-account-issuer=https://kubernetes.default.svc.cluster.local \
  --service-account-key-file=/srv/ca.crt --service-account-signing-key-file=/srv/ca.key \
  "${admission[@]}" --audit-policy-file=/srv/audit.yaml --audit-log-path=/srv/log/audit.log
echo $! > /srv/kube-apiserver.pid
# For programs on the machine, which reach this socket through the folder.
run way-in socat UNIX-LISTEN:/srv/api.sock,fork,mode=600 TCP:127.0.0.1:443

# Images are unpacked once, while the API server starts: nodes share the files, which nothing changes any more.
until [ -e /srv/images/complete ]; do sleep 0.05; done
mkdir /run/import
run import containerd --config=/srv/containerd.toml --root=/srv/store --state=/run/import --address=/run/import/socket
until [ -S /run/import/socket ]; do sleep 0.05; done
for image in /srv/images/*.tar; do
  ctr --address=/run/import/socket --namespace=k8s.io images import "$image"
  rm "$image"
done
kill $!
wait $! || true

for node in $(seq "$nodes"); do
  /srv/boot.sh "$node" > "/srv/log/node$node.log" 2>&1 < /dev/null &
done

# The controller manager gives up on an API server that is not healthy for 10 s.
until /srv/tools/kubectl --kubeconfig=/srv/admin.kubeconfig get --raw=/readyz; do sleep 0.2; done > /dev/null 2>&1
touch /srv/served
run kube-controller-manager /srv/tools/kube-controller-manager --kubeconfig=/srv/admin.kubeconfig \
  --leader-elect=false --root-ca-file=/srv/ca.crt --service-account-private-key-file=/srv/ca.key
run kube-scheduler /srv/tools/kube-scheduler --kubeconfig=/srv/admin.kubeconfig --leader-elect=false
# Reaps children until the kernel ends the PID namespace.
wait
