#!/bin/bash
# Runs xfstests in namespaces and a root directory of its own: sandbox.sh CHECKOUT HOLDFAST WORK TEST...
#
# The tests add users, kill processes by name and write to /proc/sys. Here they can change nothing but the directory WORK, which
# gets the volumes and the results. UP_FLAGS has the flags for `holdfast up`.
set -eu

if [ $$ != 1 ]; then
    exec setpriv --pdeathsig KILL unshare --mount --pid --ipc --uts --net --kill-child bash "$0" "$@"
fi

scripts=$(dirname "$(realpath "$0")") checkout=$1 holdfast=$2 work=$3
shift 3
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin

mkdir -p "$work/root"
mount -t tmpfs -o mode=755,size=1g root "$work/root"
cd "$work/root"
mkdir -p dev home proc sys output mnt/test mnt/scratch var/log
mkdir -m 1777 tmp var/tmp run dev/shm

# overlay DIRECTORY NAME: shows a directory of the machine, and keeps all changes to it in memory.
overlay() {
    mkdir -p "$2" "layers/$2/upper" "layers/$2/work"
    mount -t overlay -o "lowerdir=$1,upperdir=layers/$2/upper,workdir=layers/$2/work" overlay "$2"
}
for name in bin etc lib lib64 sbin usr; do
    if [ -L "/$name" ]; then
        cp -P "/$name" .
    elif [ -d "/$name" ]; then
        overlay "/$name" "$name"
    fi
done
overlay "$checkout" xfstests
mount --bind "$work" output
touch holdfast
mount --bind -o ro "$holdfast" holdfast
cp "$scripts/drop_caches.py" .
install "$scripts/mount.sh" sbin/mount.fuse.holdfast

# No disks, loop devices, device-mapper or kernel log.
cp -a /dev/{full,fuse,null,random,tty,urandom,zero,fd,stdin,stdout,stderr} dev
mount -t sysfs -o ro sysfs sys
mount -t proc proc proc
for name in sys sysrq-trigger; do
    [ ! -e "proc/$name" ] || mount --bind -o ro "proc/$name" "proc/$name"
done
touch run/drop_caches
mount --bind run/drop_caches proc/sys/vm/drop_caches
# A PID namespace would hide the locks of processes that have exited.
mount --bind -o ro /proc/locks proc/locks

pivot_root . run
umount --lazy /run
cd /xfstests
ip link set lo up
for user in fsgqa fsgqa2 123456-fsgqa; do
    id "$user" &>/dev/null || useradd --create-home "$user"
done
python3 /drop_caches.py /run/drop_caches /mnt/test /mnt/scratch &

# xfstests requires that df shows the type without a subtype.
printf '#!/bin/sh\n/bin/df "$@" | sed -E "s/fuse(blk)?.holdfast/fuse/"\n' >/usr/local/bin/df
chmod +x /usr/local/bin/df
cat >local.config <<END
export FSTYP=fuse FUSE_SUBTYP=.holdfast RESULT_BASE=/output/results
export TEST_DEV=holdfast:test TEST_DIR=/mnt/test SCRATCH_DEV=holdfast:scratch SCRATCH_MNT=/mnt/scratch
END
echo "$UP_FLAGS" >/run/flags

# With times of earlier runs, `check` would print another format.
rm -f /output/results/check.time
setpriv --bounding-set -sys_boot,-sys_module,-sys_rawio,-sys_time,-syslog env -i PATH="$PATH" HOME=/home ./check "$@" || true
for volume in test scratch; do
    umount --quiet "/mnt/$volume" || true
    flock --wait 60 "/run/$volume.lock" true
done
