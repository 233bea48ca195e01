# Builds a guest's image in the directory $1, with the text of $INIT as its first process, or else that of $VERIFY_DISK.
# The kernel is that of the Debian release $DEBIAN_RELEASE, or the newest of this machine's sources if that is empty.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin

# These are unpacked instead of installed, because installing them would start services on the host.
programs=(nfs-common cifs-utils)
boot_modules=(virtio_pci virtio_net virtio_blk 9pnet_virtio 9p overlay)

# Debian 12 has Linux 6.12 under a separate name.
kernel_package() {
  apt-cache depends linux-image-6.12-amd64 linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-\)/\1/p' | sort -V | tail -1
}

# Uses a package index of its own, and leaves this machine's sources alone.
download_kernel_of_release() {
  local mirror=${HOLDFAST_DEBIAN_MIRROR:-http://deb.debian.org/debian}
  local options=(-o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::Cache=$PWD/apt"
    -o "Dir::State::Lists=$PWD/apt/lists" -o Dir::State::status=/dev/null -o Acquire::Languages=none)
  mkdir -p apt/lists/partial
  echo "deb [arch=amd64 signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $DEBIAN_RELEASE main" > apt/sources.list
  apt-get "${options[@]}" update --quiet
  apt-get "${options[@]}" download --quiet "$(apt-cache "${options[@]}" depends linux-image-amd64 | sed -n 's/.*Depends: //p')"
  rm -r apt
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
if [[ $DEBIAN_RELEASE ]]; then
  download_kernel_of_release
else
  download || { apt-get update --quiet && download; }
fi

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
