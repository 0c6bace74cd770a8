#!/bin/sh
# Copies Sauh's files below $DESTDIR$PREFIX, or removes them. It starts and stops no service and touches no data.
#
#   install.sh install DIR   DIR holds the programs sauh and sauh-guest
#   install.sh uninstall
set -eu
umask 022

src=$(cd "$(dirname "$0")/.." && pwd)
prefix=${PREFIX:-/usr/local}
to=${DESTDIR:-}$prefix
units=$to/lib/systemd/system
doc=$to/share/doc/sauh
man=$to/share/man/man1
bash=$to/share/bash-completion/completions/sauh
fish=$to/share/fish/vendor_completions.d/sauh.fish
zsh=$to/share/zsh/site-functions/_sauh
[ "$prefix" != /usr ] || zsh=$to/share/zsh/vendor-completions/_sauh

die() { printf 'install: %s\n' "$*" >&2; exit 1; }

# The prefix is written into the units, where most other characters are special.
case "$prefix" in
[!/]* | *[!A-Za-z0-9/._+-]*) die "PREFIX=$prefix must be an absolute path of letters, digits and /._+-" ;;
esac

copy_files() {
	# install replaces a file instead of writing into it, so running daemons keep their program.
	install -D -m 755 "$1/sauh" "$to/bin/sauh"
	install -D -m 755 "$1/sauh-guest" "$to/lib/sauh/sauh-guest"
	for kind in modules-load modprobe sysctl; do
		install -D -m 644 "$src/packaging/conf/$kind.conf" "$to/lib/$kind.d/60-sauh.conf"
	done
	install -D -m 644 "$src/packaging/conf/networking.conf" "$units/networking.service.d/sauh.conf"
	install -D -m 644 "$src/packaging/conf/lxc-net.conf" "$units/lxc-net.service.d/sauh.conf"
	install -D -m 644 -t "$to/share/sauh/monitoring" "$src"/packaging/monitoring/*
	for unit in "$src"/packaging/systemd/*.service; do
		sed "s,/usr/local/,$prefix/,g" "$unit" >"$units/${unit##*/}"
	done
	mkdir -p "${bash%/*}" "${zsh%/*}" "${fish%/*}"
	"$1/sauh" completion bash >"$bash"
	"$1/sauh" completion zsh >"$zsh"
	"$1/sauh" completion fish >"$fish"
	"$1/sauh" man "$man" >/dev/null
	rm -rf "$doc"
	mkdir -p "$doc"
	cp -R "$src/README.md" "$src/CHANGELOG.md" "$src/CONTRIBUTING.md" "$src/LICENSE" "$src/docs" "$doc"
	chmod -R u=rwX,go=rX "$doc"
}

remove_files() {
	# Without its program, the agent could not restart, and HA would stop the node's guests.
	if [ -z "${DESTDIR:-}" ] && systemctl show -P ExecStart sauh-agent 2>/dev/null | grep -qF "path=$to/bin/sauh " &&
		systemctl -q is-active sauh-agent; then
		die "sauh-agent is running from $to/bin/sauh: drain this node with 'sauh node drain NODE', then run" \
			"'systemctl disable --now sauh-drain sauh-agent sauh-guard'"
	fi
	rm -rf "$to/lib/sauh" "$to/share/sauh/monitoring" "$doc"
	rm -f "$to/bin/sauh" "$bash" "$zsh" "$fish" "$man/sauh.1" "$man"/sauh-*.1 "$units/networking.service.d/sauh.conf" \
		"$units/sauh-agent.service" "$units/sauh-guard.service" "$units/sauh-drain.service" \
		"$units/lxc-net.service.d/sauh.conf" \
		"$to/lib/modules-load.d/60-sauh.conf" "$to/lib/modprobe.d/60-sauh.conf" "$to/lib/sysctl.d/60-sauh.conf"
}

case "${1:-}:$#" in
install:2) copy_files "$2" ;;
uninstall:1) remove_files ;;
*) die "usage: install.sh install DIR | uninstall" ;;
esac
