#!/bin/sh
# Lists all prerequisites of the lab that are missing and cannot be installed, and reports the features that this
# kernel lacks. It changes nothing.
#
#   prerequisites.sh [STORAGE [API_PORT]]   for `make up`
#   prerequisites.sh --lab                  for a lab that forwards no ports
#   prerequisites.sh --tests                the same, worded for tests, which continue without a lab
#   prerequisites.sh --install              for `make install`
set -u
cd "$(dirname "$0")/.."

PATH=$PATH:/usr/sbin:/sbin
storage=${1:-dir}
port_given=${2:-}
port=${port_given:-8006}
problems=

problem() { problems="$problems  - $*
"; }

# older A B succeeds if version A is older than B.
older() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }

check_system() {
	[ "$(uname -sm)" = 'Linux x86_64' ] ||
		problem "this is $(uname -sm): use Linux on x86_64, for example in a virtual machine"
	[ ! -r /etc/os-release ] || . /etc/os-release
	case "${ID:-} ${ID_LIKE:-}" in
	'debian '*)
		! older "${VERSION_ID:-12}" 12 || problem "${PRETTY_NAME:-this Debian} is too old: use Debian 12 or 13"
		;;
	'ubuntu '*)
		! older "${VERSION_ID:-24.04}" 24.04 || problem "${PRETTY_NAME:-this Ubuntu} is too old: use Ubuntu 24.04"
		;;
	*debian* | *ubuntu*) ;;
	*)
		command -v mmdebstrap >/dev/null ||
			problem "the lab builds its Debian system with mmdebstrap: install it and Debian's archive keyring"
		;;
	esac
	if older "$(uname -r)" 5.14; then problem "Linux $(uname -r) has no cgroup.kill: boot Linux 5.14 or newer"; fi
}

# has_module NAME succeeds if the kernel has the feature, or a module that setup.sh can load.
has_module() { grep -qw "$1" /proc/filesystems /proc/misc || modprobe -qn "$1" 2>/dev/null; }

check_kernel() {
	cgroups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
	[ -n "$cgroups" ] || problem "cgroup v2 is not mounted: run 'mount -t cgroup2 none /sys/fs/cgroup'"
	for module in overlay fuse tun; do
		has_module $module || problem "the kernel lacks the module $module: boot your distribution's standard kernel"
	done
	privileged='if this is a container, start it with --privileged'
	if [ "$(id -u)" != 0 ]; then
		problem "the lab needs root: run the command with sudo"
	elif ! grep -q '^ *0  *0  *4294967295$' /proc/self/uid_map; then
		problem "this is root of a user namespace: use a virtual machine or a privileged container"
	elif ! unshare --mount --net --pid --fork true 2>/dev/null; then
		problem "root cannot create namespaces: $privileged"
	else
		[ -z "$cgroups" ] || [ -w "$cgroups" ] || problem "$cgroups is read-only: $privileged"
		for device in /dev/fuse /dev/net/tun; do
			[ -c $device ] || problem "$device is missing: run 'modprobe ${device##*/}'; $privileged"
		done
	fi
}

# lacks OPTION succeeds if the kernel's configuration is available and does not have the option.
lacks() {
	config=$(cat "/boot/config-$(uname -r)" 2>/dev/null || zcat /proc/config.gz 2>/dev/null) &&
		! echo "$config" | grep -q "^CONFIG_$1="
}

# WSL2 lacks the first two of these.
report_kernel_limits() {
	if lacks NF_TABLES_BRIDGE; then
		echo "note: this kernel has no nftables for bridges, so guest and node firewalls do not work in the lab"
	fi
	if lacks MPTCP; then
		echo "note: this kernel has no Multipath TCP, so a migration uses one network, also with --multipath"
	fi
	if lacks NF_TABLES_BRIDGE && { lacks NF_TABLES_NETDEV || lacks NETFILTER_EGRESS; }; then
		echo "note: this kernel has no nftables egress hook either (Linux 5.16)," \
			"so the lab cannot partition its networks"
	fi
	if lacks VXLAN; then
		echo "note: this kernel has no VXLAN, so private guest networks do not work in the lab"
	fi
	if lacks BLK_DEV_LOOP; then
		echo "note: this kernel has no loop devices, so the lab has no containers and no spare disks"
	fi
}

check_storage() {
	case "$storage" in
	dir | zfs | ceph | nfs) ;;
	*)
		problem "STORAGE=$storage is not a storage back end: use zfs, ceph or nfs," \
			"or dir for the lab's shared directory"
		;;
	esac
}

check_options() {
	case ${IMAGES:-} in
	'' | publisher | build) ;;
	*) problem "IMAGES=$IMAGES is not valid: use publisher or build" ;;
	esac
	case ${INTERNET:-} in
	'' | 0 | 1) ;;
	*) problem "INTERNET=$INTERNET is not valid: use 1 or 0" ;;
	esac
}

# lab_ports prints the ports that the running lab forwards.
lab_ports() {
	timeout 30 /var/lib/sauh-lab/room/sauh lab status -o json 2>/dev/null |
		sed -n 's/.*"forward": *"127.0.0.1:\([0-9]*\)".*/\1/p'
}

check_ports() {
	case "$port" in
	0* | *[!0-9]* | ??????*) first=0 ;;
	*) first=$port ;;
	esac
	if [ "$first" -lt 1 ] || [ "$first" -gt 65533 ]; then
		problem "API_PORT=$port is not the first of three ports: use a number from 1 to 65533"
		return
	fi
	# Only root can query a running lab's ports.
	[ "$(id -u)" = 0 ] || [ ! -e /run/sauh-lab/room.json ] || return 0
	# Without API_PORT, a running lab keeps its current ports.
	held=$(lab_ports)
	[ -z "$held" ] || [ -n "$port_given" ] || return 0
	for p in "$first" $((first + 1)) $((first + 2)); do
		if echo "$held" | grep -qx "$p"; then continue; fi
		# A socket that listens (state 0A) on 127.0.0.1 or on all addresses.
		if grep -Eqs "^ *[0-9]+: (0100007F|0+):$(printf %04X "$p") [0:]+ 0A " /proc/net/tcp /proc/net/tcp6; then
			problem "port $p is in use: stop the process that uses it (see 'ss -ltnp sport = $p')," \
				"or choose three other ports with API_PORT=$((first < 60000 ? first + 1000 : 8006))"
		fi
	done
}

check_system
if [ "$storage" = --install ]; then
	qemu=$(qemu-system-x86_64 --version 2>/dev/null | sed -n 's/^QEMU emulator version \([0-9.]*\).*/\1/p')
	if [ -e /etc/sauh/agent.json ] && older "${qemu:-10.0.11}" 10.0.11; then
		echo "This node would start no guests with its QEMU $qemu: first upgrade it to the current Debian 13," \
			"as docs/how-to/upgrade.md describes." >&2
		exit 1
	fi
	exit 0
fi
check_kernel
heading='Nothing was installed or built. Fix this first:'
case $storage in
--lab) ;;
--tests) heading='No lab can run here, so the tests that need one are left out:' ;;
*) check_storage; check_options; check_ports ;;
esac
if [ -n "$problems" ]; then
	printf '%s\n%s' "$heading" "$problems" >&2
	exit 1
fi
report_kernel_limits
