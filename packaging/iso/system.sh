#!/bin/sh
# Builds the part of the ISO that comes from Debian: one root file system, which runs the installer and is also copied
# to the disk, and the boot loaders.
#
#   system.sh PACKAGE CACHE
#
# PACKAGE is Sauh's; only its dependencies are installed here. The script prints a directory in CACHE, and reuses it
# until Debian updates one of the packages.
set -eu
umask 022
here=$(cd "$(dirname "$0")" && pwd)

SUITE=trixie
COMPONENTS='main contrib non-free-firmware'
# A package source on the node. OpenZFS's license is incompatible with the kernel's, so the ISO has only the source of
# its module, and what a node needs to compile it.
POOL=/var/lib/sauh-packages

say() { printf 'iso: %s\n' "$*" >&2; }

# sources MIRROR SECURITY_MIRROR
sources() {
	printf 'deb %s %s %s\n' "$1" $SUITE "$COMPONENTS" "$1" $SUITE-updates "$COMPONENTS" \
		"$2" $SUITE-security "$COMPONENTS"
}
DEBIAN=http://deb.debian.org/debian

bootstrap() {
	sources "${SAUH_ISO_MIRROR:-$DEBIAN}" "${SAUH_ISO_SECURITY_MIRROR:-$DEBIAN-security}" |
		mmdebstrap --mode=root --variant=apt --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
			--include="$include" "$@" -
}

# The hooks of mmdebstrap receive the root.
hook_setup() {
	mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/etc/initramfs-tools/hooks"
	echo RESUME=none >"$1/etc/initramfs-tools/conf.d/resume" # not the build machine's swap
	# With these files, the system's own initramfs also starts the installer.
	cat >"$1/etc/initramfs-tools/hooks/sauh-iso" <<-'END'
		#!/bin/sh
		[ "$1" != prereqs ] || exit 0
		. /usr/share/initramfs-tools/hook-functions
		manual_add_modules loop squashfs overlay isofs sr_mod usb-storage uas
		# Without these, udev does not read the label of a CD.
		copy_exec /usr/lib/udev/cdrom_id /usr/lib/udev
		copy_file rules /usr/lib/udev/rules.d/60-cdrom_id.rules
	END
	chmod 755 "$1/etc/initramfs-tools/hooks/sauh-iso"
}

hook_essential() {
	# An index of the manual pages would take minutes to update on a slow machine.
	echo 'man-db man-db/auto-update boolean false' | chroot "$1" debconf-set-selections
}

hook_customize() {
	mkdir -p "$1$POOL"
	chroot "$1" sh -ec "apt-get clean
		apt-get install -qq --download-only --no-install-recommends zfsutils-linux zfs-dkms linux-headers-amd64 gcc
		cd $POOL
		mv /var/cache/apt/archives/*.deb .
		apt-get download -qq -o APT::Sandbox::User=root grub-pc grub-efi-amd64
		apt-ftparchive packages . >Packages"
}

# generalize ROOT removes files that identify the build machine or must differ between nodes.
generalize() {
	(
		cd "$1"
		rm -f etc/ssh/ssh_host_* etc/hostid etc/hostname etc/nvme/hostid etc/nvme/hostnqn \
			etc/iscsi/initiatorname.iscsi etc/initramfs-tools/hooks/sauh-iso etc/apt/sources.list \
			etc/apt/sources.list.d/* var/lib/dbus/machine-id var/lib/systemd/random-seed
		: >etc/machine-id
		: >etc/resolv.conf
		mkdir -p var/log/journal
		echo LANG=C.UTF-8 >etc/locale.conf
		echo "deb [trusted=yes] file:$POOL ./" >etc/apt/sources.list.d/sauh-iso.list
		chroot . apt-get update -qq
		sources $DEBIAN $DEBIAN-security >etc/apt/sources.list
	)
}

# boot_loaders ROOT DIRECTORY. For UEFI, these are Debian's signed programs, which Secure Boot accepts.
boot_loaders() {
	chroot "$1" grub-mkimage --format i386-pc-eltorito --prefix /boot/grub biosdisk iso9660 \
		>"$2/tree/boot/grub/bios.img"
	cp -R "$1/usr/lib/grub/i386-pc" "$2/tree/boot/grub/"
	cp "$1/usr/lib/grub/i386-pc/boot_hybrid.img" "$2/mbr.img"
	efi=$2/tree/EFI/BOOT
	mkdir -p "$efi"
	cp "$1/usr/lib/shim/shimx64.efi.signed" "$efi/BOOTX64.EFI"
	cp "$1/usr/lib/shim/mmx64.efi.signed" "$efi/mmx64.efi"
	cp "$1/usr/lib/grub/x86_64-efi-signed/gcdx64.efi.signed" "$efi/grubx64.efi"
	mformat -i "$2/efi.img" -C -T 16384 -h 4 -s 32 ::
	mcopy -i "$2/efi.img" -s "$2/tree/EFI" ::
}

build() {
	root=$1/root
	mkdir -p "$1/tree/boot/grub" "$1/tree/sauh"
	say "installing Debian's packages; the log is $1/log"
	bootstrap --setup-hook="'$here/system.sh' hook_setup \"\$1\"" \
		--essential-hook="'$here/system.sh' hook_essential \"\$1\"" \
		--customize-hook="'$here/system.sh' hook_customize \"\$1\"" $SUITE "$root" >"$1/log" 2>&1 ||
		{ tail -n 20 "$1/log" >&2 && exit 1; }
	generalize "$root" >&2
	boot_loaders "$root" "$1"
	cp -L "$root/vmlinuz" "$root/initrd.img" "$1/tree/boot/"
	chroot "$root" dpkg-query --show --showformat '${Package} ${Version} ${source:Package} ${source:Version}\n' \
		>"$1/tree/packages.txt"
	say "compressing the system"
	mksquashfs "$root" "$1/tree/sauh/system.squashfs" -quiet -no-progress -comp zstd -Xcompression-level 7 -b 1M >&2
	rm -rf --one-file-system "$root"
	touch "$1/complete"
}

case $1 in hook_*) "$@"; exit ;; esac

include=$({
	dpkg-deb --field "$1" Depends | sed 's/ *[(|][^,]*//g'
	grep -v '^#' "$here/packages"
} | tr -s ', \n' ,)
mkdir -p "$2"
exec 9>"$2/lock"
flock 9
say "resolving Debian's packages"
bootstrap --verbose --simulate $SUITE /dev/null >"$2/resolved" 2>&1 || {
	tail -n 20 "$2/resolved" >&2
	say "cannot resolve the packages: check the network, or set SAUH_ISO_MIRROR and SAUH_ISO_SECURITY_MIRROR"
	exit 1
}
dir=$2/system-$({ grep '^Inst ' "$2/resolved" | sort -u && cat "$here/system.sh"; } | sha256sum | cut -c 1-12)
if [ ! -e "$dir/complete" ]; then
	rm -rf --one-file-system "$2"/system-*
	build "$dir"
fi
echo "$dir"
