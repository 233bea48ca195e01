#!/usr/bin/env bash
# boot.sh N - turns node N on, within the lab; ends when the node is off.
set -euo pipefail
node=$1
# Only the child joins the node's cgroups, which then become its root. On cgroup v2, a parent that waited there would keep
# the node from delegating controllers.
exec nsenter --net="/run/netns/node$node" unshare --mount --pid --uts --ipc --fork \
  bash -euc '. /srv/cgroups.sh; join_cgroups "$1"; exec unshare --cgroup /srv/node.sh "$1"' boot "$node"
