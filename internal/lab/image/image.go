// Package image builds the disk image of the probe guest, the lab's test guest: Debian's cloud kernel, an initramfs
// with the project's guest program as init, and a boot loader, in a sparse raw file of 128 MiB. Each guest then gets a
// copy with its own address ([Personalize]).
//
// It installs nothing on the host: the kernel package is downloaded and unpacked into a cache directory. It runs
// apt-get, dpkg-deb, mtools and syslinux.
//
// Invariant: an image's name is a hash of all its inputs, and a file with that name is complete. Start reading at
// [Build].
package image

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/lab/guest"
)

// ErrMissing means that a program or package that the build requires is missing.
var ErrMissing = errors.New("cannot build the probe guest image")

// formatVersion is part of the name of every image and kernel; raise it when the builder changes what it writes.
const formatVersion = "7"

// DefaultCacheDir is the default directory for kernels and images.
const DefaultCacheDir = "/var/cache/sauh/lab"

// KernelVariable is the environment variable that names the kernel package on a machine without Debian's apt sources.
const KernelVariable = "SAUH_LAB_KERNEL"

// Options configure a build.
type Options struct {
	// Guest is the path of the static guest binary (CGO_ENABLED=0 go build ./cmd/sauh-guest).
	Guest string
	// CacheDir keeps kernels and images; "" is DefaultCacheDir. It is created.
	CacheDir string
	// KernelPackage is the name of a Debian package or the path of its file. The default is the value of KernelVariable
	// or, if that is unset, the package that linux-image-cloud-amd64 currently depends on.
	KernelPackage string
}

// Config is what Personalize writes.
type Config = guest.Config

// Build returns the path of a raw image made from o, building it if the cache
// does not have it. The file belongs to the cache: copy it (see [Copy]) before a guest writes to
// it. Safe to call from several processes at once. Errors: ErrMissing.
func Build(ctx context.Context, o Options) (string, error) {
	if o.CacheDir == "" {
		o.CacheDir = DefaultCacheDir
	}
	if err := os.MkdirAll(o.CacheDir, 0o755); err != nil {
		return "", fmt.Errorf("create cache directory: %w", err)
	}
	init, err := os.ReadFile(o.Guest)
	if err != nil {
		return "", fmt.Errorf("read guest binary: %w", err)
	}
	k, err := findKernel(ctx, metaPackage, cmp.Or(o.KernelPackage, os.Getenv(KernelVariable)), wantedModules())
	if err != nil {
		return "", err
	}
	path := filepath.Join(o.CacheDir, "probe-"+key(k, init)+".raw")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if err := checkPrograms(); err != nil {
		return "", err
	}
	if err := k.fetch(ctx, o.CacheDir); err != nil {
		return "", err
	}
	if err := build(ctx, k, init, path); err != nil {
		return "", fmt.Errorf("build image %s: %w", path, err)
	}
	return path, nil
}

// key names an image by its content.
func key(k *kernel, init []byte) string {
	h := sha256.New()
	fmt.Fprintf(h, "%s\n%s\n%s\n%s\n%x\n", formatVersion, k.pkg, k.version, commandLine, sha256.Sum256(init))
	return hex.EncodeToString(h.Sum(nil))[:16]
}

// build creates the image under a temporary name and renames it to path when it is complete.
func build(ctx context.Context, k *kernel, init []byte, path string) (err error) {
	dir, err := os.MkdirTemp(filepath.Dir(path), "build-")
	if err != nil {
		return fmt.Errorf("create build directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	modules, err := k.modules()
	if err != nil {
		return err
	}
	initrd, err := initramfs(init, modules, nil)
	if err != nil {
		return err
	}
	vmlinuz, err := os.ReadFile(k.vmlinuz())
	if err != nil {
		return fmt.Errorf("read kernel: %w", err)
	}
	file := filepath.Join(dir, "disk.raw")
	if err := writeDisk(ctx, dir, file, vmlinuz, initrd); err != nil {
		return err
	}
	if err := os.Rename(file, path); err != nil {
		return fmt.Errorf("move image into place: %w", err)
	}
	return nil
}

// Personalize gives the raw image in file its address and host name. For a
// qcow2 disk, personalize a raw copy and convert that.
func Personalize(file string, c Config) error {
	block, err := guest.EncodeConfig(c)
	if err != nil {
		return fmt.Errorf("personalize %s: %w", file, err)
	}
	f, err := os.OpenFile(file, os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("personalize: %w", err)
	}
	_, err = f.WriteAt(block, guest.ConfigOffset)
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("personalize %s: %w", file, err)
	}
	return nil
}

// Copy makes a sparse copy of the image src at dst. It fails if dst exists.
func Copy(dst, src string) error {
	in, err := os.Open(src)
	if err != nil {
		return fmt.Errorf("copy image: %w", err)
	}
	defer in.Close()
	out, err := os.OpenFile(dst, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return fmt.Errorf("copy image: %w", err)
	}
	if err := errors.Join(copyData(out, in), out.Close()); err != nil {
		return fmt.Errorf("copy image %s to %s: %w", src, dst, err)
	}
	return nil
}

// copyData copies in to out, skipping holes.
func copyData(out, in *os.File) error {
	st, err := in.Stat()
	if err != nil {
		return err
	}
	if err := out.Truncate(st.Size()); err != nil {
		return err
	}
	for off := int64(0); off < st.Size(); {
		start, err := unix.Seek(int(in.Fd()), off, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil // only a hole is left
		}
		if err != nil {
			return fmt.Errorf("find data: %w", err)
		}
		if off, err = unix.Seek(int(in.Fd()), start, unix.SEEK_HOLE); err != nil {
			return fmt.Errorf("find hole: %w", err)
		}
		part := io.NewSectionReader(in, start, off-start)
		if _, err := io.Copy(io.NewOffsetWriter(out, start), part); err != nil {
			return err
		}
	}
	return nil
}

// run runs a program and returns its output. An error includes its standard error.
func run(ctx context.Context, dir, name string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "LC_ALL=C", "MTOOLS_SKIP_CHECK=1")
	var stdout, stderr strings.Builder
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), nil
}

// checkPrograms reports a missing program before the build starts.
func checkPrograms() error {
	for _, prog := range []string{"dpkg-deb", "mformat", "mcopy", "syslinux"} {
		if _, err := exec.LookPath(prog); err != nil {
			return fmt.Errorf("%w: program %s is missing: install the packages dpkg, mtools, "+
				"syslinux and syslinux-common",
				ErrMissing, prog)
		}
	}
	return nil
}
