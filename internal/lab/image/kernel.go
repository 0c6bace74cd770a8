package image

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// metaPackage depends on the newest kernel for virtual machines.
const metaPackage = "linux-image-cloud-amd64"

// wantedModules returns the modules that the guest loads, in order. Built-in modules are skipped.
func wantedModules() []string {
	return []string{
		"virtio_ring", "virtio", "virtio_pci_modern_dev", "virtio_pci_legacy_dev", "virtio_pci",
		"failover", "net_failover", "virtio_net", "virtio_blk",
		"evdev", "button", // the ACPI power button
		"virtio_console",         // the guest agent's port
		"virtio_balloon",         // memory ballooning
		"pvpanic", "pvpanic_pci", // reports kernel panics
		"scsi_common", "scsi_mod", "virtio_scsi", "cdrom", "sr_mod", // a CD, such as cloud-init's
		"sd_mod", // SCSI disks
	}
}

// kernel is one Debian kernel package.
type kernel struct {
	pkg, version string
	wanted       []string // modules, in the order to load them in
	dir          string   // where fetch unpacked it
	file         string   // the package, if it does not come from apt
}

// findKernel asks apt for the package and version, without using the network. An empty pkg selects the package that
// meta currently depends on.
func findKernel(ctx context.Context, meta, pkg string, wanted []string) (*kernel, error) {
	if strings.HasSuffix(pkg, ".deb") {
		return kernelInFile(ctx, pkg, wanted)
	}
	if pkg == "" {
		out, _ := run(ctx, "", "apt-cache", "depends", meta) // fails without apt, and for an unknown package
		if pkg = field(out, "Depends:"); pkg == "" {
			return nil, fmt.Errorf("%w: apt cannot find %s: run `sudo make setup`, or download the "+
				"package that https://packages.debian.org/stable/%[2]s depends on, and set %s to its path",
				ErrMissing, meta, KernelVariable)
		}
	}
	out, err := run(ctx, "", "apt-cache", "policy", pkg)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMissing, err)
	}
	version := field(out, "Candidate:")
	if version == "" || version == "(none)" {
		return nil, fmt.Errorf("%w: apt has no version of %s: run `sauh lab system -- apt-get update`", ErrMissing, pkg)
	}
	return &kernel{pkg: pkg, version: version, wanted: wanted}, nil
}

// kernelInFile describes a downloaded package.
func kernelInFile(ctx context.Context, path string, wanted []string) (*kernel, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	out, err := run(ctx, "", "dpkg-deb", "--field", path, "Package", "Version")
	if err != nil {
		return nil, fmt.Errorf("%w: read the kernel package, which requires dpkg: %w", ErrMissing, err)
	}
	return &kernel{pkg: field(out, "Package:"), version: field(out, "Version:"), wanted: wanted, file: path}, nil
}

// field returns the word after name in the output of apt-cache.
func field(out, name string) string {
	for line := range strings.Lines(out) {
		if rest, ok := strings.CutPrefix(strings.TrimSpace(line), name); ok {
			return strings.TrimSpace(rest)
		}
	}
	return ""
}

func (k *kernel) vmlinuz() string { return filepath.Join(k.dir, "vmlinuz") }

