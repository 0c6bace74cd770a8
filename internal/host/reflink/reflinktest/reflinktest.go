// Package reflinktest provides an XFS file system with reflinks for tests.
package reflinktest

import (
	"os"
	"os/exec" //nolint:depguard // only tests run mkfs.xfs
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// Dir mounts a new sparse file system of size bytes until the test ends. It skips the test if that is impossible.
func Dir(t testing.TB, size int64) string {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir := t.TempDir()
	image, err := os.Create(filepath.Join(dir, "xfs.img"))
	must(err)
	defer image.Close()
	must(image.Truncate(size))
	if out, err := exec.CommandContext(t.Context(), "mkfs.xfs", "-q", image.Name()).CombinedOutput(); err != nil {
		t.Skipf("needs the package xfsprogs: %v: %s", err, out)
	}
	loop, err := sys.AttachDirectLoop(image)
	if err != nil {
		t.Skipf("needs root and loop devices: %v", err)
	}
	defer loop.Close()
	dir = filepath.Join(dir, "xfs")
	must(os.Mkdir(dir, 0o755))
	if err := unix.Mount(loop.Name(), dir, "xfs", 0, ""); err != nil {
		t.Skipf("needs XFS in the kernel: %v", err)
	}
	t.Cleanup(func() { must(unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}
