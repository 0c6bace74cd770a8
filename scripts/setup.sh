#!/bin/sh
# Installs the packages that Sauh and its tests require, on Debian 12 and 13, and prints what it installs. It is safe
# to run again: installed packages are left alone. On other distributions, it checks for the lab's programs instead.
#
#   setup.sh lab       QEMU, LXC and the other packages for the lab (apt)
#   setup.sh run       lab, and the packages for the tests (apt)
#   setup.sh storages  Ceph, ZFS, LVM, restic, and NFS, SFTP and S3 servers, for tests and benchmarks (apt, conda-forge)
#   setup.sh up [STORAGE]  run, and what `make up` needs for dir, zfs, ceph or nfs (apt)
#   setup.sh images    run, and mmdebstrap for `sauh image build` (apt)
#   setup.sh clients   run, fence_pve and, on Debian 12, Packer, for `make clients-test` (apt)
#   setup.sh study     storages, and ffmpeg and the report tools for `sauh study` (apt)
#   setup.sh web       the packages of the web UI (npm), and Node.js if it is missing or too old
#   setup.sh browser   web, Chromium, and a SPICE viewer with an X server (apt)
#   setup.sh lint      the linter, into ~/.cache/sauh/tools (Go module proxy, a few minutes once)
set -eu
cd "$(dirname "$0")/.."

GO=${GO:-go}
GOLANGCI_VERSION=v2.15.0
NODE_VERSION=22
MINIO_VERSION=2025.01.20.14.49.07
CACHE=${SAUH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sauh}
TOOLS=$CACHE/tools

say() { printf 'setup: %s\n' "$*"; }
die() { printf 'setup: %s\n' "$*" >&2; exit 1; }

[ ! -r /etc/os-release ] || . /etc/os-release
PATH=$PATH:/usr/sbin:/sbin

# For the lab: firewall and network tools, and the probe guest's boot loader.
LAB='nftables iproute2 iputils-ping syslinux syslinux-common mtools xz-utils ca-certificates'
# For containers. The probe container is built from BusyBox.
CONTAINERS='lxc uidmap fuse3 e2fsprogs zstd busybox-static'
# For the tests: a compiler for the race detector, a simulated BMC (ipmi_sim), the guest agent, UEFI and TPM support,
# tools for testing the configuration file system, and the compressor of old backups.
TESTS='gcc libc6-dev openipmi qemu-guest-agent ovmf swtpm rsync vim lzop'
# On Debian 12 from bookworm-backports: its QEMU 7.2 corrupts guests that are migrated without KVM.
QEMU='qemu-system-x86 qemu-utils'
# What the lab cannot do without on another distribution.
PROGRAMS='qemu-system-x86_64 qemu-img nft ip ping syslinux mcopy dpkg-deb xz'

debian() { [ "${ID:-}" = debian ]; }
bookworm() { debian && [ "${VERSION_ID:-}" = 12 ]; }

missing() {
	for p in "$@"; do
		dpkg-query -W -f='${Status}\n' "$p" 2>/dev/null | grep -q '^install ok installed' || printf '%s ' "$p"
	done
}

qemu_major() {
	qemu-system-x86_64 --version 2>/dev/null | sed -n 's/^QEMU emulator version \([0-9]*\)\..*/\1/p'
}

# apt_install PACKAGE... installs or upgrades packages.
apt_install() {
	[ "$(id -u)" = 0 ] || die "installing packages requires root privileges: use sudo"
	export DEBIAN_FRONTEND=noninteractive
	from=
	# QEMU's modules must be as new as QEMU itself.
	if bookworm && [ "${1#qemu-}" != "$1" ] && [ "$1" != qemu-guest-agent ]; then
		from='-t bookworm-backports'
		if ! grep -rqs 'bookworm-backports' /etc/apt/sources.list /etc/apt/sources.list.d; then
			say "adding the bookworm-backports repository in /etc/apt/sources.list.d/sauh-backports.list"
			echo 'deb http://deb.debian.org/debian bookworm-backports main' >/etc/apt/sources.list.d/sauh-backports.list
		fi
	fi
	say "installing: $*"
	apt-get update -qq || say "apt-get update reported errors; continuing with the existing package lists"
	apt-get install -y -qq --no-install-recommends $from "$@" >/dev/null
}

# install_missing PACKAGE... installs those that are missing. On another distribution, it only names them.
install_missing() {
	want=$(missing "$@")
	if [ -z "$want" ]; then
		return
	elif debian; then
		apt_install $want
	else
		say "not on Debian, so install these yourself if a command asks for them: $want"
	fi
}

check_programs() {
	absent=
	for p in $PROGRAMS; do command -v "$p" >/dev/null || absent="$absent $p"; done
	[ -z "$absent" ] || die "these programs are missing:$absent. Packages are installed automatically only on Debian;" \
		"on ${PRETTY_NAME:-this system}, install the equivalents of: $QEMU $LAB dpkg"
	[ "$(qemu_major)" -ge 8 ] || say "without KVM, live migration requires QEMU 8 or later"
}

