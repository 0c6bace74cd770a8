#!/bin/sh
# Installs what Sauh and its tests require, and prints what it changes. It is safe to run again. Packages come from apt
# on Debian and Ubuntu, and none of their services is started; on other distributions it checks for the lab's programs.
# Go, Node.js and other tools go to ~/.cache/sauh, or $SAUH_CACHE.
#
#   setup.sh go        Go, if the machine has no recent one
#   setup.sh lab       QEMU, LXC and the other packages for the lab
#   setup.sh up [STORAGE]  lab, and what `make up` needs for dir, zfs, ceph or nfs
#   setup.sh run       lab, and the packages for the tests
#   setup.sh storages  run, Ceph, ZFS, LVM, restic, and NFS, SFTP and S3 servers, for tests and benchmarks
#   setup.sh test      storages, browser and LDAP and DNS servers; without root, only what needs none
#   setup.sh race      a C compiler, for the race detector
#   setup.sh images    run, mmdebstrap for `sauh image build`, and an SSH client
#   setup.sh iso       the tools that build the installer ISO
#   setup.sh clients   run, fence_pve, OpenTofu and, on Debian 12, Packer, for `make clients-test`
#   setup.sh study     storages, and ffmpeg and the report tools for `sauh study`
#   setup.sh files     lab, and libguestfs for restoring single files from a repository
#   setup.sh web       Node.js, if the machine has no recent one, and the packages of the web UI
#   setup.sh browser   web, Chromium, and a SPICE viewer with an X server
#   setup.sh lint      the linter (a few minutes once)
set -eu
cd "$(dirname "$0")/.."

GO=${GO:-go}
CACHE=${SAUH_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/sauh}
PATH=$CACHE/go/bin:$CACHE/node/bin:$PATH:/usr/local/go/bin:/usr/sbin:/sbin
optional= # if set, packages are only named without root

