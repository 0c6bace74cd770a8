# Boot script of a lab node, written by `sauh lab quickstart`: serves the pool "tank" from a sparse file.
set -eu
image=/var/lib/sauh/tank.img
if ! zpool list >/dev/null 2>&1; then
	umount -l /tank 2>/dev/null || true # left by a daemon that was killed
	mkdir -p /run/zfs /run/lock/zfs /var/lib/zfs /etc/zfs
	: >/etc/zfs/zfsrc                   # Debian's settings cache file attributes for an hour
	rm -f /var/lib/zfs/zpool.cache      # it may name the host's pools
	setsid zfs-fuse -n --no-kstat-mount -m 64 -a 0 -e 0 </dev/null >>/var/log/sauh/zfs-fuse.log 2>&1 &
	for _ in $(seq 600); do
		zpool list >/dev/null 2>&1 && break
		sleep 0.1
	done
fi
# The marker exists only while the pool is being created, so a pool with data is never overwritten.
[ -e $image ] || touch $image.creating
if zpool list tank >/dev/null 2>&1; then
	:
elif [ -e $image.creating ]; then
	truncate -s 32G $image
	zpool create -f -O atime=off -m /tank tank $image
else
	zpool import -f -d "$(dirname $image)" tank
fi
rm -f $image.creating
