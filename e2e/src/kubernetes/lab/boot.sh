#!/usr/bin/env bash
# boot.sh N - turns node N on, within the lab; ends when the node is off.
set -euo pipefail
node=$1
read -r id _ < /srv/pid
for controllers in $(cut -d: -f2 /proc/self/cgroup); do
  lab=/sys/fs/cgroup/${controllers#name=}/holdfast-e2e-$id
  # Groups of an earlier life, into each of which kubelet would look.
  [ ! -d "$lab/node$node" ] || find "$lab/node$node" -mindepth 1 -depth -type d -exec rmdir {} +
  for group in "$lab" "$lab/node$node"; do
    mkdir -p "$group"
    # A new group of cpuset has neither, and takes no process until it has both.
    for what in cpuset.cpus cpuset.mems; do
      [ ! -e "$group/$what" ] || cat "$group/../$what" > "$group/$what"
    done
  done
  # The node's first process is in the node's own cgroups before it makes them its root.
  echo 0 > "$lab/node$node/cgroup.procs"
done
exec nsenter --net="/run/netns/node$node" unshare --mount --pid --uts --ipc --cgroup --fork /srv/node.sh "$node"
