// Package osimage builds disk images of operating systems from their distribution's packages, for guests that get
// their identity by cloud-init, and container templates.
// It is no part of a running cluster: a person builds an image and imports it.
//
// Invariant: an image's name in the cache is a hash of the recipe, and a file under its name is complete. The packages are those
// of the day on which it was built; Options.Fresh builds anew. Start reading with [Debian].
package osimage

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	_ "embed" // the recipe's script
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/host/sys"
)

// DefaultCacheDir is where images are kept if Options do not say otherwise.
const DefaultCacheDir = "/var/cache/sauh/images"

// release is the Debian that is built.
const release = "bookworm"

// debianScript is run in what was installed.
//
//go:embed debian.sh
var debianScript string

// Options of a build.
type Options struct {
	CacheDir string // "" is DefaultCacheDir; it is made
	// Include are further packages.
	Include []string
	// Mirror is where packages come from, "" for Debian's own servers.
	Mirror string
	// Fresh builds although the cache has the image.
	Fresh bool
}

// debianPackages is what a machine needs that is reached by SSH, by its serial console and by the guest agent.
func debianPackages() []string {
	return []string{
		"linux-image-cloud-amd64", "initramfs-tools", "grub2-common", "grub-pc-bin", "grub-efi-amd64-bin", "systemd-sysv", "systemd-resolved",
		"systemd-timesyncd", "dbus", "udev", "cloud-init", "cloud-guest-utils", "qemu-guest-agent", "openssh-server", "sudo", "ca-certificates",
		"iproute2", "iputils-ping", "netbase", "less", "nano",
	}
}

// Debian returns the path of a qcow2 image of Debian 12, building it if the cache does not have it: a few minutes. The
// file belongs to the cache. It needs root, and says which packages of this machine it misses.
func Debian(ctx context.Context, o Options) (string, error) {
	return recipe{
		packages: debianPackages(), script: debianScript, extension: ".qcow2",
		programs: [][2]string{{"mke2fs", "e2fsprogs"}, {"mformat", "mtools"}, {"qemu-img", "qemu-utils"}},
		pack: func(ctx context.Context, root, uuid, out string) error {
			raw := root + ".raw"
			if err := writeDisk(ctx, raw, root, uuid); err != nil {
				return fmt.Errorf("write the disk: %w", err)
			}
			return Convert(ctx, raw, out)
		},
	}.build(ctx, o)
}

// recipe describes one kind of image.
type recipe struct {
	packages []string
	// script runs after the installation. Its arguments are the root directory and a new UUID.
	script    string
	extension string
	// programs are what pack runs, with the packages that have them.
	programs [][2]string
	// pack turns the installed root directory into the file out.
	pack func(ctx context.Context, root, uuid, out string) error
}

func (r recipe) build(ctx context.Context, o Options) (string, error) {
	if o.CacheDir == "" {
		o.CacheDir = DefaultCacheDir
	}
	packages := slices.Concat(r.packages, o.Include)
	slices.Sort(packages)
	packages = slices.Compact(packages)
	h := sha256.New()
	fmt.Fprintln(h, formatVersion, release, o.Mirror, packages, r.script)
	path := filepath.Join(o.CacheDir, "debian-12-"+hex.EncodeToString(h.Sum(nil))[:16]+r.extension)
	if _, err := os.Stat(path); err == nil && !o.Fresh {
		return path, nil
	}
	if err := r.ready(); err != nil {
		return "", err
	}
	if err := os.MkdirAll(o.CacheDir, 0o755); err != nil {
		return "", fmt.Errorf("create cache directory: %w", err)
	}
	dir, err := os.MkdirTemp(o.CacheDir, "build-")
	if err != nil {
		return "", fmt.Errorf("create build directory: %w", err)
	}
	defer func() { _ = os.RemoveAll(dir) }()
	root, uuid := filepath.Join(dir, "root"), newUUID()
	if err := r.install(ctx, root, uuid, o.Mirror, packages); err != nil {
		return "", err
	}
	built := filepath.Join(dir, "image"+r.extension)
	if err := r.pack(ctx, root, uuid, built); err != nil {
		return "", err
	}
	return path, os.Rename(built, path)
}

// ready says what a build misses here.
func (r recipe) ready() error {
	if os.Geteuid() != 0 {
		return errors.New("building an image requires root privileges to install packages into a chroot")
	}
	var missing []string
	for _, p := range append([][2]string{{"mmdebstrap", "mmdebstrap"}}, r.programs...) {
		if _, err := exec.LookPath(p[0]); err != nil {
			missing = append(missing, p[1])
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf("building an image requires additional packages: run `apt-get install %s`", strings.Join(missing, " "))
	}
	return nil
}

// install puts Debian into the directory root.
func (r recipe) install(ctx context.Context, root, uuid, mirror string, packages []string) error {
	script := root + ".sh"
	if err := os.WriteFile(script, []byte(r.script), 0o600); err != nil {
		return err
	}
	argv := []string{
		"mmdebstrap", "--quiet", "--mode=root", "--variant=minbase", "--include=" + strings.Join(packages, ","),
		"--aptopt=Acquire::Languages none", "--dpkgopt=force-unsafe-io", "--customize-hook=sh " + script + " \"$1\" " + uuid, release, root,
	}
	if mirror != "" {
		argv = append(argv, mirror)
	}
	if _, err := sys.Output(ctx, argv...); err != nil {
		return fmt.Errorf("install Debian packages: %w", err)
	}
	return nil
}

// Convert copies an image, holes and all, into the format that the name of out asks for: qcow2, or raw for all others.
func Convert(ctx context.Context, image, out string) error {
	format := "raw"
	if filepath.Ext(out) == ".qcow2" {
		format = "qcow2"
	}
	if _, err := sys.Output(ctx, "qemu-img", "convert", "-q", "-O", format, image, out); err != nil {
		return fmt.Errorf("write %s: %w", out, errors.Join(err, os.RemoveAll(out)))
	}
	return nil
}

// newUUID names a file system.
func newUUID() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // crypto/rand never fails on Linux
	b[6], b[8] = b[6]&0x0f|0x40, b[8]&0x3f|0x80
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:])
}
