// Package osimage builds cloud-init disk images and container templates from a distribution's packages. It is
// independent of the cluster; `sauh image build` and the image catalog call it.
//
// Invariant: a cached image is named after a hash of its recipe, and a file with that name is complete. The image has
// the package versions of the day it was built; Options.Fresh rebuilds it. Start reading with [Debian].
package osimage

import (
	"cmp"
	"context"
	"crypto/sha256"
	_ "embed" // the recipe's script
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// DefaultCacheDir is the default for Options.CacheDir.
const DefaultCacheDir = "/var/cache/sauh/images"

// DefaultRelease is the default for Options.Release.
const DefaultRelease = "12"

// Releases returns the versions of Debian that can be built, oldest first.
func Releases() []string { return slices.Sorted(maps.Keys(suites())) }

func suites() map[string]string { return map[string]string{"12": "bookworm", "13": "trixie"} }

// debianScript configures the installed system.
//
//go:embed debian.sh
var debianScript string

// Options configures a build.
type Options struct {
	CacheDir string // created if missing; "" means DefaultCacheDir
	// Release is one of [Releases], or "" for DefaultRelease.
	Release string
	// Include lists additional packages.
	Include []string
	// Mirror is the package mirror. The default is this machine's Debian mirror, or else Debian's own servers.
	Mirror string
	// Proxy is used to reach the mirror, and is not stored in the image. If it is nil, the proxy environment variables
	// apply.
	Proxy *url.URL
	// Fresh rebuilds the image even if it is cached.
	Fresh bool
}

// GuestAgent is the package of QEMU's guest agent, for Options.Include.
const GuestAgent = "qemu-guest-agent"

// debianPackages returns the packages for a VM that is reachable by SSH and serial console. Like Debian's own cloud
// image, which it replaces in tests, it has no guest agent. Image sources, also the lab's, add [GuestAgent].
func debianPackages() []string {
	return []string{
		"linux-image-cloud-amd64", "initramfs-tools", "grub2-common", "grub-pc-bin", "grub-efi-amd64-bin",
		"systemd-sysv", "systemd-resolved",
		"systemd-timesyncd", "dbus", "udev", "cloud-init", "cloud-guest-utils", "openssh-server",
		"sudo", "ca-certificates",
		"iproute2", "iputils-ping", "netbase", "less", "nano", "e2fsprogs",
	}
}

// Debian returns the path of a cached qcow2 image of Debian. If the image is not cached, Debian builds it, which takes
// a few minutes and requires root; the error lists any missing host packages. The file belongs to the cache. A
// concurrent call for the same image, even in another process, waits for the first.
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
	// programs lists the programs that pack runs, each with its package.
	programs [][2]string
	// pack turns the installed root directory into the file out.
	pack func(ctx context.Context, root, uuid, out string) error
}

func (r recipe) build(ctx context.Context, o Options) (string, error) {
	o.CacheDir, o.Release = cmp.Or(o.CacheDir, DefaultCacheDir), cmp.Or(o.Release, DefaultRelease)
	suite, ok := suites()[o.Release]
	if !ok {
		return "", model.Invalidf("release", "cannot build Debian %q: use %s",
			o.Release, strings.Join(Releases(), " or "))
	}
	packages := slices.Concat(r.packages, o.Include)
	if o.Release != "12" {
		packages = append(packages, "login") // no longer essential, but the consoles need it
	}
	slices.Sort(packages)
	packages = slices.Compact(packages)
	h := sha256.New()
	fmt.Fprintln(h, formatVersion, suite, o.Mirror, packages, r.script)
	name := "debian-" + o.Release + "-" + hex.EncodeToString(h.Sum(nil))[:16]
	path := filepath.Join(o.CacheDir, name+r.extension)
	cached := func() bool {
		_, err := os.Stat(path)
		return err == nil && !o.Fresh
	}
	if cached() {
		return path, nil
	}
	if err := r.checkPrerequisites(); err != nil {
		return "", err
	}
	dir := filepath.Join(o.CacheDir, "build-"+name)
	unlock, err := lockBuildDir(ctx, dir)
	if err != nil {
		return "", fmt.Errorf("create build directory: %w", err)
	}
	defer unlock()
	if cached() { // a concurrent build finished while this one waited for the lock
		return path, nil
	}
	sources := []string{o.Mirror}
	if o.Mirror == "" {
		sources = machineSources(ctx, suite)
	}
	root, fsID := filepath.Join(dir, "root"), uuid.New().String()
	if err := r.install(ctx, root, fsID, suite, sources, packages, o.Proxy); err != nil {
		return "", err
	}
	built := filepath.Join(dir, "image"+r.extension)
	if err := r.pack(ctx, root, fsID, built); err != nil {
		return "", err
	}
	if err := syncFile(built); err != nil {
		return "", err
	}
	return path, os.Rename(built, path)
}

