#!/bin/sh
# The init of the probe container. BusyBox's own init pauses for two seconds at shutdown, which would distort
# measurements. Nothing needs to be synced first: the node unmounts the file system.
export PATH=/sbin:/bin HOME=/root
trap 'poweroff -f -n' PWR USR1 USR2
trap 'reboot -f -n' INT TERM

mount -t tmpfs -o mode=755 run /run
mkdir -p /run/network
[ ! -s /etc/hostname ] || hostname -F /etc/hostname

respawn() { while :; do
	"$@"
	sleep 1
done; }

respawn sauh-guest container /var/lib/probe/disk &
for terminal in /dev/console /dev/tty[1-9]; do
	if [ -c "$terminal" ]; then respawn getty -n -i -l /bin/sh 38400 "$terminal" & fi
done
{
	ifup -af
	# Tell switches and neighbors where the addresses are now.
	ip -o -4 address show scope global | while read -r _ device _ address _; do
		arping -q -U -c 1 -w 1 -I "$device" "${address%/*}" &
	done
} &
wait
