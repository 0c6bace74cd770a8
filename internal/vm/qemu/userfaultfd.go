package qemu

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

// userfaultfdDevice lets a process handle page faults that occur in kernel mode. QEMU needs it for post-copy migration.
const userfaultfdDevice = "/dev/userfaultfd"

// WithUserfaultfd lets QEMU open /dev/userfaultfd only while f runs, because the device makes kernel bugs easier to
// exploit. QEMU keeps its descriptor. If the kernel has no such device, QEMU tries the system call and reports an error
// if that is denied.
func (p *Process) WithUserfaultfd(f func() error) error {
	if user := p.Spec().User; user != 0 {
		return withDeviceOwner(userfaultfdDevice, user, f)
	}
	return f()
}

// withDeviceOwner makes a user the owner of a device while f runs.
func withDeviceOwner(path string, user uint32, f func() error) error {
	dev, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f()
	} else if err != nil {
		return fmt.Errorf("enable post-copy page faults: %w", err)
	}
	defer dev.Close()
	// Serialize the callers, because the device can have only one owner.
	if err := unix.Flock(int(dev.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", path, err)
	}
	info, err := dev.Stat()
	if err == nil {
		err = dev.Chown(int(user), -1)
	}
	if err != nil {
		return fmt.Errorf("enable post-copy page faults: %w", err)
	}
	return errors.Join(f(), dev.Chown(0, -1), dev.Chmod(info.Mode())) // an owner can change the mode
}

// reclaimDevice takes a device back from a guest's user, who keeps it if the agent (Sauh's per-node service) is killed
// during [withDeviceOwner].
func reclaimDevice(path string) {
	dev, err := os.Open(path)
	if err != nil {
		return
	}
	defer dev.Close()
	var st unix.Stat_t
	if unix.Flock(int(dev.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil || unix.Fstat(int(dev.Fd()), &st) != nil {
		return // withDeviceOwner is running
	}
	if st.Uid > model.GuestsGroup {
		_, _ = dev.Chown(0, -1), dev.Chmod(0o600) // root has just opened it, and the next start tries again
	}
}
