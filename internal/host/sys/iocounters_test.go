package sys_test

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

func TestDiscardsCountAsWritesToADevice(t *testing.T) {
	const size = 8 << 20
	image, device := filepath.Join(t.TempDir(), "image"), filepath.Join(t.TempDir(), "loop")
	if err := errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)); err != nil {
		t.Fatal(err)
	}
	loop, err := sys.AttachLoop(image, device)
	if err != nil {
		t.Skipf("needs root and loop devices: %v", err)
	}
	defer loop.Close()
	var st unix.Stat_t
	if err := unix.Stat(device, &st); err != nil {
		t.Fatal(err)
	}
	before, err := sys.DeviceWrites(st.Rdev)
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.CommandContext(t.Context(), "blkdiscard", "--force", device).CombinedOutput(); err != nil {
		t.Skipf("needs blkdiscard and a device that can discard: %v: %s", err, out)
	}
	if after, err := sys.DeviceWrites(st.Rdev); err != nil || after-before != size {
		t.Errorf("counted %d bytes (%v), want %d", after-before, err, size)
	}
}
