#!/bin/sh
# Installs the QEMU guest agent, because the VM has the option agent. A failure is no error of cloud-init.
command -v qemu-ga >/dev/null && exit
has() { command -v "$1" >/dev/null; }
# Without a mirror, the user's own scripts must not wait for long.
refresh() { timeout 120 "$@"; }

install_agent() {
	if has apt-get; then
		refresh apt-get -q update
		DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=120 --no-install-recommends \
			--no-remove install qemu-guest-agent
	elif has dnf; then
		refresh dnf makecache && dnf -y install qemu-guest-agent
	elif has apk; then
		refresh apk update && apk add qemu-guest-agent
	else
		return 1
	fi
}

start_agent() {
	if has systemctl; then
		systemctl start --no-block qemu-guest-agent # udev starts it at later boots
	else
		rc-update add qemu-guest-agent && rc-service qemu-guest-agent start
	fi
}

install_agent && start_agent || echo "sauh: the guest agent does not run; install qemu-guest-agent, or run $0 again"
