package guest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// VolumesDeps are the dependencies of [Volumes].
type VolumesDeps struct {
	Node      string
	Store     store.Store
	Storages  *storages.Service
	Processes *Table
	Locks     *Locks
	Log       *slog.Logger
	// DetachDelay is [DetachDelay], except in tests.
	DetachDelay time.Duration
}

// Volumes detaches and deletes the volumes that this node's guests no longer use.
type Volumes struct{ VolumesDeps }

// NewVolumes returns a new [Volumes].
func NewVolumes(d VolumesDeps) *Volumes {
	return &Volumes{VolumesDeps: d}
}

// Free deletes volumes that a guest's configuration lists as unused[n], and then removes those keys. A volume that is
// in use is an error. One that belongs to another guest is not deleted; only its key is removed.
func (c *Volumes) Free(ctx context.Context, id model.VMID, volumes []string, logf func(string, ...any)) error {
	var errs []error
	for _, volume := range volumes {
		if err := c.freeVolume(ctx, id, volume); err != nil {
			errs = append(errs, fmt.Errorf("cannot delete volume %s: %w", volume, err))
			continue
		}
		logf("deleted volume %s", volume)
	}
	return errors.Join(errs...)
}

func (c *Volumes) freeVolume(ctx context.Context, id model.VMID, volume string) error {
	kv, err := state.ReadGuestFile(ctx, c.Store, c.Node, id)
	if err != nil {
		return state.WriteError("look up guest "+id.String(), err)
	}
	conf, err := pveconf.ParseAt(kv.Key, kv.Value)
	if err != nil {
		return err
	}
	user := pending.UsedBy(conf, volume)
	if p := c.Processes.Get(id); user == "" && p != nil &&
		slices.ContainsFunc(p.Info().Disks, func(d Disk) bool { return d.Volume == volume }) {
		user = "the running instance"
	}
	if user != "" {
		return model.Errorf(model.ErrBusy, "it is in use by %s of the guest", user)
	}
	if state.OwnsVolume(id, volume) { // another guest's volume only loses its key
		if user := c.UserOf(volume, id); user != "" {
			return model.Errorf(model.ErrBusy, "it is also in use as %s", user)
		}
		if err := c.Delete(ctx, volume); err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	return state.EditFile(ctx, c.Store, "remove the reference to volume "+
		volume, kv.Key, func(old []byte) ([]byte, error) {
		conf, err := pveconf.ParseAt(kv.Key, old)
		if err != nil {
			return nil, err
		}
		conf.DropUnused(volume)
		return conf.Bytes(), nil
	})
}

// Delete deletes a volume without checking whether a guest uses it.
func (c *Volumes) Delete(ctx context.Context, volume string) error {
	name, _ := state.VolumeStorage(volume)
	drv, err := c.Storages.Driver(name)
	if err != nil {
		return err
	}
	storage.Phase(ctx, model.PhaseDelete)
	return storage.RunWithStallTimeout(ctx, func(ctx context.Context) error { return drv.Delete(ctx, volume) })
}

// UserOf describes a guest other than id that uses the volume, according to its configuration or its process on this
// node, such as "virtio0 of guest 101 on n2". It returns "" if there is none.
func (c *Volumes) UserOf(volume string, id model.VMID) string {
	if user := c.Storages.UserOf(volume, id); user != "" {
		return user
	}
	for other, p := range c.Processes.List() {
		for _, d := range p.Info().Disks {
			if other != id && d.Volume == volume {
				return fmt.Sprintf("%s of guest %s, which is running on %s", d.Key, other, c.Node)
			}
		}
	}
	return ""
}
