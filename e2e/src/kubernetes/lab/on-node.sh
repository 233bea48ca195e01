#!/bin/sh
# on-node N [COMMAND ...] - runs a command, or a shell, on node N of the lab: as root, with the node's processes and mounts.
lab=$(dirname "$(readlink -f "$0")")
node=${1:?which node?}
shift
read -r lab_pid _ < "$lab/pid"
exec nsenter --target "$lab_pid" --mount --pid -- \
  nsenter --target "$(cat "$lab/node$node/pid")" --mount --pid --net --uts --ipc --cgroup -- "${@:-sh}"
