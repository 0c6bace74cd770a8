//go:build vm

package zvol

import (
	"fmt"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/nbd"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestOperationsOnZvolsWaitForThePoolLock(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	operations := map[string]func(path string) error{
		"write a cloud-init drive": func(path string) error {
			return qemu.WriteImage(ctx, path, storage.Raw, make([]byte, 4096), filepath.Join(dir, "write"))
		},
		"read a cloud-init drive": func(path string) error {
			_, err := qemu.ReadImage(ctx, path, storage.Raw, filepath.Join(dir, "read"))
			return err
		},
		"check an EFI volume": func(path string) error {
			_, err := qemu.CheckState(ctx, "efidisk0", path, path)
			return err
		},
		"inspect": func(path string) error {
			_, err := storage.SourceAt(ctx, path, storage.Raw)
			return err
		},
		"copy": func(path string) error {
			src := storage.Source{File: path, Format: storage.Raw, Size: units.MiB, Files: []string{path}}
			return storage.Convert(ctx, nil, src, filepath.Join(dir, "copy"), []string{dir}, "-O", "raw")
		},
		"open with qemu-nbd": func(path string) error {
			image, err := nbd.OpenImage(ctx, path, string(storage.Raw))
			if err != nil {
				return err
			}
			return image.Close()
		},
		"open with qemu-storage-daemon": func(path string) error {
			disks := []qemu.Disk{{ID: "scsi0", Path: path, Format: storage.Raw}}
			server, err := qemu.ServeImages(ctx, disks, filepath.Join(dir, "nbd"))
			if err != nil {
				return err
			}
			return server.Stop(ctx)
		},
	}
	d, paths := driver(t, "tank"), map[string]string{}
	newZvol := func() string {
		v, err := d.Allocate(ctx, storage.Allocation{VMID: 200, Size: units.MiB})
		must(t, err)
		return file(t, d, v.ID)
	}
	probe := newZvol()
	for name, run := range operations {
		paths[name] = newZvol()
		must(t, run(paths[name])) // warms the cache so that the programs start quickly
	}
	unlock := storagetest.LockZFSPools(t, probe)
	results := make(chan error, len(operations))
	for name, run := range operations {
		go func() {
			err := run(paths[name])
			if err != nil {
				err = fmt.Errorf("%s: %w", name, err)
			}
			results <- err
		}()
	}
	for range 10 {
		if !storagetest.ZvolRefusesOpen(probe) {
			t.Error("OpenZFS released the lock too early")
		}
	}
	unlock()
	for range operations {
		if err := <-results; err != nil {
			t.Error(err)
		}
	}
}