// lockBuildDir waits until no other build uses dir, and recreates it to drop the leftovers of a killed build. release
// removes it.
func lockBuildDir(ctx context.Context, dir string) (release func(), err error) {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return nil, err
	}
	lock, err := sys.TryLockFile(dir + ".lock")
	for errors.Is(err, syscall.EWOULDBLOCK) {
		if !wait.Sleep(ctx, lockInterval) {
			return nil, context.Cause(ctx)
		}
		lock, err = sys.TryLockFile(dir + ".lock")
	}
	if err != nil {
		return nil, err
	}
	release = func() { _, _ = os.RemoveAll(dir), lock.Close() }
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// lockInterval is short compared with a build.
const lockInterval = 200 * time.Millisecond

func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}

// checkPrerequisites returns an error if this machine lacks privileges or packages for a build.
func (r recipe) checkPrerequisites() error {
	if os.Geteuid() != 0 {
		return errors.New("building an image requires root privileges to install packages into a chroot")
	}
	var missing []string
	for _, p := range append([][2]string{{"mmdebstrap", "mmdebstrap"}}, r.programs...) {
		if _, err := exec.LookPath(p[0]); err != nil {
			missing = append(missing, p[1])
		}
	}
	if _, err := os.Stat(keyring); err != nil {
		missing = append(missing, "debian-archive-keyring")
	}
	if len(missing) > 0 {
		return fmt.Errorf("building an image requires additional packages: run `apt-get install %s`",
			strings.Join(missing, " "))
	}
	return nil
}

// install puts Debian into the directory root. sources are mirrors or lines of sources.list.
func (r recipe) install(
	ctx context.Context, root, uuid, suite string, sources, packages []string, proxy *url.URL,
) error {
	script := root + ".sh"
	if err := os.WriteFile(script, []byte(r.script), 0o600); err != nil {
		return err
	}
	argv := []string{
		// A private mount namespace: if the build is killed, /dev, /proc and /sys must not stay mounted in a directory
		// that is then removed.
		"unshare", "--mount", "--propagation=private",
		"mmdebstrap", "--quiet", "--mode=root", "--variant=minbase", "--include=" + strings.Join(packages, ","),
		"--keyring=" + keyring, "--aptopt=Acquire::Languages none", "--dpkgopt=force-unsafe-io",
		"--customize-hook=sh " + script + " \"$1\" " + uuid, suite, root,
	}
	var env []string
	if proxy != nil { // --aptopt would store it, with its password, in the image
		env = []string{"http_proxy=" + proxy.String(), "https_proxy=" + proxy.String()}
	}
	_, err := sys.OutputWithEnv(ctx, env, append(argv, sources...)...)
	if err != nil && strings.Contains(err.Error(), "NO_PUBKEY") {
		return fmt.Errorf("this machine lacks the key that signs Debian %s: run `apt-get update` and "+
			"`apt-get install debian-archive-keyring`: %w", suite, err)
	} else if err != nil {
		return fmt.Errorf("install Debian packages: %w", err)
	}
	return nil
}

// Convert copies an image, preserving holes. The result is qcow2 if out ends in .qcow2, and raw otherwise.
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
