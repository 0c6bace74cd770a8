# Part of setup.sh: puts Go, Node.js and the other tools into the cache.

GO_VERSION=go1.27.5
GO_CHECKSUM=h1:sPYjVmg/vHAi/rEghTfQ5CSKqd8QbAv6L5gH4KGPkms= # of the toolchain module, as in a go.sum file
NODE_VERSION=26.10.0
NODE_SHA256=ca70e9e349de048b9522abb3adc05b3bd6f43c5ffd3ec57916c7da292f59f022
GOLANGCI_VERSION=v2.16.0
MINIO_VERSION=2025.01.20.14.49.07
OPENTOFU_VERSION=1.11.5

go_version() { (cd / && GOTOOLCHAIN=local "$1" env GOVERSION 2>/dev/null) || true; }

# go_at_least PROGRAM VERSION
go_at_least() {
	have=$(go_version "$1")
	[ -n "$have" ] && ! older "${have#go}" "$2"
}

# bootstrap_go DIR prints a Go that can download toolchains: the machine's, or the distribution's, unpacked into DIR.
bootstrap_go() {
	for program in "$GO" /usr/local/go/bin/go; do
		[ "$(go_version "$program")" != $GO_VERSION ] || continue # it would use itself and download nothing
		if go_at_least "$program" 1.21; then command -v "$program" && return; fi
	done
	case "${ID:-} ${VERSION_ID:-}" in
	'debian 12') version=1.23 ;;
	'debian 13') version=1.24 ;;
	*) version=1.22 ;; # Ubuntu 22.04 and 24.04
	esac
	has_apt && unpack_package "golang-$version-go" "$1" ||
		die "found no Go that can download $GO_VERSION: install Go 1.21 or newer, for example from https://go.dev/dl"
	echo "$1/usr/lib/go-$version/bin/go"
}

