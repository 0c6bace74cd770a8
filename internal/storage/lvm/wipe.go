package lvm

import (
	"context"
	"crypto/rand"
	"regexp"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// wipeStep is how much one system call zeroes; the call cannot be interrupted.
const wipeStep = 32 * units.MiB

// removeSafely renames a volume so that it is no longer listed, and zeroes it in the background, which may take hours.
// If this process exits first, the next allocation on the storage restarts the wipe.
func (d *Driver) removeSafely(ctx context.Context, v logicalVolume) error {
	name := delPrefix + v.Name + "-" + rand.Text()
	if err := d.rename(ctx, v.Name, name); err != nil {
		return err
	}
	v.Name = name
	go d.wipe(context.WithoutCancel(ctx), v)
	return nil
}

// delName matches the names that removeSafely assigns. Other volumes with that prefix, such as an administrator's
// del-olddata, are not ours.
var delName = regexp.MustCompile(`^` + delPrefix + `(?:vm|base)-[1-9][0-9]{2,8}-.+-[A-Z2-7]{26}$`)

// awaitsWipe reports whether a volume is to be zeroed and removed.
func (d *Driver) awaitsWipe(v logicalVolume) bool {
	return d.cfg.SafeRemove && d.cfg.ThinPool == "" && delName.MatchString(v.Name)
}

// wipe zeroes a volume and removes it. If that fails, the volume stays and is retried later.
func (d *Driver) wipe(ctx context.Context, v logicalVolume) {
	if _, err := d.activate(ctx, v); err != nil {
		return
	}
	f, err := d.lock(v)
	if err != nil {
		return
	}
	// the caller's task no longer displays progress
	err = zero(storage.WithProgress(ctx, func(int64, int64) {}), f, 0, v.Size)
	f.Close()
	if err == nil {
		_ = d.remove(ctx, v.Name)
	}
}
