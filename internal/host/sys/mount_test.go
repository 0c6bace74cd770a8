package sys_test

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// The kernel writes a space or a backslash in the mount table as an octal escape.
func TestMountedOnFindsAPathWithSpaces(t *testing.T) {
	parent, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(parent, `a - b\c`)
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, source := range []string{"hidden", "on top"} {
		if err := unix.Mount(source, dir, "tmpfs", 0, ""); err != nil {
			t.Skipf("needs to mount a tmpfs: %v", err)
		}
		t.Cleanup(func() {
			if err := sys.ForceUnmount(dir); err != nil {
				t.Error(err)
			}
		})
	}
	for path, want := range map[string]sys.MountPoint{dir: {Type: "tmpfs", Source: "on top"}, parent: {}} {
		if got, err := sys.MountedOn(path); got != want || err != nil {
			t.Errorf("MountedOn(%q) = %+v, %v; want %+v", path, got, err, want)
		}
	}
}
