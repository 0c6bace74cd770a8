# Runs the root file system in the image $1 as an unprivileged container with the MAC address $2.
# It prints a line when the image is mounted, starts the container when it has read a line, and stops it at the end of
# its input. It needs a mount namespace of its own.
set -eu
dir=/run/sauh-study-lxc
mkdir -p $dir/bare $dir/rootfs
cat >$dir/bare/config <<END
lxc.include = /usr/share/lxc/config/common.conf
lxc.include = /usr/share/lxc/config/userns.conf
lxc.idmap = u 0 100000 65536
lxc.idmap = g 0 100000 65536
lxc.rootfs.path = dir:$dir/rootfs
lxc.rootfs.options = idmap=container
lxc.mount.auto = sys:mixed cgroup:rw:force
lxc.apparmor.profile = unconfined
lxc.tty.max = 1
lxc.net.0.type = veth
lxc.net.0.name = eth0
lxc.net.0.link = vmbr0
lxc.net.0.flags = up
lxc.net.0.hwaddr = $2
END
mount -o loop "$1" $dir/rootfs
# Otherwise the node's page cache would answer most reads. A storage without direct I/O caches for Sauh too.
losetup --direct-io=on "$(findmnt --noheadings --output SOURCE $dir/rootfs)" || :
echo mounted
status=0
if read -r _; then
	lxc-start -P $dir -n bare --foreground </dev/null >&2 &
	read -r _ || :
	lxc-stop -P $dir -n bare --timeout 30 >&2 || status=$?
	wait
fi
umount $dir/rootfs
exit $status
