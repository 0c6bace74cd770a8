# The boot script "sauh-iso" of initramfs-tools: it mounts the system on the ISO, with changes in memory. It mounts no
# other device, because even a read-only mount can replay a journal.

mount_top() { :; }
mount_premount() { :; }
mount_bottom() { :; }

mountroot() {
	device=/dev/disk/by-label/SAUH_INSTALL
	dir=/run/sauh-iso
	modprobe -a isofs loop squashfs overlay
	mkdir -p $dir/medium $dir/system $dir/changes

	waited=0
	until [ -e $device ]; do
		[ $((waited += 1)) -le 120 ] ||
			panic "The Sauh ISO was not found. Write it to the USB drive unchanged, as with dd."
		sleep 1
	done
	udevadm settle # the label of a USB drive moves to its partition
	busybox mount -t iso9660 -o ro $device $dir/medium &&
		busybox mount -t squashfs -o ro,loop $dir/medium/sauh/system.squashfs $dir/system &&
		busybox mount -t tmpfs -o mode=755 changes $dir/changes &&
		mkdir $dir/changes/upper $dir/changes/work &&
		busybox mount -t overlay -o lowerdir=$dir/system,upperdir=$dir/changes/upper,workdir=$dir/changes/work \
			root "$rootmnt" &&
		# In memory, the installer can reboot the machine after the medium is removed.
		cp $dir/medium/sauh/sauh-installer "$rootmnt/usr/sbin/" &&
		cp $dir/medium/sauh/sauh-installer.service "$rootmnt/etc/systemd/system/" ||
		panic "The Sauh ISO cannot be read. Check its checksum, and write it again."

	ln -s /dev/null "$rootmnt/etc/udev/rules.d/69-lvm.rules"
	ln -s /dev/null "$rootmnt/etc/systemd/system/lvm2-monitor.service"
}
