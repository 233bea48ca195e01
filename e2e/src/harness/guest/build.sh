# Builds a guest's image in the directory $1, with the text of $INIT as its first process, or else that of $VERIFY_DISK.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

# These are unpacked instead of installed, because installing them would start services on the host.
programs=(nfs-common cifs-utils)
boot_modules=(virtio_pci virtio_net virtio_blk 9pnet_virtio 9p overlay)

# Debian 12 has Linux 6.12 under a separate name.
kernel_package() {
  apt-cache depends linux-image-6.12-amd64 linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-\)/\1/p' | sort -V | tail -1
}

download() {
  local kernel dependencies
  kernel=$(kernel_package) || return
  dependencies=$(apt-get install --simulate --no-install-recommends "${programs[@]}" | sed -n 's/^Inst \([^ ]*\).*/\1/p')
  apt-get download --quiet "$kernel" "${programs[@]}" $dependencies
}

rm -rf "$1"
mkdir -p "$1"/{initrd,packages/usr/{bin,sbin,lib}}
cd "$1"
download || { apt-get update --quiet && download; }

# The same merged /usr as on the host.
ln -s usr/bin usr/sbin usr/lib packages/
for package in *.deb; do
  dpkg-deb --fsys-tarfile "$package" |
    tar -xC packages --keep-directory-symlink --exclude=kernel/{sound,drivers/{gpu,media,net/ethernet,net/wireless}}
done
release=$(basename packages/lib/modules/*)
mv "packages/boot/vmlinuz-$release" vmlinuz
depmod --basedir packages "$release"

modprobe --dirname packages --set-version "$release" --show-depends --all "${boot_modules[@]}" |
  while read -r action path _; do
    name=$(basename "$path" .xz)
    if [[ $action == insmod && ! -e initrd/$name ]]; then
      xzcat --force "$path" > "initrd/$name"
      echo "$name" >> initrd/load-order
    fi
  done
cp /bin/busybox initrd/
printf %s "$INIT" > initrd/init
printf %s "$VERIFY_DISK" > initrd/verify-disk
chmod +x initrd/{init,verify-disk}
(cd initrd && ls | busybox cpio -o -H newc) > initrd.cpio
rm -r initrd ./*.deb
