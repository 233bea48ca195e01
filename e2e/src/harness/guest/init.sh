#!/busybox sh
# The guest's first process: mounts the root, and runs a script for each connection to $PORT; see job.rs.
set -e
echo "guest: started"
/busybox mkdir -p /bin /host /packages /changes /merged
/busybox --install -s /bin
while read -r module; do insmod "/$module"; done < /load-order

for tag in host packages; do
  mount -t 9p -o ro,trans=virtio,cache=loose,msize=262144 $tag /$tag
done
mount -t tmpfs changes /changes
mkdir /changes/files /changes/work
mount -t overlay -o lowerdir=/packages:/host,upperdir=/changes/files,workdir=/changes/work root /merged
for pair in proc:proc sysfs:sys devtmpfs:dev tmpfs:dev/shm tmpfs:run tmpfs:mnt; do
  mkdir -p "/merged/${pair#*:}"
  mount -t "${pair%:*}" none "/merged/${pair#*:}"
done
ln -s /proc/self/fd /merged/dev/fd

hostname guest
ip link set lo up
ip link set eth0 up
ip address add "$ADDRESS" dev eth0

cat > /merged/run/job <<'END'
IFS= read -r -d '' script
env --default-signal bash -ec "$script" 2>&1
printf '\036exit %d\n' $?
END
cat > /merged/run/main <<'END'
export PATH=/usr/sbin:/usr/bin HOME=/run
busybox nc -ll -p "$PORT" -e bash /run/job &
until (: <> "/dev/tcp/127.0.0.1/$PORT") 2> /dev/null; do sleep 0.1; done
echo "guest: ready"
wait
END
# Not chroot: the kernel must find modprobe, to load modules on demand.
exec switch_root /merged /bin/bash /run/main
