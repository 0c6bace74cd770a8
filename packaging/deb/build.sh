#!/bin/sh
# Builds the Debian package.
#
#   build.sh VERSION PROGRAMS OUT   packs the programs in PROGRAMS as OUT/sauh_VERSION_amd64.deb
set -eu
umask 022

version=$1 programs=$2 out=$3
here=$(cd "$(dirname "$0")" && pwd)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

PREFIX=/usr DESTDIR=$root "$here/../install.sh" install "$programs"
gzip -n "$root"/usr/share/man/man1/*
install -m 644 "$here/copyright" "$root/usr/share/doc/sauh/copyright"
install -D -m 644 "$here/needrestart.conf" "$root/etc/needrestart/conf.d/sauh.conf"
# As a configuration file, the boot order of ifupdown2 stays in place when the package is removed.
mkdir -p "$root/etc/systemd/system" "$root/DEBIAN" "$out"
mv "$root/usr/lib/systemd/system/networking.service.d" "$root/etc/systemd/system/"
# The agent writes the web UI's address and fingerprint there, for the login prompt.
mkdir "$root/etc/issue.d"
ln -s /run/sauh/issue "$root/etc/issue.d/sauh.issue"

(
	cd "$root"
	find etc -type f | sort | sed 's,^,/,' >DEBIAN/conffiles
	find usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums
	{
		printf 'Package: sauh\nVersion: %s\nInstalled-Size: %s\n' "$version" "$(du -sk usr | cut -f 1)"
		grep -v '^#' "$here/control"
	} >DEBIAN/control
	install -m 755 "$here/postinst" "$here/prerm" "$here/postrm" DEBIAN
)
# With a fixed time, the same sources give the same package.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git -C "$here" log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH
dpkg-deb --root-owner-group -Zzstd -z3 --build "$root" "$out/sauh_${version}_amd64.deb" >/dev/null
echo "$out/sauh_${version}_amd64.deb"
