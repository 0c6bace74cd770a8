package lvm

import (
	"context"
	"crypto/rand"
	"regexp"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// wipeStep is how much is overwritten at once: the kernel does not let go of the device meanwhile.
const wipeStep = 32 * units.MiB

// removeSafely takes a volume away at once and overwrites it afterwards, which may take hours. If this process ends before, the next one goes on when it makes
// a volume there.
func (d *Driver) removeSafely(ctx context.Context, v logical) error {
	name := delPrefix + v.Name + "-" + rand.Text()
	if err := d.rename(ctx, v.Name, name); err != nil {
		return err
	}
	v.Name = name
	go d.wipe(context.WithoutCancel(ctx), v)
	return nil
}

// delName is what removeSafely calls a guest's volume. Whatever else begins like that is somebody else's, such as the del-olddata of a person.
var delName = regexp.MustCompile(`^` + delPrefix + `(?:vm|base)-[1-9][0-9]{2,8}-.+-[A-Z2-7]{26}$`)

// isDoomed says that a volume is to be overwritten and removed.
func (d *Driver) isDoomed(v logical) bool {
	return d.cfg.SafeRemove && d.cfg.ThinPool == "" && delName.MatchString(v.Name)
}

// wipe overwrites a volume with zeroes and removes it. One that cannot be written stays, and is tried again.
func (d *Driver) wipe(ctx context.Context, v logical) {
	if _, err := d.activate(ctx, v); err != nil {
		return
	}
	f, err := d.lock(v)
	if err != nil {
		return
	}
	err = zero(storage.WithProgress(ctx, func(int64, int64) {}), f, 0, v.Size) // the caller's task has moved on
	f.Close()
	if err == nil {
		_ = d.remove(ctx, v.Name)
	}
}
