package storagetest

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/testutil"
)

// LockZFSPools makes OpenZFS hold its global pool lock until unlock is called: the creation of a new pool blocks on a
// file lease (F_SETLEASE) on its backing file. It returns once the zvol at probe refuses to be opened. Use it only in
// the OpenZFS test machine.
func LockZFSPools(t *testing.T, probe string) (unlock func()) {
	t.Helper()
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	ctx, disk := context.WithoutCancel(t.Context()), filepath.Join(t.TempDir(), "disk")
	// udev removes the link of a zvol that it cannot open.
	check(exec.CommandContext(ctx, "/openzfs/root/usr/bin/udevadm", "settle").Run())
	check(os.WriteFile(disk, nil, 0o600), os.Truncate(disk, 128*units.MiB),
		os.WriteFile("/proc/sys/fs/lease-break-time", []byte("3600"), 0))
	f, err := os.Open(disk)
	check(err)
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK)
	check(err)
	create := exec.CommandContext(ctx, "zpool", "create", "-f", "-m", "none", "slow", disk)
	check(create.Start())
	unlock = sync.OnceFunc(func() {
		check(f.Close(), create.Wait(), exec.CommandContext(ctx, "zpool", "destroy", "slow").Run())
	})
	t.Cleanup(unlock)
	testutil.Eventually(t, "OpenZFS refuses to open a zvol", func() bool { return ZvolRefusesOpen(probe) })
	return unlock
}

// ZvolRefusesOpen reports whether OpenZFS refuses to open a zvol. A refusal takes about a second.
func ZvolRefusesOpen(path string) bool {
	f, err := os.Open(path)
	if err == nil {
		f.Close()
	}
	return errors.Is(err, syscall.Errno(512))
}
