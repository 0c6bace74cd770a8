# Part of setup.sh: the few packages that the host itself needs.

has_apt() { case " ${ID:-} ${ID_LIKE:-} " in *' debian '* | *' ubuntu '*) ;; *) return 1 ;; esac; }

# missing ROOT PACKAGE... prints those that are not installed in the system at ROOT.
missing() {
	dpkg_dir=${1%/}/var/lib/dpkg
	shift
	installed=" $(dpkg-query --admindir="$dpkg_dir" -W -f='${db:Status-Status}=${Package} ' "$@" 2>/dev/null || true)"
	for package in "$@"; do
		case $installed in *" installed=$package "*) ;; *) printf '%s ' "$package" ;; esac
	done
}

# logged COMMAND... runs apt or mmdebstrap noninteractively, and shows the output only after a failure.
logged() {
	DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 LC_ALL=C "$@" </dev/null >"$CACHE/apt.log" 2>&1 ||
		die "the installation failed; its complete output is in $CACHE/apt.log:$(echo && tail -n 15 "$CACHE/apt.log")"
}

install_on_host() {
	has_apt || { say "this system has no apt, so install the equivalents yourself if they are missing: $*" && return; }
	set -- $(missing / "$@")
	[ $# -gt 0 ] || return 0
	root || die "these packages are missing, and installing them requires sudo: $*"
	say "installing on the host: $*"
	lock apt 9
	for attempt in $(seq 120); do # after a boot, apt's own timer may be updating the lists
		LC_ALL=C apt-get update -qq 2>&1 | grep -q 'Could not get lock' || break
		[ "$attempt" -gt 1 ] || say "waiting for another apt"
		sleep 5
	done
	logged apt-get install -y -q --no-install-recommends --no-remove -o DPkg::Lock::Timeout=600 "$@"
	exec 9>&-
}

# unpack_package PACKAGE DIR unpacks a package without installing it. It uses its own package lists, so it needs no
# root and does not wait for another apt. On Debian 12, the package comes from bookworm-backports.
unpack_package() (
	mkdir -p "$2/lists/partial"
	cd "$2"
	package=$1
	set -- -qq -o Dir::State::Lists="$PWD/lists" -o Dir::Cache="$PWD" -o APT::Sandbox::User="$(id -un)" \
		-o Acquire::Languages=none
	if [ "${ID:-} ${VERSION_ID:-}" = 'debian 12' ]; then
		echo "deb $(mirror Debian debian) bookworm-backports main" >sources.list
		set -- "$@" -o Dir::Etc::SourceList="$PWD/sources.list" -o Dir::Etc::SourceParts=-
	fi
	apt-get "$@" update >apt.log 2>&1 || true # its hooks fail without root
	apt-get "$@" download "$package" >>apt.log 2>&1 || die "cannot download $package:$(echo && cat apt.log)"
	dpkg-deb -x ./*.deb .
)

# mirror LABEL PATH prints the host's mirror of one of Debian's archives, or the public one.
mirror() {
	apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' "Label: $1" 2>/dev/null | grep -m 1 '^http' ||
		echo "http://deb.debian.org/$2"
}

# apt_proxy prints the host's proxy settings for apt, or a comment.
apt_proxy() { apt-config dump 2>/dev/null | grep -Ei '^Acquire::https?::Proxy(::[^ ]+)? ' || echo '// no proxy'; }
