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

// open is a driver whose mount goes with the test.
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
	if err := unix.Unmount(path, 0); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) { // which was never mounted
		t.Error(err)
	}
}

// fresh is an empty directory of the server.
func fresh(t *testing.T) (export string) {
	t.Helper()
	dir, err := os.MkdirTemp(exported, "nas-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return "/" + filepath.Base(dir)
}

// onNode2 is the driver of another node. There the export would be mounted on the same path, which one machine cannot do.
type onNode2 struct {
	*nfs.Driver
	first *nfs.Driver
}

func (d onNode2) FenceMarkerPath(node string) string { return d.first.FenceMarkerPath(node) }

// another makes a mount whose kernel is another client to the server, as on another node: the minor version is part of a client's name.
const another = "vers=4.1"

// What needs a small storage is left out: it compresses 32 MiB, which takes a minute here. TestAFullServerLeavesNothingBehind stands in.
func TestNFSPassesTheSuite(t *testing.T) {
	storagetest.Run(t, storagetest.Setup{
		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			export := fresh(t)
			first := open(t, export, "")
			return first, onNode2{open(t, export, another), first}
		},
		Gone: func(t *testing.T) storage.Driver { return open(t, "/none", "") },
		Deactivate: func(path string) error {
			export, _, _ := strings.Cut(path, "/images/")
			if err := unix.Unmount(export, 0); !errors.Is(err, unix.EINVAL) { // which is not mounted
				return err
			}
			return nil
		},
	})
}
