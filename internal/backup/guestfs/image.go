package guestfs

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// imageFiles are the files of what libguestfs calls a fixed appliance: the prebuilt image of its helper VM.
func imageFiles() []string { return []string{"kernel", "initrd", "root"} }

// Installed returns model.ErrUnavailable, with the packages to install, if libguestfs is missing.
func Installed() error {
	_, _, err := locate()
	return err
}

// locate returns guestfish, and the recipe from which supermin builds the appliance.
func locate() (guestfish, recipe string, err error) {
	guestfish, err = exec.LookPath("guestfish")
	for _, pattern := range []string{"/usr/lib/*/guestfs/supermin.d", "/usr/lib*/guestfs/supermin.d"} {
		if found, _ := filepath.Glob(pattern); err == nil && len(found) > 0 { // the patterns are valid
			return guestfish, found[0], nil
		}
	}
	return "", "", model.Errorf(model.ErrUnavailable, "reading files from a backup in a repository requires "+
		"libguestfs; run `apt install --no-install-recommends guestfish libguestfs-xfs` on this node")
}

// buildImage builds the appliance from the node's packages and kernel, unless cache has a current one. It returns the
// directory with the imageFiles, which nothing replaces until lock is closed.
func buildImage(ctx context.Context, recipe, cache string) (dir string, lock *os.File, err error) {
	if err := os.MkdirAll(cache, 0o700); err != nil {
		return "", nil, err
	}
	if lock, err = os.Open(cache); err != nil {
		return "", nil, err
	}
	dir = filepath.Join(cache, "image")
	if err = unix.Flock(int(lock.Fd()), unix.LOCK_EX); err == nil {
		err = supermin(ctx, recipe, dir)
	}
	if err != nil {
		lock.Close()
		return "", nil, err
	}
	return dir, lock, nil
}

func supermin(ctx context.Context, recipe, dir string) error {
	// An interrupted build leaves its files beside dir.
	entries, err := os.ReadDir(filepath.Dir(dir))
	for _, e := range entries {
		if e.Name() != filepath.Base(dir) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(filepath.Dir(dir), e.Name())))
		}
	}
	if err != nil {
		return err
	}
	_, err = sys.Output(ctx, "env", "TMPDIR="+filepath.Dir(dir), "supermin", "--build", "--if-newer", "--copy-kernel",
		"--format", "ext2", "-o", dir, recipe)
	if err != nil {
		return model.Errorf(model.ErrUnavailable, "build the libguestfs appliance: %v; it requires a kernel in /boot, "+
			"such as that of the package linux-image-amd64, and 1 GiB of free space in %s", err, filepath.Dir(dir))
	}
	for _, name := range imageFiles() { // some distributions keep their kernels private
		err = errors.Join(err, os.Chmod(filepath.Join(dir, name), 0o644))
	}
	return err
}
