//go:build vm

package nfs

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nfs"
	"sauh.dev/sauh/internal/storage/storagetest"
)

// open returns a driver that is unmounted when the test ends.
func open(t *testing.T, export, options string) *nfs.Driver {
	t.Helper()
	path := filepath.Join(t.TempDir(), "mnt")
	d, err := nfs.New(nfs.Config{Name: "store", Server: "127.0.0.1", Export: export, Path: path, Options: options})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unmount(t, path) })
	return d
}

func unmount(t *testing.T, path string) {
	t.Helper()
	// it was never mounted
	if err := unix.Unmount(path, 0); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
		t.Error(err)
	}
}

// newExport returns an empty directory on the server.
func newExport(t *testing.T) (export string) {
	t.Helper()
	dir, err := os.MkdirTemp(exported, "nas-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return "/" + filepath.Base(dir)
}

// onNode2 is the driver of another node. There the export would be mounted on the same path, which one machine cannot
// do.
type onNode2 struct {
	*nfs.Driver
	first *nfs.Driver
}

func (d onNode2) FenceMarkerPath(node string) string { return d.first.FenceMarkerPath(node) }

// secondClient is a mount option that makes the server see a different client, because the minor version is part of the
// client ID.
const secondClient = "vers=4.1"

// The cases that need a small storage are skipped: they compress 32 MiB, which takes a minute here.
// TestAFullServerLeavesNothingBehind replaces them.
func TestNFSPassesTheSuite(t *testing.T) {
	storagetest.Run(t, storagetest.Setup{
		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			export := newExport(t)
			first := open(t, export, "")
			return first, onNode2{open(t, export, secondClient), first}
		},
		Missing: func(t *testing.T) storage.Driver { return open(t, "/none", "") },
		Deactivate: func(path string) error {
			export, _, _ := strings.Cut(path, "/images/")
			if err := unix.Unmount(export, 0); !errors.Is(err, unix.EINVAL) { // not mounted
				return err
			}
			return nil
		},
	})
}
