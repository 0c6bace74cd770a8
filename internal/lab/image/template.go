package image

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"debug/elf"
	_ "embed" // the container's init
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// ErrNoBusyBox means that the template of the probe container (the lab's test container) cannot be built.
var ErrNoBusyBox = errors.New("the probe container needs a static BusyBox: run `apt-get install busybox-static`")

const busybox = "/bin/busybox"

//go:embed container-init.sh
var containerInit string

// dhcpScript applies a lease of BusyBox's DHCP client.
const dhcpScript = `#!/bin/sh
[ "$1" = bound ] || exit 0
ip address add "$ip/${mask:-24}" dev "$interface"
[ -z "$router" ] || ip route add default via "${router%% *}" dev "$interface"
[ -z "$dns" ] || printf 'search %s\nnameserver %s\n' "$domain" "${dns%% *}" >/etc/resolv.conf
`

// Template returns the path of the probe container's template, a .tar.gz file, and builds it if the cache does not
// have it. It needs no network and ignores Options.KernelPackage. A container needs a volume of 256 MiB, takes its
// addresses from its netN options, and serves the ports of package guest. Errors: ErrNoBusyBox.
func Template(ctx context.Context, o Options) (string, error) {
	probe, err := os.ReadFile(o.Guest)
	if err != nil {
		return "", fmt.Errorf("read guest binary: %w", err)
	}
	shell, err := os.ReadFile(busybox)
	if err != nil || !isStatic(shell) {
		return "", ErrNoBusyBox
	}
	applets, err := run(ctx, "", busybox, "--list")
	if err != nil {
		return "", err
	}
	archive, err := packTemplate(shell, probe, strings.Fields(applets))
	if err != nil {
		return "", fmt.Errorf("pack container template: %w", err)
	}
	dir, sum := cmp.Or(o.CacheDir, DefaultCacheDir), sha256.Sum256(archive)
	path := filepath.Join(dir, fmt.Sprintf("probe-%x.tar.gz", sum[:8]))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed) // the level is valid
	_, err = w.Write(archive)
	if err := errors.Join(err, w.Close(), os.MkdirAll(dir, 0o755)); err != nil {
		return "", fmt.Errorf("write container template: %w", err)
	}
	return path, sys.WritePublicFile(path, compressed.Bytes())
}

func isStatic(program []byte) bool {
	f, err := elf.NewFile(bytes.NewReader(program))
	return err == nil && !slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP })
}

func packTemplate(shell, probe []byte, applets []string) ([]byte, error) {
	var archive bytes.Buffer
	var errs []error
	w := tar.NewWriter(&archive)
	add := func(h tar.Header, data string) {
		h.Size = int64(len(data))
		err := w.WriteHeader(&h)
		if err == nil {
			_, err = w.Write([]byte(data))
		}
		errs = append(errs, err)
	}
	for dir := range strings.FieldsSeq(". bin dev etc etc/network etc/network/if-pre-up.d etc/network/if-up.d " +
		"etc/network/if-down.d etc/network/if-post-down.d etc/udhcpc mnt proc root run sbin sys var var/lib " +
		"var/lib/probe") {
		add(tar.Header{Typeflag: tar.TypeDir, Name: dir + "/", Mode: 0o755}, "")
	}
	add(tar.Header{Typeflag: tar.TypeDir, Name: "tmp/", Mode: 0o1777}, "")
	add(tar.Header{Name: "bin/busybox", Mode: 0o755}, string(shell))
	add(tar.Header{Name: "sbin/sauh-guest", Mode: 0o755}, string(probe))
	add(tar.Header{Name: "sbin/init", Mode: 0o755}, containerInit)
	add(tar.Header{Name: "etc/udhcpc/default.script", Mode: 0o755}, dhcpScript)
	// Like Alpine, it has BusyBox's ifup.
	add(tar.Header{Name: "etc/os-release", Mode: 0o644}, "ID=sauh-probe\nID_LIKE=alpine\nPRETTY_NAME=\"Sauh probe\"\n")
	add(tar.Header{Name: "etc/passwd", Mode: 0o644}, "root:x:0:0:root:/root:/bin/sh\n")
	add(tar.Header{Name: "etc/group", Mode: 0o644}, "root:x:0:\n")
	add(tar.Header{Name: "etc/shadow", Mode: 0o600}, "root:*:1:0:99999:7:::\n")
	add(tar.Header{Name: "etc/network/interfaces", Mode: 0o644}, "auto lo\niface lo inet loopback\n")
	add(tar.Header{Typeflag: tar.TypeSymlink, Name: "var/run", Linkname: "/run"}, "")
	add(tar.Header{Typeflag: tar.TypeSymlink, Name: "sbin/ifup", Linkname: busybox}, "")
	for _, name := range applets {
		if name != "busybox" && name != "init" {
			add(tar.Header{Typeflag: tar.TypeSymlink, Name: "bin/" + name, Linkname: "busybox"}, "")
		}
	}
	err := errors.Join(append(errs, w.Close())...)
	return archive.Bytes(), err
}
