package storages

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// Content implements api.Storages.
func (s *Service) Content(ctx context.Context, name string) ([]storage.Volume, error) {
	if st, err := s.BackupStorage(name); st.Type == pveconf.TypeKopia && !errors.Is(err, model.ErrUnavailable) {
		return nil, nil
	}
	d, err := s.Driver(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	volumes, err := d.List(ctx)
	s.markContainerVolumes(name, volumes)
	if snippets, ok := d.(snippetStore); ok && err == nil {
		more, err := snippets.ListSnippets(ctx)
		return append(volumes, more...), err
	}
	return volumes, err
}

// AllocateVolume implements api.Storages.
func (s *Service) AllocateVolume(ctx context.Context, name string, a storage.Allocation) (storage.Volume, error) {
	if !s.Quorate() {
		return storage.Volume{}, state.WriteError("allocate a volume on "+name, store.ErrNoQuorum)
	}
	if err := s.checkNotBeingCloned(a.VMID); err != nil {
		return storage.Volume{}, err
	}
	release, err := s.Hold(ctx, allocationHold, name)
	if err != nil {
		return storage.Volume{}, err
	}
	defer release()
	d, err := s.Driver(name)
	if err != nil {
		return storage.Volume{}, err
	}
	if set, err := s.Cached(); err == nil && a.Content == "" {
		a.Content = s.volumeContent(set, name, a.VMID)
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	return d.Allocate(ctx, a)
}

// UserOf describes the guest, other than except, whose current, pending or snapshot configuration uses a volume:
// "virtio0 of guest 101 on n2". It returns "" if there is none. On a storage that is not shared, other nodes' guests
// have their own volumes and do not count.
func (s *Service) UserOf(volid string, except model.VMID) string {
	set, _ := s.Cached() // on an error, any storage may be shared
	here := set.LocalReason([]pveconf.Disk{{Volume: volid}}) != ""
	for _, g := range s.Files.List() {
		if g.ID == except || here && g.Node != s.Node || !bytes.Contains(g.Raw, []byte(storage.BaseName(volid))) {
			continue
		}
		if g.Err != nil {
			return fmt.Sprintf("a volume of guest %s on %s, whose configuration cannot be parsed", g.ID, g.Node)
		}
		if key := pending.UsedBy(g.Config, volid); key != "" {
			return fmt.Sprintf("%s of guest %s on %s", key, g.ID, g.Node)
		}
	}
	return s.orphanUsing(volid)
}

// ReplicationOf returns a job whose replicas HA may use, and that can replicate a guest's disks on a storage, or "".
func (s *Service) ReplicationOf(id model.VMID, name string) string {
	set, err := s.Cached()
	jobs, err2 := storecache.Decode(s.Cache.Snapshot(), state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil || err2 != nil {
		return ""
	}
	for _, job := range jobs.Value {
		if job.Guest != id || job.Target == s.Node || job.Disable || job.Remove != "" ||
			!job.Synchronous && !job.AcceptsLoss() {
			continue
		}
		drv, err := set.On(job.Target).Driver(name)
		if _, can := drv.(snapsync.Storage); err == nil && (can || job.Synchronous) {
			return job.ID
		}
	}
	return ""
}

// checkNotNeededElsewhere refuses to delete a volume that a guest of another node needs here: a replica, a disk of an
// incoming migration, or an original disk that has not been set aside since a failover.
func (s *Service) checkNotNeededElsewhere(ctx context.Context, d storage.Driver, volid string) error {
	snap := s.Cache.Snapshot()
	jobs, err := storecache.Decode(snap, state.ReplicationCfgKey, pveconf.ParseReplications)
	if err != nil {
		return state.InFile(state.ReplicationCfgKey, err)
	}
	for _, j := range jobs.Value {
		if j.Target != s.Node || j.Remove != "" || !state.OwnsVolume(j.Guest, volid) {
			continue
		}
		// an unreadable state lists no replica
		last, _ := storecache.Get[model.ReplicationState](snap, model.ReplicationPrefix+j.ID)
		isReplica := last.Value.Synchronous.Status != model.SyncStale && last.Value.Synchronous.Replicas[volid] != ""
		if r, ok := d.(storage.Replicator); ok && !isReplica {
			l, err := r.Lineage(ctx, volid)
			isReplica = err == nil && l.Replica
		}
		if isReplica {
			return model.Errorf(model.ErrBusy,
				"volume %s is a replica of replication job %s; delete it with `sauh replication remove %s`",
				volid, j.ID, j.ID)
		}
	}
	for _, g := range s.Files.List() {
		if !state.OwnsVolume(g.ID, volid) {
			continue
		}
		if _, migrating := snap.Get(model.IntentPrefix + g.ID.String()); migrating {
			return model.Errorf(model.ErrBusy, "guest %s is being migrated; wait for the migration to finish", g.ID)
		}
		return state.FailoverPending(snap, g.ID, s.Node)
	}
	return nil
}

// DeleteVolume implements api.Storages. A volume that a guest needs is refused.
func (s *Service) DeleteVolume(ctx context.Context, volid string) (string, error) {
	name, ok := state.VolumeStorage(volid)
	if !ok {
		return "", model.Invalidf("volume",
			"%q is not a valid volume ID; use <storage>:<name> as shown by `sauh storage content`", volid)
	}
	if user := s.UserOf(volid, 0); user != "" {
		return "", model.Errorf(model.ErrBusy, "volume %s is in use as %s; detach it first", volid, user)
	}
	if !s.Quorate() {
		return "", state.WriteError("delete "+volid, store.ErrNoQuorum)
	}
	d, err := s.Driver(name)
	if err != nil {
		return "", err
	}
	remove, err := s.deleter(d, name, volid)
	if err != nil {
		return "", err
	}
	checkCtx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	if err := s.checkNotNeededElsewhere(checkCtx, d, volid); err != nil {
		return "", err
	}
	return s.Tasks.Start(ctx, "imgdel", name, func(ctx context.Context, t *task.Task) error {
		t.Logf("deleting volume %s", volid)
		storage.Phase(ctx, model.PhaseDelete)
		err := storage.RunWithStallTimeout(ctx, func(ctx context.Context) error { return remove(ctx, volid) })
		if errors.Is(err, storage.ErrNotFound) {
			return fmt.Errorf("%w; check the name and the node with `sauh storage content %s --node %s`",
				err, name, s.Node)
		} else if err != nil {
			return err
		}
		if s.Deleted != nil {
			if err := s.Deleted(ctx, volid); err != nil {
				return err
			}
		}
		return s.forgetUnused(ctx, volid)
	})
}

// forgetUnused removes a deleted volume from the unused disks of this node's guests.
func (s *Service) forgetUnused(ctx context.Context, volid string) error {
	names := func(p pveconf.Prop) bool { return p.Value == volid }
	for _, g := range s.Files.List() {
		if g.Node != s.Node || !slices.ContainsFunc(g.Config.Unused(), names) {
			continue
		}
		err := state.GuestEditor{
			Node: s.Node, Store: s.Store,
		}.Edit(ctx, g.ID, "remove the reference to "+volid, func(conf *pveconf.Guest) error {
			conf.DropUnused(volid)
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
