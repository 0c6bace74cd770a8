#!/bin/sh
# Builds the root file system of a stock Debian 13 server, with the QEMU guest agent as the only addition.
#
#   image.sh PACKAGE DIRECTORY
#
# It writes disk.raw, vmlinuz and initrd into DIRECTORY. The machines have no route to a mirror, so this script
# downloads the packages that PACKAGE and the scenarios will install. They are the image's only apt source.
set -eu

# download ROOT PACKAGE runs as a hook of mmdebstrap, while the real mirrors are still configured.
download() {
	root=$1
	cp "$2" "$root/tmp/sauh.deb"
	fetch() { chroot "$root" apt-get install -qq --download-only --no-install-recommends "$@"; }
	fetch /tmp/sauh.deb
	fetch ceph-mon ceph-mgr ceph-osd ceph-common
	fetch nfs-common lvm2 thin-provisioning-tools lxcfs
	fetch zfsutils-linux # scripts/openzfs.sh builds the modules of the same version
	mkdir -p "$root/srv/debian"
	mv "$root"/var/cache/apt/archives/*.deb "$root/srv/debian"
	chroot "$root" sh -c 'cd /srv/debian && apt-ftparchive packages . >Packages'
	rm -f "$root/tmp/sauh.deb" "$root"/etc/apt/sources.list.d/*
	echo 'deb [trusted=yes] file:/srv/debian ./' >"$root/etc/apt/sources.list"
}

if [ "$1" = download ]; then
	shift
	download "$@"
	exit
fi

package=$1 dir=$2
root=$dir/root
mmdebstrap --quiet --mode=root --variant=important --components=main,contrib \
	--include=linux-image-amd64,initramfs-tools,qemu-guest-agent,dbus,systemd-timesyncd \
	--include=apt-utils,ca-certificates,e2fsprogs \
	--setup-hook='mkdir -p "$1/etc/initramfs-tools/conf.d"' \
	--setup-hook='echo MODULES=list >"$1/etc/initramfs-tools/conf.d/modules"' \
	--essential-hook='mkdir -p "$1/usr/share/initramfs-tools/modules.d"' \
	--essential-hook='printf "virtio_pci\nvirtio_blk\next4\ncrc32c_generic\n" \
		>"$1/usr/share/initramfs-tools/modules.d/root"' \
	--customize-hook="sh '$0' download \"\$1\" '$package'" trixie "$root"

: >"$root/etc/machine-id"
: >"$root/etc/resolv.conf"
mkdir -p "$root/mnt/share" "$root/var/log/journal"
printf '%s\n' '/dev/vda / ext4 errors=remount-ro 0 1' 'share /mnt/share 9p trans=virtio,ro,msize=512000,nofail 0 0' \
	>"$root/etc/fstab"
# Periodic jobs would start at random times and take minutes of emulated CPU time.
chroot "$root" systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer e2scrub_all.timer \
	e2scrub_reap.service fstrim.timer
cp -L "$root/vmlinuz" "$dir/vmlinuz"
cp -L "$root/initrd.img" "$dir/initrd"
chroot "$root" apt-get update -qq
mke2fs -q -t ext4 -E lazy_itable_init=0,lazy_journal_init=0 -d "$root" "$dir/disk.raw" 8G
rm -rf --one-file-system "$root"