# visible PROGRAM fails if the lab's system, in which root runs the tests, would hide the program.
visible() {
	path=$(command -v "$1") || return
	root || return 0
	for path in "$path" "$(readlink -f "$path")"; do
		case $path in /usr/local/* | "$CACHE"/*) ;; /usr/* | /bin/* | /var/*) return 1 ;; esac
	done
}

# go_works accepts the machine's Go if it is recent enough, and the cache's if it is the pinned one.
go_works() {
	hash -r
	visible "$GO" && go_at_least "$GO" "$(sed -n 's/^go //p' go.mod)" &&
		{ [ "$(command -v "$GO")" != "$CACHE/go/bin/go" ] || [ "$(go_version "$GO")" = $GO_VERSION ]; }
}

install_go() {
	if go_works; then return; fi
	[ "$GO" = go ] ||
		die "GO=$GO is missing, in /usr, or older than go.mod requires: omit GO, and $GO_VERSION is downloaded"
	lock go 8
	if go_works; then return; fi
	[ -e /etc/ssl/certs/ca-certificates.crt ] || install_on_host ca-certificates
	say "downloading $GO_VERSION into $CACHE/go"
	work=$CACHE/go.part
	[ ! -e "$work" ] || chmod -R u+w "$work" # Go unpacks a toolchain read-only
	rm -rf "$work"
	bootstrap=$(bootstrap_go "$work")
	toolchain=$(cd / && GOTOOLCHAIN=$GO_VERSION GOMODCACHE=$work/mod "$bootstrap" env GOROOT) ||
		die "cannot download $GO_VERSION: check the network and GOPROXY," \
			"or unpack Go from https://go.dev/dl into /usr/local/go"
	grep -qsxF $GO_CHECKSUM "$work"/mod/cache/download/golang.org/toolchain/@v/*.ziphash ||
		die "the download of $GO_VERSION does not have the checksum $GO_CHECKSUM and was not installed: check GOPROXY"
	chmod -R u+w "$work"
	rm -rf "$CACHE/go"
	mv "$toolchain" "$CACHE/go"
	rm -rf "$work"
}

# node_works accepts the pinned major version and later ones.
node_works() {
	visible npm && visible node && have=$(node --version 2>/dev/null) && ! older "${have#v}" "${NODE_VERSION%%.*}"
}

# download_node unpacks the release of Node.js. NODEJS_ORG_MIRROR is the variable that nvm and node-gyp use too.
download_node() {
	command -v curl >/dev/null && command -v xz >/dev/null || install_on_host curl ca-certificates xz-utils
	name=node-v$NODE_VERSION-linux-x64
	url=${NODEJS_ORG_MIRROR:-https://nodejs.org/dist}/v$NODE_VERSION/$name.tar.xz
	say "downloading $url into $CACHE/node"
	work=$CACHE/node.part
	rm -rf "$work"
	mkdir "$work"
	curl -fsSL --connect-timeout 30 -o "$work/archive" "$url" ||
		die "cannot download Node.js: check the network, set NODEJS_ORG_MIRROR," \
			"or install Node.js ${NODE_VERSION%%.*} or micromamba"
	[ "$(sha256sum <"$work/archive")" = "$NODE_SHA256  -" ] ||
		die "$url does not have the SHA-256 $NODE_SHA256 and was not installed: try another NODEJS_ORG_MIRROR"
	if root; then install_on_host libatomic1; fi # Node.js links to it, and a minimal system lacks it
	tar -xJf "$work/archive" -C "$work" --no-same-owner
	rm -rf "$CACHE/node"
	mv "$work/$name" "$CACHE/node"
	rm -rf "$work"
}

install_node() {
	if node_works; then
		return
	elif command -v micromamba >/dev/null; then
		say "installing Node.js $NODE_VERSION from conda-forge into $CACHE/node"
		rm -rf "$CACHE/node"
		micromamba create -q -y -p "$CACHE/node" -c conda-forge "nodejs=$NODE_VERSION" >/dev/null
	else
		download_node
	fi
	hash -r
	node_works ||
		die "$(command -v node) does not work or is too old: install libatomic1 and Node.js ${NODE_VERSION%%.*}"
}

install_web() {
	lock web 7
	install_node
	# The copy of the lock file records what is installed.
	cmp -s web/package-lock.json web/node_modules/.installed-lock.json && return
	say "installing the packages of the web UI into web/node_modules"
	npm --prefix web ci --ignore-scripts --no-audit --no-fund --loglevel error >/dev/null
	cp web/package-lock.json web/node_modules/.installed-lock.json
	mkdir -p web/node_modules/.vite-temp web/node_modules/.vite # Vite writes here, later perhaps without sudo
	if root; then chown -R --reference=web web/node_modules; fi
}

install_minio() {
	if [ -x "$CACHE/minio/bin/minio" ]; then
		return
	elif command -v micromamba >/dev/null; then
		say "installing MinIO $MINIO_VERSION from conda-forge into $CACHE/minio"
		micromamba create -q -y -p "$CACHE/minio" -c conda-forge "minio-server=$MINIO_VERSION" >/dev/null
	else
		say "the S3 tests are skipped without MinIO: install micromamba, or copy MinIO to $CACHE/minio/bin/minio"
	fi
}

install_opentofu() {
	if command -v tofu >/dev/null || [ -x "$CACHE/opentofu/bin/tofu" ]; then
		return
	elif command -v micromamba >/dev/null; then
		say "installing OpenTofu $OPENTOFU_VERSION from conda-forge into $CACHE/opentofu"
		micromamba create -q -y -p "$CACHE/opentofu" -c conda-forge "opentofu=$OPENTOFU_VERSION" >/dev/null
	else
		say "the OpenTofu test is skipped: install tofu or micromamba"
	fi
}

# Debian 13 has no Packer. Debian 12's package includes the Proxmox builders.
install_packer() {
	[ ! -x $SYSTEM/usr/bin/packer ] || return 0
	say "installing Debian 12's Packer into $SYSTEM"
	mmdebstrap --quiet --variant=extract --include=packer --keyring=$KEYRING --aptopt="$(apt_proxy)" \
		--extract-hook="cp \"\$1\"/usr/bin/packer $SYSTEM/usr/bin/" bookworm /dev/null "$(mirror Debian debian)"
}

install_linter() {
	"$CACHE/tools/golangci-lint" version 2>/dev/null | grep -q "${GOLANGCI_VERSION#v}" && return
	say "building golangci-lint $GOLANGCI_VERSION into $CACHE/tools (about three minutes, once)"
	GOFLAGS='' GOBIN=$CACHE/tools \
		"$GO" install "github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$GOLANGCI_VERSION"
}
