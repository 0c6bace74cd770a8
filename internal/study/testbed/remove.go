package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// RemoveGuests removes all guests of this Testbed.
func (b *Testbed) RemoveGuests(ctx context.Context) error {
	errs := []error{b.RemoveBaselineVM(ctx)}
	for slot := range b.guests {
		errs = append(errs, b.removeGuest(ctx, slot))
	}
	return errors.Join(errs...)
}

func (b *Testbed) removeGuest(ctx context.Context, slot int) error {
	g := b.guests[slot]
	if g == nil {
		return nil
	}
	g.stopProbes()
	if err := b.destroy(ctx, g.ID, g.volume); err != nil {
		return err
	}
	b.Recorder.setLocation(g, "", b.Now())
	delete(b.guests, slot)
	return nil
}

// stopProbes stops the guest's probes. It ignores their errors, because any that mattered have already failed a trial.
func (g *Guest) stopProbes() {
	g.discarded = true
	_ = g.StopLedger()
	if g.integrity.writers != nil {
		g.integrity.writers.Stop()
	}
	if g.echo != nil {
		_ = g.echo.stop()
	}
}

// removeOwnGuests removes the guests and uploads that are named after this study, whichever run created them.
func (b *Testbed) removeOwnGuests(ctx context.Context) error {
	err := errors.Join(b.RemoveGuests(ctx), b.removeAllUploads(ctx))
	if err == nil {
		var all []model.Guest
		all, err = b.anyAPI().Guests(ctx)
		for _, g := range all {
			if g.Name == b.resourceName() {
				b.Logf("removing guest %s, which an earlier run left behind", g.VMID)
				err = errors.Join(err, b.removeLeftover(ctx, g))
			}
		}
	}
	if err != nil {
		return fmt.Errorf("%w; run the same command again to remove the guest named %s", err, b.resourceName())
	}
	return nil
}

// removeLeftover destroys a guest of an earlier run. It reads the storage from the guest's configuration, because that
// run may have had other --storage options.
func (b *Testbed) removeLeftover(ctx context.Context, g model.Guest) error {
	conf, err := b.anyAPI().For(g.Kind()).StoredConfig(ctx, g.Node, g.VMID)
	if err != nil {
		return err
	}
	id, _, _ := strings.Cut(cmp.Or(conf.Values["virtio0"], conf.Values["rootfs"]), ":")
	all, err := b.API(g.Node).Storages(ctx, g.Node)
	if err != nil {
		return err
	}
	v := volume{
		id: id,
		Replicated: slices.ContainsFunc(all, func(s api.StorageInfo) bool {
			return s.Storage == id && s.Type == "zfspool"
		}),
	}
	return b.destroy(ctx, g.VMID, v)
}

// destroy deletes a guest with its HA resource, replication jobs and volumes, unless it is not the study's.
func (b *Testbed) destroy(ctx context.Context, id model.VMID, v volume) error {
	ctx = context.WithoutCancel(ctx)
	err := Await(ctx, "the removal of guest "+id.String(), stepTimeout, func(ctx context.Context) error {
		g, err := b.anyAPI().Guest(ctx, id)
		if errors.Is(err, model.ErrNotFound) || err == nil && g.Name != b.resourceName() {
			return nil
		} else if err != nil {
			return err
		}
		b.pendingCleanup[id] = true
		c := b.API(g.Node)
		if err := c.HARemove(ctx, g.Kind().SID(id), false); err != nil && g.HA != "" {
			return err
		}
		if err := b.removeJobs(ctx, id); err != nil {
			return err
		}
		if g.Status != "stopped" {
			err = b.Task(ctx, g.Node, func(c *client.Client) (string, error) {
				return c.For(g.Kind()).PowerAction(ctx, g.Node, id, "stop", api.PowerRequest{})
			})
		}
		if err == nil {
			err = b.Task(ctx, g.Node, func(c *client.Client) (string, error) {
				return c.For(g.Kind()).DestroyGuest(ctx, g.Node, id, true, false)
			})
		}
		return cmp.Or(err, errors.New("it is still listed"))
	})
	for _, n := range b.members {
		// A node that returns after a failover keeps its old disks. The ID had no volumes before the study took it.
		if err == nil && b.pendingCleanup[id] && v.Replicated && !n.Witness {
			err = b.removeVolumes(ctx, n.Name, v.id, func(v storage.Volume) bool { return v.VMID == id })
		}
	}
	if err == nil {
		delete(b.pendingCleanup, id)
	}
	return err
}

// removeAllUploads searches every node, because an earlier run can have chosen another one.
func (b *Testbed) removeAllUploads(ctx context.Context) error {
	var errs []error
	for _, n := range b.reachable() {
		if n.Witness {
			continue
		}
		all, err := b.API(n.Name).Storages(ctx, n.Name)
		for _, s := range all {
			if holds(s, storage.Import) || holds(s, storage.Template) {
				err = errors.Join(err, b.removeUploads(ctx, n.Name, s.Storage))
			}
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (b *Testbed) removeUploads(ctx context.Context, node, staging string) error {
	return b.removeVolumes(ctx, node, staging, func(v storage.Volume) bool {
		marked := func(content string) bool {
			return strings.HasPrefix(v.ID, staging+":"+content+"/"+b.resourceName()+"-")
		}
		return marked(storage.Import) || marked(storage.Template)
	})
}

// removeVolumes does nothing on a node where the storage is not active.
func (b *Testbed) removeVolumes(ctx context.Context, node, name string, match func(storage.Volume) bool) error {
	return Await(ctx, "the removal of the study's volumes from "+name+" on "+
		node, stepTimeout, func(ctx context.Context) error {
		all, err := volumesOn(ctx, b.API(node), node, name)
		for _, v := range all {
			if match(v) {
				err = errors.Join(err, b.API(node).DeleteVolume(ctx, node, v.ID))
			}
		}
		return err
	})
}

func volumesOn(ctx context.Context, c *client.Client, node, name string) ([]storage.Volume, error) {
	all, err := c.Storages(ctx, node)
	if err != nil || !slices.ContainsFunc(all, func(s api.StorageInfo) bool { return s.Storage == name && s.Active }) {
		return nil, err
	}
	volumes, err := c.Content(ctx, node, name)
	// A backup with the ID of a study's guest belongs to an earlier guest.
	return slices.DeleteFunc(volumes, func(v storage.Volume) bool { return v.Content == storage.Backup }), err
}
