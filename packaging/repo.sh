#!/bin/sh
# Adds packages to a signed APT repository, and renews its index.
#
#   repo.sh KEY DAYS DIRECTORY [PACKAGE...]
#
# KEY names a secret key in GnuPG's keyring. The index expires after DAYS. A version that DIRECTORY has stays as it is.
set -eu
umask 022
die() { printf 'repo: %s\n' "$*" >&2 && exit 1; }

key=$1 days=$2 dir=$3
shift 3
command -v gpg >/dev/null || die "gpg is missing: run 'apt-get install gpg gpg-agent'"
[ -n "$key" ] || die "name the signing key with REPO_SIGNER=FINGERPRINT; 'gpg --list-secret-keys' shows yours"
# A name can also match public keys, such as one that was replaced, so only the fingerprint is used from here on.
secret=$(gpg --with-colons --list-secret-keys -- "$key" || true)
fingerprint=$(printf '%s\n' "$secret" | grep -m 1 '^fpr:' | cut -d : -f 10)
[ "$(printf '%s\n' "$secret" | grep -c '^sec:')" = 1 ] ||
	die "'$key' does not name exactly one secret key; use a fingerprint from 'gpg --list-secret-keys'"
case $days in '' | 0* | *[!0-9]*) die "'$days' is not a number of days; use REPO_DAYS=90" ;; esac
[ -n "$dir" ] || die "name the repository's directory with REPO_DIR"
expiry=$(date -Ru -d "+$days days")

mkdir -p -- "$dir"
# Nothing in the directory changes before the new index is signed.
work=$(mktemp -d -- "$dir/.new.XXXXXX")
trap 'rm -rf -- "$work"' EXIT
trap 'exit 130' INT TERM HUP
for package; do
	name=$(dpkg-deb --showformat '${Package}_${Version}_${Architecture}.deb' --show "$package")
	if [ ! -e "$dir/$name" ]; then
		install -m 644 -- "$package" "$work/$name"
	elif ! cmp -s -- "$package" "$dir/$name"; then
		echo "repo: keeping the published $name; to publish this build, give it a new version" >&2
	fi
done

sum() { sha256sum <"$1" | cut -c 1-64; }
for deb in "$dir"/*.deb "$work"/*.deb; do
	[ -e "$deb" ] || continue
	dpkg-deb --field "$deb"
	printf 'Filename: ./%s\nSize: %s\nSHA256: %s\n\n' "${deb##*/}" "$(wc -c <"$deb")" "$(sum "$deb")"
done >"$work/Packages"
gpg --local-user "$fingerprint" --digest-algo SHA512 --clearsign >"$work/InRelease" <<END
Origin: Sauh
Label: Sauh
Date: $(date -Ru)
Valid-Until: $expiry
SHA256:
 $(sum "$work/Packages") $(wc -c <"$work/Packages") Packages
END
gpg --armor --export -- "$fingerprint" >"$work/sauh.asc"

for file in "$work"/*.deb "$work/sauh.asc" "$work/Packages" "$work/InRelease"; do
	[ ! -e "$file" ] || mv -- "$file" "$dir/"
done
echo "$dir is valid until $expiry"
