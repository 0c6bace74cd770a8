#!/bin/sh
# root.sh create DIR SUITE   creates a minimal Debian in DIR, with a copy of this work tree that belongs to "user"
# root.sh enter DIR COMMAND  runs a shell command as that user, in that copy
set -eu
dir=$2
# The variables that downloads need behind a proxy.
NETWORK='http_proxy https_proxy no_proxy GOPROXY NODEJS_ORG_MIRROR NODE_EXTRA_CA_CERTS SSL_CERT_FILE'

case $1 in
create)
	cd "$(dirname "$0")/../.."
	mmdebstrap --quiet --mode=root --variant=minbase --include=git,make,sudo,openssh-client "$3" "$dir"
	chmod 755 "$dir"
	cp /etc/hosts /etc/resolv.conf "$dir/etc/"
	echo "127.0.1.1 $(uname -n)" >>"$dir/etc/hosts"
	mkdir -p "$dir/usr/local/share"
	[ ! -d /usr/local/share/ca-certificates ] || cp -r /usr/local/share/ca-certificates "$dir/usr/local/share/"
	[ -z "${SAUH_STOCK_MICROMAMBA:-}" ] || cp "$SAUH_STOCK_MICROMAMBA" "$dir/usr/local/bin/micromamba"
	chroot "$dir" useradd --create-home user
	printf 'user ALL=(ALL) NOPASSWD: ALL\nDefaults env_keep += "%s"\n' "$NETWORK" >"$dir/etc/sudoers.d/user"
	mkdir "$dir/home/user/sauh"
	cp -r "$(git rev-parse --git-common-dir)" "$dir/home/user/sauh/.git"
	git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - |
		tar -x -C "$dir/home/user/sauh"
	chroot "$dir" chown -R user: /home/user
	;;
enter)
	exec unshare --mount --propagation private "$0" pivot "$dir" "$3"
	;;
pivot) # The lab creates namespaces and mounts overlays of /, which a chroot would not allow.
	command=$3
	mount --bind "$dir" "$dir"
	for path in proc sys dev; do mount --rbind /$path "$dir/$path"; done
	cd "$dir"
	pivot_root . mnt
	umount -l /mnt
	cd /home/user/sauh
	set -- HOME=/home/user USER=user LANG=C.UTF-8 PATH=/usr/local/bin:/usr/bin:/bin
	for name in $NETWORK; do
		if value=$(printenv "$name"); then set -- "$@" "$name=$value"; fi
	done
	exec setpriv --reuid user --regid user --init-groups env -i "$@" sh -ec "$command"
	;;
esac
