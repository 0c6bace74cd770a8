# Part of setup.sh: builds the Debian 13 system that the lab and the tests run in. internal/lab/system enters it.

SYSTEM=/var/cache/sauh/system
KEYRING=/usr/share/keyrings/debian-archive-keyring.gpg # apt on Ubuntu does not trust it by itself

# create_system builds a system that has only apt. It is renamed into place when it is complete.
create_system() {
	install_on_host mmdebstrap debian-archive-keyring
	say "creating a Debian 13 system in $SYSTEM"
	rm -rf --one-file-system $SYSTEM.part
	debian=$(mirror Debian debian)
	# If mmdebstrap is killed, its mounts disappear with the namespace.
	logged unshare --mount mmdebstrap --mode=root --variant=apt --include=ca-certificates,tzdata \
		--keyring=$KEYRING --skip=cleanup/apt/lists \
		--aptopt='APT::Install-Recommends false; Acquire::Languages none;' --aptopt="$(apt_proxy)" \
		--dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*/*' \
		--dpkgopt='path-exclude=/usr/share/man/*/*' --dpkgopt='path-exclude=/usr/share/locale/*/*' \
		trixie $SYSTEM.part "deb $debian trixie main" \
		"deb $debian trixie-updates main" "deb $(mirror Debian-Security debian-security) trixie-security main"
	(
		cd $SYSTEM.part
		chmod 700 . # it has setuid programs, and gets no security updates
		printf '#!/bin/sh\nexit 101\n' >usr/sbin/policy-rc.d # the lab starts its own daemons
		chmod 755 usr/sbin/policy-rc.d
		ln -sf ../proc/self/mounts etc/mtab # NFS-Ganesha reads it
		for ids in subuid subgid; do echo root:100000:65536 >etc/$ids; done
		touch etc/sauh-lab-system
	)
	mv $SYSTEM.part $SYSTEM
}

# copy_host_settings gives the system the host's name servers, time zone and certificate authorities.
copy_host_settings() {
	for file in /etc/hosts /etc/resolv.conf /etc/ssl/certs/ca-certificates.crt; do
		[ ! -e $file ] || cmp -s $file $SYSTEM$file || cat $file >$SYSTEM$file
	done
	[ ! -e /etc/localtime ] || cp -P --remove-destination /etc/localtime $SYSTEM/etc/
}

# install_in_system PACKAGE... creates the system if necessary, and installs the packages that it lacks.
install_in_system() {
	[ ! -e /etc/sauh-lab-system ] || die "this is the lab's system: run the command on the host"
	root || die "building the lab's system requires root privileges: use sudo"
	mkdir -p "$CACHE" ${SYSTEM%/*}
	exec 6>$SYSTEM.lock
	flock 6
	[ -d $SYSTEM ] || create_system
	copy_host_settings
	set -- $(missing $SYSTEM "$@")
	if [ $# -gt 0 ]; then
		say "installing into $SYSTEM: $*"
		# In a PID namespace, no process that a package starts outlives apt.
		logged unshare --pid --kill-child --mount-proc=$SYSTEM/proc chroot $SYSTEM env -u TMPDIR sh -ec '
			dpkg --configure --pending || true
			apt-get update
			apt-get install -y --fix-broken "$@"
			apt-get clean' sh "$@"
		copy_host_settings
	fi
	exec 6>&-
}
