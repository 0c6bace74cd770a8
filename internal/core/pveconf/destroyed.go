package pveconf

import "sauh.dev/sauh/internal/core/model"

// LockDestroyed is the lock of a guest whose volumes are being deleted.
const LockDestroyed = "destroyed"

// Incomplete reports whether the guest is being created or destroyed, so that its disks hold nothing to keep.
func (g *Guest) Incomplete() bool { return g.Lock() == LockCreate || g.Lock() == LockDestroyed }

// CheckNotDestroyed refuses a guest that is being destroyed.
func (g *Guest) CheckNotDestroyed() error {
	if g.Lock() == LockDestroyed {
		return model.Errorf(model.ErrBusy, "%s is locked (%s): its volumes are being deleted",
			g.Kind().Noun(), g.Lock())
	}
	return nil
}
