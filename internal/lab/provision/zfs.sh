# Follows mounts.sh: starts ZFS and imports the node's pools.
image=/var/lib/sauh/tank.img
if ! zpool list >/dev/null 2>&1; then
	command -v zfs-fuse >/dev/null
	awk '$3 ~ /zfs/ {print $2}' /proc/mounts | xargs -r umount -l || true # left by a daemon that was killed
	mkdir -p /run/zfs /run/lock/zfs /var/lib/zfs /etc/zfs
	: >/etc/zfs/zfsrc              # Debian's settings cache file attributes for an hour
	rm -f /var/lib/zfs/zpool.cache # it may name the host's pools
	setsid sauh lab internal zfs-fuse -n --no-kstat-mount -m 64 -a 0 -e 0 </dev/null >>/var/log/sauh/zfs-fuse.log 2>&1 &
	for _ in $(seq 600); do
		zpool list >/dev/null 2>&1 && break
		sleep 0.1
	done
	zpool list >/dev/null
	# Not /dev itself: the search opens every file, and opening the watchdog arms it.
	[ ! -d /dev/disk/by-id ] || zpool import -a -f -d /dev/disk/by-id || true
fi
if [ -e $image ] && [ ! -e $image.creating ] && ! zpool list tank >/dev/null 2>&1; then
	zpool import -f -d "$(dirname $image)" tank || true
fi
