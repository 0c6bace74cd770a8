# Boot script of a lab node. In place of systemd, this part mounts the directories that were created on
# the node's spare disks.
set -eu
for unit in /etc/systemd/system/mnt-pve-*.mount; do
	grep -qs '^What=/dev/disk/by-id/lab-' "$unit" || continue
	where=$(sed -n 's/^Where=//p' "$unit")
	mountpoint -q "$where" || mount "$(sed -n 's/^What=//p' "$unit")" "$where" || true
done
