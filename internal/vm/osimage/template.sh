#!/bin/sh
# Turns a new Debian installation in the directory $1 into a container template.
set -eu
root=$1

# Each container gets its own identity when it is created, and its name and DNS settings at each start.
rm -f "$root"/etc/ssh/ssh_host_* "$root/var/lib/dbus/machine-id"
: >"$root/etc/machine-id"
: >"$root/etc/resolv.conf"
echo localhost >"$root/etc/hostname"
echo LANG=C.UTF-8 >"$root/etc/default/locale"

# The option that speeds up the build would make later installations unsafe.
rm -f "$root/etc/dpkg/dpkg.cfg.d/99mmdebstrap"

# These units need privileges over the node's kernel.
chroot "$root" systemctl --quiet mask sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
	systemd-journald-audit.socket systemd-modules-load.service
