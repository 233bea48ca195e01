# The cgroups of a node, in whichever version the machine uses. Sourced by boot.sh and node.sh.
#
# Node N lives in holdfast-e2e-ID/nodeN of each hierarchy, which it sees as its root. Nothing above that is changed.

# A hybrid machine counts as v1, as it does for the kubelet.
if [ "$(stat --file-system --format=%T /sys/fs/cgroup)" = cgroup2fs ]; then cgroup_version=2; else cgroup_version=1; fi

hierarchies() { # prints the mount point of each hierarchy
  if [ "$cgroup_version" = 2 ]; then
    echo /sys/fs/cgroup
    return
  fi
  local controllers
  for controllers in $(cut -d: -f2 /proc/self/cgroup); do
    echo "/sys/fs/cgroup/${controllers#name=}"
  done
}

delegate() { # delegate GROUP - passes all controllers of a v2 group on to its children
  local controller
  for controller in $(cat "$1/cgroup.controllers"); do
    echo "+$controller" > "$1/cgroup.subtree_control"
  done
}

join_cgroups() { # join_cgroups NODE - creates the node's groups, and moves this process into them
  local id hierarchy lab group what
  read -r id _ < /srv/pid
  for hierarchy in $(hierarchies); do
    lab=$hierarchy/holdfast-e2e-$id
    # The kubelet would scan the groups of the last boot, and a v2 group that delegates accepts no process.
    [ ! -d "$lab/node$1" ] || find "$lab/node$1" -depth -type d -exec rmdir {} +
    mkdir -p "$lab/node$1"
    if [ "$cgroup_version" = 2 ]; then
      delegate "$lab"
    elif [ -e "$lab/cpuset.cpus" ]; then
      # A new v1 cpuset is empty, and accepts no process until it has both CPUs and memory nodes.
      for group in "$lab" "$lab/node$1"; do
        for what in cpuset.cpus cpuset.mems; do
          cat "$group/../$what" > "$group/$what"
        done
      done
    fi
    echo 0 > "$lab/node$1/cgroup.procs"
  done
}

mount_cgroups() { # mounts the hierarchies inside the node's cgroup namespace
  if [ "$cgroup_version" = 2 ]; then
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    # A group can delegate only while it has no process of its own.
    mkdir /sys/fs/cgroup/init
    echo 0 > /sys/fs/cgroup/init/cgroup.procs
    delegate /sys/fs/cgroup
    return
  fi
  local controllers
  mount -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
  for controllers in $(cut -d: -f2 /proc/self/cgroup); do
    mkdir "/sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "$controllers" cgroup "/sys/fs/cgroup/${controllers#name=}"
  done
}
