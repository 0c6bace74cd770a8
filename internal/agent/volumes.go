package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// volumesDeps are the dependencies of [volumes].
type volumesDeps struct {
	node     string
	st       store.Store
	storages *storages
	procs    *procs
}

// volumes deletes the volumes that this node's guests no longer use.
type volumes struct{ volumesDeps }

// newVolumes returns a new [volumes]. It starts nothing.
func newVolumes(d volumesDeps) *volumes {
	return &volumes{volumesDeps: d}
}

// freeVolumes deletes volumes that a guest's file names as unused[n], then those keys. A volume that something else needs stays, and
// one that was made for another guest is only forgotten.
func (c *volumes) freeVolumes(ctx context.Context, id model.VMID, volumes []string, logf func(string, ...any)) error {
	var errs []error
	for _, volume := range volumes {
		if err := c.freeVolume(ctx, id, volume); err != nil {
			errs = append(errs, fmt.Errorf("volume %s is not deleted: %w", volume, err))
			continue
		}
		logf("volume %s is deleted", volume)
	}
	return errors.Join(errs...)
}

func (c *volumes) freeVolume(ctx context.Context, id model.VMID, volume string) error {
	key := model.GuestConfigKey(c.node, id)
	kv, err := read(ctx, c.st, key)
	if err != nil {
		return writeError("look up guest "+id.String(), err)
	}
	conf, err := pveconf.ParseGuest(kv.Value)
	if err != nil {
		return err
	}
	user := pending.UsedBy(conf, volume)
	if p := c.procs.get(id); user == "" && p != nil && slices.ContainsFunc(p.Info().Disks, func(d instanceDisk) bool { return d.Volume == volume }) {
		user = "the machine that runs"
	}
	if user != "" {
		return model.Errorf(model.ErrBusy, "%s of the guest needs it", user)
	}
	if madeFor(id, volume) { // another's is only forgotten
		if user := c.userOf(volume, id); user != "" {
			return model.Errorf(model.ErrBusy, "it is also %s", user)
		}
		if err := c.deleteVolume(ctx, volume); err != nil && !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	return editFile(ctx, c.st, "forget volume "+volume, key, func(old []byte) ([]byte, error) {
		conf, err := pveconf.ParseGuest(old)
		if err != nil {
			return nil, err
		}
		conf.DropUnused(volume)
		return conf.Bytes(), nil
	})
}

func (c *volumes) deleteVolume(ctx context.Context, volume string) error {
	name, _ := volumeStorage(volume)
	drv, err := c.storages.driver(name)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, storageDeadline)
	defer cancel()
	return drv.Delete(ctx, volume)
}

// userOf says which other guest than id has the volume, by its file or by its process on this node: "virtio0 of guest 101 on n2".
func (c *volumes) userOf(volume string, id model.VMID) string {
	if user := c.storages.userOf(volume, id); user != "" {
		return user
	}
	for other, p := range c.procs.list() {
		for _, d := range p.Info().Disks {
			if other != id && d.Volume == volume {
				return fmt.Sprintf("%s of guest %s, which runs with it on %s", d.Key, other, c.node)
			}
		}
	}
	return ""
}