containers() {
	# Without this drop-in, installing LXC would add a bridge, a DHCP server and NAT to this machine.
	if debian && [ -n "$(missing lxc)" ] && [ "$(id -u)" = 0 ]; then
		install -D -m 644 packaging/conf/lxc-net.conf /etc/systemd/system/lxc-net.service.d/sauh.conf
	fi
	install_missing $CONTAINERS
	# LXC cannot confine a container without the parser.
	if grep -qs Y /sys/module/apparmor/parameters/enabled; then install_missing apparmor; fi
	[ "$(id -u)" = 0 ] || return 0
	grep -qw loop /proc/devices || modprobe -q loop || say "the kernel has no loop devices, so containers cannot start"
	for ids in /etc/subuid /etc/subgid; do
		if debian && ! grep -qsx root:100000:65536 $ids; then
			say "adding root:100000:65536 to $ids"
			[ -z "$(tail -c 1 $ids 2>/dev/null)" ] || echo >>$ids
			echo root:100000:65536 >>$ids
		fi
	done
}

lab() {
	if debian; then
		install_missing $LAB
		major=$(qemu_major)
		if [ -n "$(missing $QEMU)" ] || [ "${major:-0}" -lt 10 ]; then apt_install $QEMU; fi
	else
		check_programs
	fi
	containers
	say "using $(qemu-system-x86_64 --version | head -n 1)"
}

run() {
	lab
	install_missing $TESTS
}

CEPH='ceph-mon ceph-mgr ceph-osd ceph-common'
NFS='nfs-ganesha-vfs rpcbind'
DISKS='gdisk smartmontools xfsprogs'
STUDY='ffmpeg pandoc librsvg2-bin weasyprint fonts-liberation fonts-dejavu-core'

# Keep an existing OpenZFS installation: the zfs-fuse package would replace it.
install_zfs() { command -v zfs >/dev/null || install_missing zfs-fuse; }

# The tests of backup repositories start these servers themselves, on loopback.
repository_servers() {
	if debian && [ -n "$(missing openssh-server)" ] && [ "$(id -u)" = 0 ]; then
		say "creating /etc/ssh/sshd_not_to_be_run, so that installing OpenSSH's server does not start it"
		install -D -m 644 /dev/null /etc/ssh/sshd_not_to_be_run
	fi
	install_missing openssh-server
	if [ -x "$CACHE/minio/bin/minio" ]; then
		return
	elif command -v micromamba >/dev/null; then
		say "installing MinIO $MINIO_VERSION from conda-forge into $CACHE/minio"
		micromamba create -q -y -p "$CACHE/minio" -c conda-forge "minio-server=$MINIO_VERSION" >/dev/null
	else
		say "the S3 tests are skipped without MinIO: install micromamba, or copy MinIO to $CACHE/minio/bin/minio"
	fi
}

storages() {
	repository_servers
	install_missing $CEPH $NFS $DISKS lvm2 thin-provisioning-tools btrfs-progs curl restic
	install_zfs
	install_missing qemu-block-extra qemu-system-modules-spice
}

# Every lab gets ZFS and Ceph, because you can set them up later in the web UI.
up() {
	case "$1" in
	'' | dir | zfs | ceph) install_missing curl $CEPH $DISKS ;;
	nfs) install_missing curl $CEPH $DISKS $NFS ;;
	*) die "unknown storage '$1': use dir, zfs, ceph or nfs" ;;
	esac
	install_zfs
	install_missing qemu-block-extra qemu-system-modules-spice
}

# The tests skip a client that is not installed. Only Debian 12 is known to have the Packer that they are written for.
clients() {
	install_missing fence-agents python3
	if bookworm; then install_missing packer; fi
}

lint() {
	command -v "$GO" >/dev/null || die "Go is not installed: https://go.dev/dl, version $(sed -n 's/^go //p' go.mod) or newer"
	if ! "$TOOLS/golangci-lint" version 2>/dev/null | grep -q "${GOLANGCI_VERSION#v}"; then
		say "building golangci-lint $GOLANGCI_VERSION into $TOOLS (about three minutes, once)"
		mkdir -p "$TOOLS"
		GOFLAGS='' GOBIN=$TOOLS "$GO" install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$GOLANGCI_VERSION"
	fi
}

# The build tools need Node.js 20.19 or 22.12 and later. Debian 12 has Node.js 18.
node_works() {
	node -e 'const [a, b] = process.versions.node.split(".").map(Number)
		process.exit(a > 22 || a === 22 && b >= 12 || a === 20 && b >= 19 ? 0 : 1)' 2>/dev/null
}

web() {
	PATH=$CACHE/node/bin:$PATH
	if ! node_works && command -v micromamba >/dev/null; then
		say "installing Node.js $NODE_VERSION from conda-forge into $CACHE/node"
		micromamba create -q -y -p "$CACHE/node" -c conda-forge "nodejs=$NODE_VERSION" >/dev/null
	fi
	node_works || die "the web UI's checks need Node.js 20.19 or later: unpack Node.js $NODE_VERSION from https://nodejs.org so that $CACHE/node/bin/node exists, or put it in root's PATH"
	# The copy of the lock file records what is installed.
	cmp -s web/package-lock.json web/node_modules/.installed-lock.json && return
	say "installing the packages of the web UI"
	npm --prefix web ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
	cp web/package-lock.json web/node_modules/.installed-lock.json
}

case "${1:-run}" in
lab) lab ;;
run) run ;;
storages) run; storages ;;
up) run; up "${2:-}" ;;
images) run; install_missing mmdebstrap ;;
clients) run; clients ;;
study) run; storages; install_missing $STUDY ;;
web) web ;;
browser) web; install_missing chromium virt-viewer xvfb ;;
lint) lint ;;
*) die "unknown command '$1': use lab, run, storages, up, images, clients, study, web, browser or lint" ;;
esac