// fetch downloads the package and stores its kernel and modules under cache, unless they are already there.
func (k *kernel) fetch(ctx context.Context, cache string) (err error) {
	k.dir = filepath.Join(cache, "kernel-"+formatVersion+"-"+k.pkg+"_"+strings.ReplaceAll(k.version, ":", "."))
	if !slices.Equal(k.wanted, wantedModules()) {
		suffix := strings.Join(k.wanted, "-")
		if len(suffix) > 180 { // a file name has at most 255 bytes
			suffix = fmt.Sprintf("%.8x", sha256.Sum256([]byte(suffix)))
		}
		k.dir += "-" + suffix
	}
	if _, err := os.Stat(k.dir); err == nil {
		return nil
	}
	tmp, err := os.MkdirTemp(cache, "kernel-tmp-")
	if err != nil {
		return fmt.Errorf("create kernel directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(tmp)) }()
	if err := os.Chmod(tmp, 0o755); err != nil { // apt's own user reads it
		return fmt.Errorf("open kernel directory: %w", err)
	}
	deb, err := k.download(ctx, tmp)
	if err != nil {
		return err
	}
	if _, err := run(ctx, tmp, "dpkg-deb", "-x", deb, "root"); err != nil {
		return fmt.Errorf("unpack kernel: %w", err)
	}
	return k.saveToCache(ctx, filepath.Join(tmp, "root"), filepath.Join(tmp, "keep"))
}

// download returns the path of the package's file.
func (k *kernel) download(ctx context.Context, dir string) (string, error) {
	if k.file != "" {
		return k.file, nil
	}
	if _, err := run(ctx, dir, "apt-get", "-q", "download", k.pkg+"="+k.version); err != nil {
		return "", fmt.Errorf("%w: download kernel: %w; run `sauh lab system -- apt-get update` and try again",
			ErrMissing, err)
	}
	debs, err := filepath.Glob(filepath.Join(dir, "*.deb"))
	if err != nil || len(debs) != 1 {
		return "", fmt.Errorf("download kernel %s: received %d packages: %w",
			k.pkg, len(debs), errors.Join(ErrMissing, err))
	}
	return debs[0], nil
}

// saveToCache moves the kernel and the wanted modules from the unpacked package in root to the directory staging, and
// renames that to the kernel's cache directory.
func (k *kernel) saveToCache(ctx context.Context, root, staging string) error {
	if err := os.Mkdir(staging, 0o755); err != nil {
		return fmt.Errorf("save kernel: %w", err)
	}
	images, err := filepath.Glob(filepath.Join(root, "boot", "vmlinuz-*"))
	if err != nil || len(images) != 1 {
		return fmt.Errorf("package %s contains %d kernels, expected one", k.pkg, len(images))
	}
	if err := os.Rename(images[0], filepath.Join(staging, "vmlinuz")); err != nil {
		return fmt.Errorf("save kernel: %w", err)
	}
	found, err := findModules(root)
	if err != nil {
		return err
	}
	for i, name := range k.wanted {
		file, ok := found[name]
		if !ok {
			continue
		}
		file, compressed := strings.CutSuffix(file, ".xz")
		if compressed {
			if _, err := run(ctx, "", "xz", "--decompress", file+".xz"); err != nil {
				return fmt.Errorf("%w: decompress a module, which requires the package xz-utils: %w", ErrMissing, err)
			}
		}
		if err := os.Rename(file, filepath.Join(staging, fmt.Sprintf("%02d-%s.ko", i, name))); err != nil {
			return fmt.Errorf("save module: %w", err)
		}
	}
	if err := os.Rename(staging, k.dir); err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("move kernel into place: %w", err)
	}
	return nil
}

// findModules maps the names of the modules under dir to their files. A module
// that is compressed with anything but xz is an error.
func findModules(dir string) (map[string]string, error) {
	found := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if name, ok := strings.CutSuffix(strings.TrimSuffix(d.Name(), ".xz"), ".ko"); ok {
			found[strings.ReplaceAll(name, "-", "_")] = path
		} else if strings.Contains(d.Name(), ".ko.") {
			return fmt.Errorf("module %s is compressed in an unsupported format: choose another kernel package",
				d.Name())
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list modules: %w", err)
	}
	return found, nil
}

// modules reads the modules that fetch kept.
func (k *kernel) modules() ([]file, error) {
	paths, err := filepath.Glob(filepath.Join(k.dir, "*.ko"))
	if err != nil {
		return nil, fmt.Errorf("list modules: %w", err)
	}
	var out []file
	for _, path := range paths { // Glob sorts
		data, err := os.ReadFile(path)
		if err != nil {
			return nil, fmt.Errorf("read module: %w", err)
		}
		out = append(out, file{name: filepath.Base(path), data: data})
	}
	return out, nil
}
