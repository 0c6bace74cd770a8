#!/bin/sh
# Builds OpenZFS for the tests in test/vm, on Debian 13: compiles the modules for the kernel that the test VMs boot, and
# unpacks the ZFS tools and udev next to them. Nothing is installed. The first run takes 15 minutes or more on two
# cores; an interrupted run resumes where it stopped. Prints the directory that contains modules/ and root/.
set -eu
CACHE=${1:-/var/cache/sauh/openzfs}

say() { printf 'openzfs: %s\n' "$*" >&2; }
die() { say "$*"; exit 1; }

. /etc/os-release
[ "${ID:-} ${VERSION_ID:-}" = 'debian 13' ] ||
	die "this script requires Debian 13, but this is ${PRETTY_NAME:-an unknown system}:" \
		"run it with 'sauh lab system --'"
release=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: linux-image-\([0-9].*\)/\1/p')
[ -n "$release" ] || die "apt cannot find the package linux-image-amd64: run apt-get update"
dir=$CACHE/$release
if [ -e "$dir/modules/zfs.ko" ]; then
	echo "$dir"
	exit
fi

command -v x86_64-linux-gnu-gcc-14 >/dev/null || die "the kernel's compiler is missing: run scripts/setup.sh full"

fetch() { # OpenZFS is in contrib, which the system's package lists may not include
	mkdir -p "$dir/apt/lists/partial" "$dir/apt/cache/archives/partial" "$dir/debs"
	echo 'deb http://deb.debian.org/debian trixie contrib' >"$dir/apt/sources.list"
	cat >"$dir/apt/conf" <<-END
		Dir::Etc::sourcelist "$dir/apt/sources.list";
		Dir::Etc::sourceparts "-";
		Dir::State::Lists "$dir/apt/lists";
		Dir::Cache "$dir/apt/cache";
		APT::Sandbox::User "root";
	END
	cd "$dir/debs"
	APT_CONFIG=$dir/apt/conf apt-get update -qq
	APT_CONFIG=$dir/apt/conf apt-get download -qq zfs-dkms zfsutils-linux libzfs6linux \
		libzpool6linux libnvpair3linux libuutil3linux
	apt-get download -qq -o APT::Sandbox::User=root "linux-headers-$release" "linux-headers-${release%-*}-common" \
		"linux-kbuild-${release%-*}" udev libsystemd-shared
	for deb in *.deb; do dpkg-deb -x "$deb" "$dir/root"; done
	touch "$dir/fetched"
}

configure() {
	# The headers expect to be in /usr/src. Debug information would double the build time.
	echo "include $common/Makefile" >"$headers/Makefile"
	sed -i '/^CONFIG_DEBUG_INFO/d' "$headers/include/config/auto.conf"
	./configure --disable-dependency-tracking --prefix=/usr --with-config=kernel --with-linux="$common" \
		--with-linux-obj="$headers" >"$dir/configure.log" 2>&1 ||
		die "cannot configure OpenZFS for kernel $release: see $dir/configure.log"
	touch "$dir/configured"
}

[ -e "$dir/fetched" ] || { say "downloading OpenZFS and the headers for kernel $release"; (fetch) >&2; }
headers=$dir/root/usr/src/linux-headers-$release
common=$dir/root/usr/src/linux-headers-${release%-*}-common
cd "$dir"/root/usr/src/zfs-*/
[ -e "$dir/configured" ] || { say 'configuring OpenZFS (several minutes)'; configure; }
say 'building the modules (several minutes)'
make -j"$(nproc)" >"$dir/make.log" 2>&1 || die "cannot build the modules: see $dir/make.log"
mkdir -p "$dir/modules"
for module in spl zfs; do # zfs comes last: it marks the build as complete
	strip --strip-debug -o "$dir/modules/$module.part" "module/$module.ko"
	mv "$dir/modules/$module.part" "$dir/modules/$module.ko"
done
say "OpenZFS is in $dir"
echo "$dir"
