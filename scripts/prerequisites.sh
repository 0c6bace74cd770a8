#!/bin/sh
# Checks the prerequisites that `make up` cannot install, and lists all that are missing. It changes nothing.
#
#   prerequisites.sh [STORAGE [API_PORT]]
set -u
cd "$(dirname "$0")/.."

GO=${GO:-go}
PATH=$PATH:/usr/sbin:/sbin
storage=${1:-dir}
port_given=${2:-}
port=${port_given:-8006}
problems=

problem() { problems="$problems  - $*
"; }

# older A B succeeds if version A is older than B.
older() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }

check_go() {
	want=$(sed -n 's/^go //p' go.mod)
	remedy="install Go $want or newer into /usr/local/go (https://go.dev/dl)"
	if ! command -v "$GO" >/dev/null; then
		problem "Go is not installed, or not in root's PATH: $remedy"
		return
	fi
	# Go 1.21 and later download the version that go.mod names, if they can.
	have=$("$GO" env GOVERSION 2>/dev/null || GOTOOLCHAIN=local "$GO" env GOVERSION 2>/dev/null)
	have=${have#go}
	if older "${have:-0}" "$want"; then problem "Go ${have:-(unknown version)} is too old: $remedy"; fi
}

check_system() {
	[ "$(uname -sm)" = 'Linux x86_64' ] ||
		problem "this is $(uname -sm): use Linux on x86_64, for example in a virtual machine"
	[ ! -r /etc/os-release ] || . /etc/os-release
	if [ "${ID:-}" = debian ]; then
		if older "${VERSION_ID:-12}" 12; then problem "${PRETTY_NAME:-this Debian} is too old: use Debian 12 or 13"; fi
	elif [ -z "${SAUH_LAB_KERNEL:-}" ] && ! apt-cache show linux-image-cloud-amd64 >/dev/null 2>&1; then
		problem "the lab's guests boot a Debian kernel: download the package that" \
			"https://packages.debian.org/stable/linux-image-cloud-amd64 depends on, and set SAUH_LAB_KERNEL to its path"
	fi
	if older "$(uname -r)" 5.14; then problem "Linux $(uname -r) has no cgroup.kill: boot Linux 5.14 or newer"; fi
}

check_kernel() {
	cgroups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)
	[ -n "$cgroups" ] || problem "cgroup v2 is not mounted: run 'mount -t cgroup2 none /sys/fs/cgroup'"
	grep -qw overlay /proc/filesystems || problem "overlayfs is not loaded: run 'modprobe overlay'"
	{ [ -c /dev/fuse ] && grep -qw fuse /proc/filesystems; } || problem "FUSE is not available: run 'modprobe fuse'"
	[ -c /dev/net/tun ] || problem "/dev/net/tun is missing: run 'modprobe tun'"
	if [ "$(id -u)" != 0 ]; then
		problem "the lab needs root: run 'sudo make up'"
		return
	fi
	privileged='if this is a container, start it with --privileged'
	unshare --mount --net --pid --fork true 2>/dev/null || problem "root cannot create namespaces: $privileged"
	[ -z "$cgroups" ] || [ -w "$cgroups" ] || problem "$cgroups is read-only: $privileged"
}

check_storage() {
	case "$storage" in
	dir | ceph | nfs) ;;
	zfs)
		if command -v zfs >/dev/null && ! command -v zfs-fuse >/dev/null; then
			problem "STORAGE=zfs needs the package zfs-fuse, which would replace this machine's OpenZFS: use another STORAGE"
		fi
		;;
	*) problem "STORAGE=$storage is not a storage back end: use zfs, ceph or nfs, or dir for the lab's shared directory" ;;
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
	# Only root can ask a running lab which ports are its own.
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
check_kernel
check_go
check_storage
check_ports
if [ -n "$problems" ]; then
	printf 'Nothing was installed or built. Fix this first:\n%s' "$problems" >&2
	exit 1
fi
