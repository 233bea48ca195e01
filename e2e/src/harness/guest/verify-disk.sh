#!/busybox sh
# The first process of a migrating guest; see migrating.rs. It overwrites $AREAS areas of its disk in turn with O_DIRECT,
# and first compares each with what it last wrote there. Any failure ends the guest.
set -e
/busybox mkdir -p /bin /dev
/busybox --install -s /bin
mount -t devtmpfs none /dev
insmod /virtio_blk.ko
until [ -b /dev/vda ]; do sleep 0.1; done

step=0
while true; do
  area=$((step % AREAS))
  if [ -e "/area-$area" ]; then
    dd if=/dev/vda of=/found bs="$AREA_BYTES" skip=$area count=1 iflag=direct status=none
    cmp /found "/area-$area"
  fi
  yes "step $step" | head -c "$AREA_BYTES" > "/area-$area"
  dd if="/area-$area" of=/dev/vda bs="$AREA_BYTES" seek=$area oflag=direct conv=notrunc status=none
  echo "guest: step $step"
  step=$((step + 1))
done
