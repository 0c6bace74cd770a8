#!/bin/sh
# Installs what Sauh and its tests require, and prints what it changes. It is safe to run again. Debian's packages go
# into a separate system, /var/cache/sauh/system. Go, Node.js and other tools go to ~/.cache/sauh, or $SAUH_CACHE.
#
#   setup.sh go       Go, if the machine has no recent one
#   setup.sh web      Node.js, if the machine has no recent one, and the packages of the web UI
#   setup.sh lint     the linter (a few minutes once)
#   setup.sh lab      QEMU, LXC, Ceph, ZFS and the other packages of the lab
#   setup.sh test     lab, web, and the servers and the browser of the tests; without root, only web
#   setup.sh race     a C compiler, for the race detector
#   setup.sh study    lab, ffmpeg and the report tools
#   setup.sh files    lab, and libguestfs for restoring single files from a repository
#   setup.sh full     all that `make test-full` and `make bench` need
#   setup.sh iso      the tools that build the installer ISO
#   setup.sh node     on Debian 13, the packages of a node, on the host itself; elsewhere, lab
#   setup.sh remove   removes the system, the lab's images and the tools
set -eu
cd "$(dirname "$0")/.."

GO=${GO:-go}
CACHE=${SAUH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sauh}
PATH=$CACHE/go/bin:$CACHE/node/bin:$PATH:/usr/local/go/bin:/usr/sbin:/sbin

say() { printf 'setup: %s\n' "$*"; }
die() { printf 'setup: %s\n' "$*" >&2; exit 1; }
root() { [ "$(id -u)" = 0 ]; }
# lock NAME DESCRIPTOR creates the cache and waits for other runs, such as those of `make -j`.
lock() {
	mkdir -p "$CACHE" && touch "$CACHE/$1.lock" || die "cannot write to $CACHE: set SAUH_CACHE to another directory"
	eval "exec $2>\"\$CACHE/$1.lock\""
	flock "$2"
}
# older A B succeeds if version A is older than B.
older() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }
privileged() { scripts/prerequisites.sh --lab >/dev/null 2>&1; }

# Set-up replaces and removes directories with common names in the cache, so it must not hold the user's files.
if [ "$(basename "$CACHE")" != sauh ] && [ ! -e "$CACHE/.sauh-cache" ]; then
	[ -z "$(ls -A "$CACHE" 2>/dev/null)" ] || die "$CACHE has other files: set SAUH_CACHE to a new or empty directory"
	mkdir -p "$CACHE" && touch "$CACHE/.sauh-cache" || die "cannot write to $CACHE: set SAUH_CACHE to another directory"
fi

[ ! -r /etc/os-release ] || . /etc/os-release
. scripts/setup/apt.sh
. scripts/setup/system.sh
. scripts/setup/tools.sh

QEMU='qemu-system-x86 qemu-utils qemu-block-extra qemu-system-modules-spice ovmf swtpm'
CONTAINERS='lxc uidmap fuse3 e2fsprogs'
NETWORK='nftables dnsmasq-base iproute2 iputils-ping netbase slirp4netns curl openssh-client'
STORAGES='ceph-mon ceph-mgr ceph-osd ceph-common zfs-fuse nfs-ganesha-vfs rpcbind gdisk smartmontools xfsprogs'
# To build the probe guest, the probe container and Debian images.
IMAGES='syslinux syslinux-common mtools busybox-static mmdebstrap'
# openipmi has the simulated BMC.
LAB="$QEMU $CONTAINERS $NETWORK $STORAGES $IMAGES openipmi login procps xz-utils zstd lzop"
# LXC cannot confine a container without the parser.
if grep -qs Y /sys/module/apparmor/parameters/enabled; then LAB="$LAB apparmor"; fi
# The tests start these on loopback.
SERVERS='docker-registry openssh-server bind9 bind9-dnsutils slapd samba-ad-dc samba-ad-provision samba-dsdb-modules'
BROWSER='chromium virt-viewer xvfb libatomic1'
TESTS="$SERVERS $BROWSER git make openssl qemu-guest-agent rsync vim bzip2 restic"
TESTS="$TESTS lvm2 thin-provisioning-tools btrfs-progs promtool gpg gpg-agent"
COMPILER='gcc libc6-dev'
STUDY='ffmpeg pandoc librsvg2-bin weasyprint fonts-liberation fonts-dejavu-core'
# libguestfs builds its appliance from an installed kernel.
FILES='guestfish libguestfs-xfs linux-image-cloud-amd64'
ISO='mmdebstrap squashfs-tools xorriso mtools cpio xz-utils zstd'

lab() {
	install_in_system $LAB "$@"
	for module in overlay fuse tun loop; do
		if ! grep -qw $module /proc/filesystems /proc/misc /proc/devices && modprobe -q $module 2>/dev/null; then
			say "loaded the kernel module $module"
		fi
	done
}

tests() {
	if privileged; then
		lab $TESTS "$@"
		modprobe -q dm_thin_pool 2>/dev/null || true # LVM cannot load it in the system, which lacks the host's modules
	fi
	install_minio
	scripts/setup.sh web || say "continuing without the tests of the web UI"
}

remove() {
	if root; then
		[ -z "$(ls /run/sauh-lab 2>/dev/null)" ] ||
			die "these labs need the system: $(basename -s .json /run/sauh-lab/* | xargs). Remove each with" \
				"'sudo bin/sauh lab down --name NAME'"
		(
			cd ${SYSTEM%/*} 2>/dev/null || exit 0
			# Rename it first, so that an interruption leaves no incomplete system at the usual path.
			[ ! -d system ] || flock system.lock mv system system.$$
			rm -rf --one-file-system system.* lab images iso machines openzfs
		)
		rmdir ${SYSTEM%/*} /var/lib/sauh-lab 2>/dev/null || true
	elif [ -e $SYSTEM ]; then
		die "removing $SYSTEM requires root privileges: use sudo"
	fi
	(
		cd "$CACHE" 2>/dev/null || exit 0
		rm -rf go go.part node node.part tools minio opentofu releases apt.log apt.pending apt.lock go.lock web.lock \
			.sauh-cache
	)
	rmdir "$CACHE" 2>/dev/null || true
}

case "${1:-lab}" in
go) install_go ;;
web) install_web ;;
lint) install_go; install_linter ;;
lab) lab ;;
test) tests ;;
race) if privileged; then lab $TESTS $COMPILER; else command -v gcc >/dev/null || install_on_host $COMPILER; fi ;;
study) lab $STUDY ;;
files) lab $FILES ;;
full)
	tests $COMPILER $STUDY $FILES $ISO fence-agents python3 fio postgresql prometheus
	if privileged; then install_packer; fi
	install_opentofu
	;;
iso) install_in_system $ISO ;;
node)
	if [ "${ID:-} ${VERSION_ID:-}" != 'debian 13' ]; then
		say "nodes require Debian 13, so this machine is prepared for the lab only"
		lab
	else
		install_on_host $QEMU $CONTAINERS $IMAGES nftables dnsmasq-base iproute2 iputils-ping login procps xz-utils zstd
	fi
	;;
remove) remove ;;
*) die "unknown command '$1': use go, web, lint, lab, test, race, study, files, full, iso, node or remove" ;;
esac
