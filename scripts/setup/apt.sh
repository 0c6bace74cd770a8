# Part of setup.sh: installs packages with apt, without starting or enabling their services.

has_apt() { case " ${ID:-} ${ID_LIKE:-} " in *' debian '* | *' ubuntu '*) ;; *) return 1 ;; esac; }
debian() { [ "${ID:-}" = debian ]; }
bookworm() { debian && [ "${VERSION_ID:-}" = 12 ]; }

# missing PACKAGE... prints those that are not installed.
missing() {
	installed=" $(dpkg-query -W -f='${db:Status-Status}=${Package} ' "$@" 2>/dev/null || true)"
	for package in "$@"; do
		case $installed in *" installed=$package "*) ;; *) printf '%s ' "$package" ;; esac
	done
}

candidate() { LC_ALL=C apt-cache policy "$1" | sed -n '/(none)/d; s/^ *Candidate: //p'; }

# sources prints the address and the release of each apt source.
sources() { apt-get indextargets --no-release-info --format '$(REPO_URI) $(RELEASE)' | sort -u; }

# backports_source prints a source line for bookworm-backports on this machine's mirror.
backports_source() {
	mirror=$(sources | awk '$1 !~ /^cdrom:/ && $2 ~ /^(bookworm|(old)*stable)(-backports)?$/ { print $1 }' |
		awk '/\/debian\/$/ || /^mirror/ { print; found = 1; exit } { other = $0 } END { if (!found) print other }')
	[ -n "$mirror" ] || die "apt has no network source for Debian 12: add one as described in https://wiki.debian.org/SourcesList"
	echo "deb $mirror bookworm-backports main"
}

add_backports() {
	if sources | grep -q ' bookworm-backports$'; then return; fi
	line=$(backports_source)
	say "adding bookworm-backports in /etc/apt/sources.list.d/sauh-backports.list"
	echo "$line" >/etc/apt/sources.list.d/sauh-backports.list
	updated=
}

updated=
update_lists() {
	[ -z "$updated" ] || return 0
	for attempt in $(seq 120); do # after a boot, apt's own timer may be updating them
		errors=$(LC_ALL=C apt-get update -qq 2>&1) && break
		case $errors in *'Could not get lock'*) ;; *) break ;; esac
		[ "$attempt" -gt 1 ] || say "waiting for another apt"
		sleep 5
	done
	[ -z "$errors" ] || say "apt-get update reported the following; continuing with the lists that exist:$(echo && echo "$errors")"
	updated=yes
}

POLICY=/usr/sbin/policy-rc.d
# The new packages whose services have not been disabled yet. The file outlasts a power cut.
PENDING=$CACHE/apt.pending

# quietly COMMAND... runs apt or dpkg without questions and, through $POLICY, without starting services.
quietly() {
	SAUH_SETUP=yes DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 LC_ALL=C "$@" </dev/null >>"$CACHE/apt.log" 2>&1 9>&-
}

apt_failed() { die "apt failed; its complete output is in $CACHE/apt.log:$(echo && tail -n 15 "$CACHE/apt.log")"; }

# finish_install configures what an interrupted apt has left, and disables the services of the new packages. AppArmor
# confines containers, and Ceph's targets start nothing until a daemon is created.
finish_install() {
	trap - EXIT
	quietly dpkg --force-confold --configure --pending || true # apt has reported the reason, or will
	if grep -qs SAUH_SETUP $POLICY; then rm $POLICY; fi
	services=$(xargs -r dpkg-query -L <"$PENDING" 2>/dev/null | sed -n 's#^.*/\(systemd/system\|init.d\)/##p' |
		grep -Ev '^apparmor|^ceph[a-z-]*\.target$' || true)
	disabled=
	for link in $(find /etc/systemd/system/*.wants /etc/rc[2-5S].d -type l ! -name 'K[0-9]*' 2>/dev/null); do
		name=${link##*/} && name=${name#S[0-9][0-9]}
		echo "$services" | grep -qxF "$name" || continue
		case $link in
		/etc/rc*) update-rc.d "$name" disable >/dev/null 2>&1 || continue ;;
		*) rm -f "$link" ;;
		esac
		disabled="$disabled ${name%.service}"
	done
	[ -z "$disabled" ] || say "not started, and disabled at boot:" $(printf '%s\n' $disabled | sort -u) \
		"(to use one: systemctl enable --now NAME)"
	[ -n "$(dpkg --audit 2>/dev/null)" ] || rm "$PENDING"
}

