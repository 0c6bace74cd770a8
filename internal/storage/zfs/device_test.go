package zfs

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/storagetest"
)

func TestDeviceLookupWaitsForPoolLockAndReportsIt(t *testing.T) {
	if os.Getenv(machineEnv) == "" {
		t.Skip("needs OpenZFS: run make test-full AREA=openzfs")
	}
	ctx, z := t.Context(), zvols{driver(t, Config{Name: "store", Pool: newDataset(t), Sparse: true})}
	newZvol := func(name string) (dataset, string) {
		must(t, z.create(ctx, name, units.MiB))
		x, err := z.find(ctx, name)
		must(t, err)
		device, err := searchDevices(ctx, x.name)
		if device == "" {
			t.Fatalf("%s has no device: %v", name, err)
		}
		return x, device
	}
	idle, idleDevice := newZvol("vm-100-disk-0")
	used, usedDevice := newZvol("vm-100-disk-1")
	if usedDevice < idleDevice { // the search must pass the idle one
		idle, idleDevice, used, usedDevice = used, usedDevice, idle, idleDevice
	}
	f, err := sys.OpenDisk(ctx, usedDevice, os.O_RDONLY)
	must(t, err)
	defer f.Close()
	unlinked := zvols{driver(t, z.cfg)}
	unlinked.devices = t.TempDir()

	unlock := storagetest.LockZFSPools(t, idleDevice)
	if device, err := searchDevices(ctx, used.name); device != usedDevice {
		t.Errorf("the search for an open zvol gave %q, %v, want %s", device, err, usedDevice)
	}
	for name, run := range map[string]func(context.Context) error{
		"link":   func(ctx context.Context) error { _, err := z.open(ctx, idle); return err },
		"search": func(ctx context.Context) error { _, err := unlinked.open(ctx, idle); return err },
		"final": func(ctx context.Context) error {
			_, err := isFinalDevice(ctx, idleDevice, idle.name)
			return z.lockTimeout(err)
		},
	} {
		short, cancel := context.WithTimeout(ctx, 4*time.Second)
		if err := run(short); !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "pool lock") {
			t.Errorf("%s: got %v, want an error that names the pool lock", name, err)
		}
		cancel()
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for want, z := range map[string]zvols{filepath.Join(z.devices, idle.name): z, idleDevice: unlinked} {
		wg.Go(func() {
			if got, err := z.open(ctx, idle); got != want && got != idleDevice { // udev may lose the link
				t.Errorf("got %q, %v, want %s", got, err, want)
			}
		})
	}
	for range 3 {
		if !storagetest.ZvolRefusesOpen(idleDevice) {
			t.Error("OpenZFS released the lock too early")
		}
	}
	unlock()
}
