package qemu

import (
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestDeviceOwnershipReturnsToRoot(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root to change a file's owner")
	}
	device, guest := filepath.Join(t.TempDir(), "userfaultfd"), model.VMID(100).User()
	testutil.Must(t, os.WriteFile(device, nil, 0o600))
	want := func(when string, owner uint32) {
		t.Helper()
		var st unix.Stat_t
		if err := unix.Stat(device, &st); err != nil || st.Uid != owner || st.Mode&0o777 != 0o600 {
			t.Errorf("%s: owner %d, mode %o, %v; want owner %d", when, st.Uid, st.Mode&0o777, err, owner)
		}
	}
	testutil.Must(t, withDeviceOwner(device, guest, func() error {
		reclaimDevice(device)
		want("while it is in use and another guest starts", guest)
		return os.Chmod(device, 0o666)
	}))
	want("afterwards", 0)

	testutil.Must(t, os.Chown(device, int(guest), -1))
	reclaimDevice(device)
	want("after the agent was killed", 0)

	testutil.Must(t, os.Chown(device, 1000, -1))
	reclaimDevice(device)
	want("with an owner that the administrator chose", 1000)
}

func TestAnAdminKeyringIsHiddenFromGuests(t *testing.T) {
	keyring := filepath.Join(t.TempDir(), "keyring")
	testutil.Must(t, os.WriteFile(keyring, nil, 0o600))
	testutil.Must(t, os.Chmod(keyring, 0o644))
	hideFromOthers(keyring)
	if info, err := os.Stat(keyring); err != nil || info.Mode() != 0o640 {
		t.Errorf("got %v, %v", info, err)
	}
}