# apt_install [OPTION...] PACKAGE... installs or upgrades packages.
apt_install() {
	lock apt 9
	: >"$CACHE/apt.log"
	if [ ! -e $POLICY ]; then # if a power cut leaves the file behind, it has no effect on other installations
		printf '#!/bin/sh\ncase "$SAUH_SETUP $*" in yes*apparmor*) ;; yes*) exit 101 ;; esac\nexit 0\n' >$POLICY
		chmod 755 $POLICY
	fi
	trap finish_install EXIT
	if [ -s "$PENDING" ]; then quietly dpkg --force-confold --configure --pending || true; else : >"$PENDING"; fi
	set -- install -y -q --no-install-recommends -o DPkg::Lock::Timeout=600 -o Dpkg::Options::=--force-confold "$@"
	quietly apt-get --simulate "$@" || apt_failed
	for package in $(awk '$1 == "Remv" { print $2 }' "$CACHE/apt.log"); do
		case $package in
		busybox | fuse | qemu-*) say "replacing the package $package" ;; # by busybox-static, fuse3 and a newer QEMU
		*) die "apt would remove the package $package: remove it yourself if you do not need it, or use a virtual machine" ;;
		esac
	done
	awk '$1 == "Inst" && $3 !~ /^\[/ { print $2 }' "$CACHE/apt.log" >>"$PENDING"
	if grep -qx openssh-server "$PENDING" && ! grep -qs SAUH_SETUP $POLICY; then
		say "creating /etc/ssh/sshd_not_to_be_run, because this machine's own $POLICY may let OpenSSH's server start"
		install -D -m 644 /dev/null /etc/ssh/sshd_not_to_be_run
	fi
	quietly apt-get "$@" || apt_failed
	finish_install
	exec 9>&-
}

# can_install PACKAGE... succeeds if this run can install packages, and otherwise names them.
can_install() {
	if ! has_apt; then
		say "this system has no apt, so install the equivalents yourself if a command asks for them: $*"
	elif ! root; then
		[ -n "$optional" ] || die "installing packages requires root privileges: use sudo"
		say "without root, these packages are not installed: $*"
	else
		return 0
	fi
	return 1
}

# install_missing PACKAGE... installs those that are missing. Outside Debian, it names those that apt does not have.
install_missing() {
	set -- $(missing "$@")
	[ $# -gt 0 ] && can_install "$@" || return 0
	update_lists
	if ! debian; then
		for package in "$@"; do
			shift
			if [ -n "$(candidate "$package")" ]; then set -- "$@" "$package"; else say "apt has no package $package"; fi
		done
		[ $# -gt 0 ] || return 0
	fi
	say "installing: $*"
	apt_install "$@"
}

# unpack_package PACKAGE DIR unpacks a package without installing it. It uses package lists of its own, so it needs no
# root and does not wait for another apt. On Debian 12, the package comes from bookworm-backports.
unpack_package() (
	mkdir -p "$2/lists/partial"
	cd "$2"
	package=$1
	set -- -qq -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" \
		-o Acquire::Languages=none
	if bookworm; then
		backports_source >sources.list
		set -- "$@" -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=-
	fi
	apt-get "$@" update >apt.log 2>&1 || true # its hooks fail without root
	apt-get "$@" download "$package" >>apt.log 2>&1 || die "cannot download $package:$(echo && cat apt.log)"
	dpkg-deb -x ./*.deb .
)
