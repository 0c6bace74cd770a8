#!/bin/sh
# Builds the installer ISO and its checksum.
#
#   build.sh VERSION PACKAGE INSTALLER FILES OUT   writes OUT/sauh_VERSION_amd64.iso
#
# The installer copies the contents of the directory FILES into the new system.
set -eu
umask 022

version=$1 package=$2 installer=$3 files=$4 out=$5
here=$(cd "$(dirname "$0")" && pwd)
iso=sauh_${version}_amd64.iso
[ "$(id -u)" = 0 ] || { echo "iso: building the ISO requires root privileges: use sudo" >&2 && exit 1; }

system=$("$here/system.sh" "$package" /var/cache/sauh/iso)
work=$(mktemp -d /var/cache/sauh/iso/work.XXXXXX)
trap 'rm -rf "$work" "$out/$iso.part"' EXIT
trap 'exit 130' INT TERM HUP
tree=$work/tree
cp -Rl "$system/tree" "$tree"

# Debian's signed GRUB finds the medium by this file.
mkdir "$tree/.disk"
echo "Sauh $version" >"$tree/.disk/info"
sed "s/@VERSION@/$version/" "$here/grub.cfg" >"$tree/boot/grub/grub.cfg"
cp "$package" "$tree/sauh/sauh.deb"
cp "$installer" "$tree/sauh/sauh-installer"
cp "$here/sauh-installer.service" "$tree/sauh/"
cp -R "$files" "$tree/sauh/files"
(cd "$tree/sauh" && find system.squashfs sauh.deb sauh-installer files -type f -exec sha256sum {} + >SHA256SUMS)

# An addition to the initramfs. Its empty rule keeps udev from activating volume groups, which can write to them.
install -D -m 644 "$here/mount-iso.sh" "$work/initrd/scripts/sauh-iso"
install -D -m 644 /dev/null "$work/initrd/etc/udev/rules.d/69-lvm.rules"
(cd "$work/initrd" && find . -mindepth 1 | cpio --quiet --create --format newc) >"$tree/boot/installer.img"

xorriso -report_about SORRY -as mkisofs -rational-rock -volid SAUH_INSTALL -o "$out/$iso.part" \
	--grub2-mbr "$system/mbr.img" --mbr-force-bootable -partition_offset 16 \
	-append_partition 2 0xef "$system/efi.img" \
	-b boot/grub/bios.img -no-emul-boot -boot-load-size 4 -boot-info-table --grub2-boot-info \
	-eltorito-alt-boot -e --interval:appended_partition_2:all:: -no-emul-boot "$tree"
mv "$out/$iso.part" "$out/$iso"
(cd "$out" && sha256sum "$iso" >"$iso.sha256")
echo "$out/$iso"
