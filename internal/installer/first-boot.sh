#!/bin/sh
# Runs at each boot of a machine that was installed from the ISO, until `sauh init` has succeeded. It then creates or
# joins the cluster, and deletes itself. Errors appear above the login prompt.
set -u
dir=$(cd "${0%/*}" && pwd)
root=${dir%/var/lib/*}
notice=$root/etc/issue.d/sauh-setup.issue
. "$dir/settings"

# report TITLE OUTPUT REMEDY. agetty interprets backslashes.
report() {
	printf '%s\n' "$@" >&2
	{ echo "$1" && printf '%s\n' "$2" | tail -n 4 && printf '%s\n\n' "$3"; } | fold -s -w 79 |
		sed 's/\\/\\\\/g' >"$notice"
}
trap 'agetty --reload' EXIT

# The hardware clock may keep local time. Give chrony a minute to correct it before certificates are created.
chronyc waitsync 60 1 0 1 >/dev/null || echo "The clock is not synchronized; continuing." >&2

# Status 3 means that the node works, but doctor has findings.
output=$(sauh init --yes --node "$NODE" --mgmt "$MGMT" --cluster "$CLUSTER" --cluster-nic "$CLUSTER_NIC" 2>&1)
case $? in
0 | 3) printf '%s\n' "$output" ;;
*)
	report "Sauh could not set up this node:" "$output" "Log in as root, correct this, and reboot."
	exit 1
	;;
esac

enter_cluster() {
	if sauh cluster status >/dev/null 2>&1; then
		return # already done at an earlier boot or in the web UI
	elif [ -n "$CLUSTER_NAME" ]; then
		sauh cluster create "$CLUSTER_NAME" --ha-profile "$HA_PROFILE" >/dev/null # it prints a password
	elif [ -n "$JOIN_KEY" ]; then
		printf '%s\n' "$JOIN_KEY" | sauh cluster join - >/dev/null
	fi
}

# A switch port may not forward yet, the clock may not be synchronized yet, and another node may be joining.
attempts=20
until output=$(enter_cluster 2>&1); do
	if [ $((attempts -= 1)) -eq 0 ]; then
		report "This node could not enter its cluster:" "$output" \
			"Correct this, and create or join the cluster in the web UI. To remove this notice: rm ${notice#"$root"}"
		break
	fi
	report "This node is not in its cluster yet:" "$output" "It tries again for a few minutes."
	agetty --reload
	sleep 15
done
[ $attempts -eq 0 ] || rm -f "$notice"
rm -rf "$dir" "$root/etc/systemd/system/sauh-first-boot.service" \
	"$root/etc/systemd/system/multi-user.target.wants/sauh-first-boot.service"
