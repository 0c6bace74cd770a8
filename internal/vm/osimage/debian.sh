#!/bin/sh
# Turns a new Debian installation into a cloud image.
# $1 is its root directory, and $2 is the UUID that its file system will have.
set -eu
root=$1 uuid=$2

# At the first boot, cloud-init creates the SSH host keys and the host name, and systemd fills the empty machine-id.
rm -f "$root"/etc/ssh/ssh_host_* "$root/etc/hostname"
: >"$root/etc/machine-id"
echo "UUID=$uuid / ext4 rw,discard,errors=remount-ro 0 1" >"$root/etc/fstab"
chroot "$root" systemctl --quiet enable systemd-networkd

# The option that speeds up the build would make later installations unsafe.
rm -f "$root/etc/dpkg/dpkg.cfg.d/99mmdebstrap"

# systemd-networkd ignores the MTU and the search domain from DHCP unless told otherwise. cloud-init writes one file for
# each NIC.
printf '[DHCPv4]\nUseMTU=yes\nUseDomains=yes\n' >"$root/etc/systemd/dhcp-options.conf"
for i in $(seq 0 31); do
	mkdir -p "$root/etc/systemd/network/10-cloud-init-eth$i.network.d"
	ln -s ../../dhcp-options.conf "$root/etc/systemd/network/10-cloud-init-eth$i.network.d/dhcp-options.conf"
done

cat >"$root/etc/cloud/cloud.cfg.d/90_dpkg.cfg" <<EOF
# Read the configuration only from the cloud-init drive, never from a network metadata service.
datasource_list: [ NoCloud, ConfigDrive, None ]
EOF
cat >"$root/etc/cloud/cloud.cfg.d/10_image.cfg" <<EOF
locale: false # C.UTF-8, which needs no generation
ssh_genkeytypes: [ ed25519, ecdsa ]
EOF

# BIOS loads GRUB from the first MiB of the disk, and UEFI loads it from /EFI on the EFI system partition. Both use this
# grub.cfg until a kernel update runs update-grub, which replaces it.
console='console=tty0 console=ttyS0,115200'
cat >"$root/etc/default/grub" <<EOF
GRUB_TIMEOUT=1
GRUB_CMDLINE_LINUX="$console"
GRUB_TERMINAL=console
GRUB_DISABLE_OS_PROBER=true
EOF
mkdir -p "$root/boot/grub"
cat >"$root/boot/grub/grub.cfg" <<EOF
search --no-floppy --fs-uuid --set=root $uuid
linux /vmlinuz root=UUID=$uuid ro $console
initrd /initrd.img
boot
EOF
cat >"$root/boot/grub/early.cfg" <<EOF
search --no-floppy --fs-uuid --set=root $uuid
set prefix=(\$root)/boot/grub
EOF
modules='part_msdos part_gpt fat ext2 search search_fs_uuid normal configfile linux test echo'
for target in i386-pc x86_64-efi; do
	mkdir -p "$root/boot/grub/$target"
	cp "$root/usr/lib/grub/$target"/*.mod "$root/usr/lib/grub/$target"/*.lst "$root/boot/grub/$target"
done
chroot "$root" grub-mkimage -O i386-pc -c /boot/grub/early.cfg -p /boot/grub -o /boot/grub/core.img biosdisk $modules
chroot "$root" grub-mkimage -O x86_64-efi -c /boot/grub/early.cfg -p /boot/grub -o /boot/grub/bootx64.efi $modules
cp "$root/usr/lib/grub/i386-pc/boot.img" "$root/boot/grub/boot.img"