say() { printf 'setup: %s\n' "$*"; }
die() { printf 'setup: %s\n' "$*" >&2; exit 1; }
root() { [ "$(id -u)" = 0 ]; }
# lock NAME DESCRIPTOR creates the cache and waits for other runs, as those of `make -j`.
lock() {
	mkdir -p "$CACHE" && touch "$CACHE/$1.lock" || die "cannot write to $CACHE: set SAUH_CACHE to another directory"
	eval "exec $2>\"\$CACHE/$1.lock\""
	flock "$2"
}
# older A B succeeds if version A is older than B.
older() { [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }

[ ! -r /etc/os-release ] || . /etc/os-release
. scripts/setup/apt.sh
. scripts/setup/tools.sh
trap 'exit 130' INT TERM HUP # so that the EXIT trap runs

# For the lab: firewall and network tools, DHCP and DNS for guests, and the probe guest's boot loader.
LAB='nftables dnsmasq-base iproute2 iputils-ping procps syslinux syslinux-common mtools xz-utils ca-certificates'
# For containers. The probe container is built from BusyBox.
CONTAINERS='lxc uidmap fuse3 e2fsprogs zstd busybox-static'
# A simulated BMC (ipmi_sim), UEFI and TPM support, and the compressor of old backups.
OPTIONS='openipmi ovmf swtpm lzop'
# To build Debian images, and to log in to a guest.
BUILDER='mmdebstrap debian-archive-keyring openssh-client'
# For the tests: the guest agent, tools for the configuration file system, an OCI registry and the lab's way out.
TESTS='qemu-guest-agent rsync vim docker-registry bzip2 slirp4netns'
# The tests of realms and of ACME start these servers on loopback.
DIRECTORIES='bind9 bind9-dnsutils slapd samba-ad-dc samba-ad-provision samba-dsdb-modules samba-vfs-modules openssl'
CEPH='ceph-mon ceph-mgr ceph-osd ceph-common'
NFS='nfs-ganesha-vfs rpcbind netbase'
DISKS='gdisk smartmontools xfsprogs'
# The tests of backup repositories start OpenSSH's server themselves, on loopback.
STORAGES="$CEPH $NFS $DISKS lvm2 thin-provisioning-tools btrfs-progs curl restic openssh-server"
STUDY='ffmpeg pandoc librsvg2-bin weasyprint fonts-liberation fonts-dejavu-core'
QEMU='qemu-system-x86 qemu-utils'
QEMU_MODULES='qemu-block-extra qemu-system-modules-spice'
# What the lab cannot do without.
PROGRAMS='qemu-system-x86_64 qemu-img nft dnsmasq ip ping syslinux mcopy dpkg-deb xz'

# Keep an existing OpenZFS installation: the zfs-fuse package would replace it.
command -v zfs >/dev/null && ZFS= || ZFS=zfs-fuse
# On Ubuntu, Chromium is a snap, which apt cannot install.
command -v chromium >/dev/null && BROWSER='virt-viewer xvfb' || BROWSER='chromium virt-viewer xvfb'

qemu_major() {
	qemu-system-x86_64 --version 2>/dev/null | sed -n 's/^QEMU emulator version \([0-9]*\)\..*/\1/p'
}

# install_qemu PACKAGE... uses bookworm-backports on Debian 12, whose QEMU 7.2 corrupts guests that are migrated
# without KVM. QEMU's modules must be as new as QEMU itself.
install_qemu() {
	if ! bookworm; then
		wanted="$wanted $*"
	elif { [ -n "$(missing "$@")" ] || [ "$(qemu_major)" -lt 10 ]; } && can_install "$@"; then
		add_backports
		update_lists
		say "installing from bookworm-backports: $*"
		apt_install -t bookworm-backports "$@"
	fi
}

check_programs() {
	absent=
	for p in $PROGRAMS; do command -v "$p" >/dev/null || absent="$absent $p"; done
	[ -z "$absent" ] || die "these programs are missing:$absent. On ${PRETTY_NAME:-this system}, install the" \
		"equivalents of: $QEMU $LAB dpkg"
	[ "$(qemu_major)" -ge 8 ] || say "without KVM, live migration requires QEMU 8 or later"
}

# The lab's guests boot Debian's kernel. Elsewhere, mmdebstrap fetches it with an apt configuration of its own.
fetch_kernel() {
	deb=/var/cache/sauh/lab/linux-image-cloud-amd64.deb # internal/lab/image looks here
	if [ -n "${SAUH_LAB_KERNEL:-}" ] || [ -e $deb ] || ! has_apt; then return; fi
	if debian; then
		[ -n "$(candidate linux-image-cloud-amd64)" ] || update_lists
		return
	fi
	install_missing mmdebstrap debian-archive-keyring
	say "downloading Debian's kernel for the lab's guests into $deb"
	mkdir -p ${deb%/*}
	mmdebstrap --quiet --variant=extract --include=linux-image-cloud-amd64 \
		--extract-hook="cp \"\$1\"/var/cache/apt/archives/linux-image-[0-9]*.deb $deb.part" bookworm /dev/null ||
		die "cannot download the kernel: check the network, or see \"Other distributions\" in docs/reference/lab.md"
	mv $deb.part $deb
}

prepare_kernel() {
	for module in overlay fuse tun loop; do
		if ! grep -qw $module /proc/filesystems /proc/misc /proc/devices && modprobe -q $module 2>/dev/null; then
			say "loaded the kernel module $module"
		fi
	done
	grep -qw loop /proc/devices || say "the kernel has no loop devices, so containers cannot start"
}

add_subordinate_ids() {
	for ids in /etc/subuid /etc/subgid; do
		if has_apt && ! grep -qsx root:100000:65536 $ids; then
			say "adding root:100000:65536 to $ids"
			[ -z "$(tail -c 1 $ids 2>/dev/null)" ] || echo >>$ids
			echo root:100000:65536 >>$ids
		fi
	done
}

# lab QEMU_MODULES PACKAGE... prepares the machine for the lab, and installs these packages too.
lab() {
	wanted="$LAB $CONTAINERS"
	# LXC cannot confine a container without the parser.
	if grep -qs Y /sys/module/apparmor/parameters/enabled; then wanted="$wanted apparmor"; fi
	install_qemu $QEMU $1
	shift
	install_missing $wanted "$@"
	[ -n "$optional" ] || check_programs
	root || return 0
	prepare_kernel
	add_subordinate_ids
	# NFS-Ganesha reads it. systemd creates it at boot, so a container may lack it.
	[ -e /etc/mtab ] || { say "linking /etc/mtab to /proc/self/mounts" && ln -sf ../proc/self/mounts /etc/mtab; }
	if [ -z "$optional" ] || scripts/prerequisites.sh --lab >/dev/null 2>&1; then fetch_kernel; fi
}

storages() {
	lab "$QEMU_MODULES" $OPTIONS $TESTS $STORAGES $ZFS "$@"
	install_minio
}

# libguestfs builds its appliance from an installed kernel. Only a machine that does not boot its own has none.
file_restore() {
	if ls /boot/vmlinuz-* >/dev/null 2>&1; then set --
	elif debian; then set -- linux-image-cloud-amd64
	else set -- linux-image-virtual
	fi
	lab '' guestfish libguestfs-xfs "$@"
}

# Every lab gets ZFS and Ceph, because you can set them up later in the web UI.
up() {
	case "$1" in
	'' | dir | zfs | ceph) set -- ;;
	nfs) set -- $NFS ;;
	*) die "unknown storage '$1': use dir, zfs, ceph or nfs" ;;
	esac
	lab "$QEMU_MODULES" $OPTIONS $BUILDER curl slirp4netns $CEPH $DISKS $ZFS "$@"
}

case "${1:-run}" in
go) install_go ;;
lab) lab '' ;;
up) up "${2:-}" ;;
run) lab '' $OPTIONS $TESTS ;;
storages) storages ;;
test)
	optional=yes
	storages $BROWSER $DIRECTORIES
	scripts/setup.sh web || say "continuing without the tests of the web UI"
	;;
race) command -v gcc >/dev/null && [ -e /usr/include/stdlib.h ] || install_missing gcc libc6-dev ;;
images) lab '' $OPTIONS $TESTS $BUILDER ;;
iso) install_missing mmdebstrap debian-archive-keyring squashfs-tools xorriso mtools cpio ;;
# The tests skip a client that is not installed. Only Debian 12 is known to have the Packer that they are written for.
clients) lab '' $OPTIONS $TESTS fence-agents python3 $(! bookworm || echo packer); install_opentofu ;;
study) storages $STUDY ;;
files) file_restore ;;
bench) install_missing fio postgresql ;;
web) install_web ;;
browser) install_missing $BROWSER; install_web ;;
lint) install_go; install_linter ;;
*) die "unknown command '$1': use go, lab, up, run, storages, test, race, images, iso, clients, study, files, bench, web, browser or lint" ;;
esac
