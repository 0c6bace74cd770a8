//go:build linux

package sys_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

func TestMountIsAttachedOnlyToFreeMountPoint(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	dir := filepath.Join(t.TempDir(), "mnt")
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	at, err := sys.HoldMountPoint(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer at.Close()
	if _, err := sys.HoldMountPoint(dir); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Errorf("held twice: %v", err)
	}
	mount, err := sys.CreateMount("tmpfs", []sys.FileSystemOption{{Key: "size", Value: "1m"}, {Key: "ro"}},
		unix.MOUNT_ATTR_NODEV)
	if err != nil {
		t.Fatal(err)
	}
	defer mount.Close()
	if err := sys.AttachMount(mount, at); err != nil {
		t.Fatal(err)
	}
	if _, err := sys.HoldMountPoint(dir); !errors.Is(err, unix.EXDEV) {
		t.Errorf("held when mounted: %v", err)
	}
	if s, err := sys.StatFS(dir); err != nil || s.Total != 1<<20 {
		t.Errorf("%+v, %v", s, err)
	}
	at.Close()
	mount.Close()
	if err := unix.Unmount(dir, 0); err != nil {
		t.Error(err)
	}
}

func TestMountErrorNamesRejectedOption(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	_, err := sys.CreateMount("tmpfs", []sys.FileSystemOption{{Key: "sometimes"}}, 0)
	var failed *sys.MountError
	if !errors.As(err, &failed) || failed.Option != "sometimes" || !errors.Is(err, unix.EINVAL) ||
		!strings.Contains(err.Error(), "Unknown parameter 'sometimes'") {
		t.Errorf("got %v", err)
	}
}
