# Follows zfs.sh: creates the pool "tank" in a sparse file, unless the node has such a pool.
if ! zpool list tank >/dev/null 2>&1; then
	# The marker exists only while the pool is being created, so a pool with data is never overwritten.
	[ -e $image ] || touch $image.creating
	if [ ! -e $image.creating ]; then
		echo "cannot import the pool tank: delete $image in the node to start with an empty pool" >&2
		exit 1
	fi
	truncate -s 32G $image
	zpool create -f -O atime=off -m /tank tank $image
fi
rm -f $image.creating
