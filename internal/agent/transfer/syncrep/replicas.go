package syncrep

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// exitTimeout is how long the process of a guest that has just left may take to exit.
const exitTimeout = 5 * time.Second

type openRequest struct {
	VMID  model.VMID `json:"vmid"`
	Disks []diskSpec `json:"disks"`
	// Rejoin asks to reconnect to replicas that are in sync, and to export them without changing them. Unflushed
	// additionally requires that they still have all acknowledged writes; see intactFile.
	Rejoin    bool `json:"rejoin,omitempty"`
	Unflushed bool `json:"unflushed,omitempty"`
}

type diskSpec struct {
	Key    string         `json:"key"`
	Volume string         `json:"volume"`
	Format storage.Format `json:"format"`
	Size   int64          `json:"size"` // bytes
}

// openResponse is the response to an openRequest.
type openResponse struct {
	// Token identifies this connection in later requests.
	Token string `json:"token"`
	// Copies has the ID of each volume's replica.
	Copies map[string]string `json:"copies"`
}

// checkReplicaRole checks, linearizably, that the guest belongs to owner and is replicated to this node. It returns the
// job's record in the store, the guest's configuration and the manifest, the local file that lists the guest's
// replicas.
func (s *Service) checkReplicaRole(
	ctx context.Context, id model.VMID, owner string,
) (r record, conf *pveconf.Guest, m manifest, err error) {
	if r, err = s.readRecord(ctx, id); err != nil {
		return r, nil, m, err
	}
	if conf, err = state.ReadGuest(ctx, s.Store, owner, id); err != nil {
		return r, nil, m, err
	}
	if owner == s.Node || r.Source != owner || r.Target != s.Node {
		return r, nil, m, model.Errorf(model.ErrConflict, "guest %s is not replicated from %s to %s", id, owner, s.Node)
	}
	m, err = s.claimFormerDisks(id, r)
	return r, conf, m, err
}

// open creates the replicas that are missing, and exports all of them to the guest's node.
func (s *Service) open(ctx context.Context, peer string, q openRequest) (response openResponse, err error) {
	// Wait until the guest has no process here. The process of an incoming migration does not conflict with a rejoin,
	// because it takes over the images only after Arrive has stopped exporting them.
	a, _ := s.attachment(q.VMID) // if the file is unreadable, wait for the process to exit
	harmless := q.Rejoin && a.Arriving
	for end := time.Now().Add(exitTimeout); !harmless &&
		s.Processes.CheckAbsent(q.VMID) != nil; wait.Sleep(ctx, pollInterval) {
		if time.Now().After(end) || ctx.Err() != nil {
			return response, model.Errorf(model.ErrBusy, "node %s still has a process of guest %s", s.Node, q.VMID)
		}
	}
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	err = s.withEntry(ctx, q.VMID, func(e *entry) error {
		r, conf, m, err := s.checkReplicaRole(ctx, q.VMID, peer)
		if err != nil {
			return err
		}
		if q.Rejoin {
			response, err = s.reopen(ctx, e, r, m, q)
			return err
		}
		if r.Synchronous.Status != model.SyncStale {
			return model.Errorf(model.ErrConflict, "the replica of guest %s is in use", q.VMID)
		}
		if err := s.closeReplicas(ctx, e); err != nil {
			return err
		}
		if err := s.prepareFallback(ctx, e, m, r.Record, q.Disks); err != nil {
			return err
		}
		var images []qemu.Disk
		for _, d := range q.Disks {
			image, err := s.ensureReplica(ctx, q.VMID, m, d)
			if err != nil {
				return fmt.Errorf("prepare the replica of %s on node %s: %w", d.Key, s.Node, err)
			}
			images = append(images, image)
		}
		wanted := func(v string) bool {
			return slices.ContainsFunc(q.Disks, func(d diskSpec) bool { return d.Volume == v })
		}
		if err := errors.Join(s.deleteReplicas(ctx, q.VMID, m, wanted), s.pruneSnapshots(ctx, e, m, conf)); err != nil {
			s.Log.Warn("cannot delete an obsolete replica or snapshot", "vmid", q.VMID, "err", err)
		}
		response = openResponse{Token: rand.Text(), Copies: map[string]string{}}
		for _, d := range q.Disks {
			response.Copies[d.Volume] = m.Volumes[d.Volume]
		}
		return s.serve(ctx, e, response.Token, q.Disks, images)
	})
	return response, err
}

// reopen exports replicas that are in sync, for a rejoin.
func (s *Service) reopen(ctx context.Context, e *entry, r record, m manifest, q openRequest) (openResponse, error) {
	response := openResponse{Token: rand.Text(), Copies: r.Synchronous.Replicas}
	if r.Synchronous.Status != model.SyncInSync {
		return response, model.Errorf(model.ErrConflict, "the replica of guest %s is no longer in sync", q.VMID)
	}
	if err := s.closeIntact(ctx, e); err != nil {
		return response, err
	}
	if q.Unflushed && !s.isIntact(q.VMID) {
		return response, model.Errorf(model.ErrConflict, "node %s may have lost writes that were not flushed yet",
			s.Node)
	}
	var images []qemu.Disk
	for _, d := range q.Disks {
		if id := m.Volumes[d.Volume]; id == "" || id != response.Copies[d.Volume] {
			return response, model.Errorf(model.ErrConflict, "%s on node %s is not the replica that was in sync",
				d.Volume, s.Node)
		}
		drv, err := s.driver(d.Volume)
		var a storage.Attachment
		if err == nil {
			a, err = drv.Attach(ctx, d.Volume)
		}
		if err != nil {
			return response, err
		}
		images = append(images, qemu.Disk{ID: d.Key, Volume: d.Volume, Path: a.Path, Format: a.Format})
	}
	return response, s.serve(ctx, e, response.Token, q.Disks, images)
}

// ensureReplica returns the replica of a disk, which it creates or enlarges if necessary.
func (s *Service) ensureReplica(
	ctx context.Context, id model.VMID, m manifest, d diskSpec,
) (image qemu.Disk, err error) {
	drv, err := s.driver(d.Volume)
	if err != nil {
		return image, err
	}
	if other := s.Storages.UserOf(d.Volume, id); other != "" {
		return image, model.Errorf(model.ErrBusy, "%s is in use as %s", d.Volume, other)
	}
	mark := func() error {
		m.Volumes[d.Volume] = rand.Text()
		return s.saveManifest(id, m)
	}
	if r, ok := drv.(storage.Replicator); ok {
		if l, err := r.Lineage(ctx, d.Volume); err == nil && l.Replica { // the replica of a scheduled job
			if err := mark(); err != nil {
				return image, err
			}
			if err := adopt(ctx, drv, d.Volume, l); err != nil {
				return image, err
			}
		}
	}
	switch err = s.checkVolumeExists(ctx, d.Volume); {
	case errors.Is(err, storage.ErrNotFound):
		if err = mark(); err == nil {
			_, err = drv.Allocate(ctx, storage.Allocation{
				VMID: id, Name: storage.BaseName(d.Volume), Format: d.Format, Size: d.Size,
			})
		}
	case err != nil:
	case m.Volumes[d.Volume] == "":
		err = model.Errorf(model.ErrExists, "%s exists and is not a replica, so it may have data that the guest "+
			"lacks; save what you need, then delete it with `sauh storage free %[1]s --node %s`", d.Volume, s.Node)
	default:
		err = grow(ctx, drv, d)
	}
	if err != nil {
		return image, err
	}
	a, err := drv.Attach(ctx, d.Volume)
	return qemu.Disk{ID: d.Key, Volume: d.Volume, Path: a.Path, Format: a.Format}, err
}

// adopt makes a scheduled job's replica writable. It deletes its snapshots, whose origin is not recorded.
func adopt(ctx context.Context, drv storage.Driver, volume string, l storage.Lineage) error {
	if err := drv.(storage.Replicator).Promote(ctx, volume); err != nil {
		return err
	}
	for _, mark := range l.Marks {
		if snaps, ok := drv.(storage.Snapshotter); ok {
			if err := snaps.DeleteSnapshot(ctx, volume, mark.Snapshot); err != nil {
				return err
			}
		}
	}
	return nil
}

func grow(ctx context.Context, drv storage.Driver, d diskSpec) error {
	from, copies := drv.(storage.Copier)
	resizer, resizes := drv.(storage.Resizer)
	if !copies || !resizes {
		return model.Errorf(model.ErrInvalid, "the storage of %s cannot resize volumes", d.Volume)
	}
	src, release, err := from.Source(ctx, d.Volume, "")
	if err != nil {
		return err
	}
	if release(); src.Size >= d.Size {
		return nil
	}
	return resizer.Resize(ctx, d.Volume, d.Size, false)
}

// deleteReplicas deletes the replicas that are not to be kept, and removes them from m.
func (s *Service) deleteReplicas(ctx context.Context, id model.VMID, m manifest, keep func(volume string) bool) error {
	for volume := range m.Volumes {
		if keep(volume) {
			continue
		}
		drv, err := s.driver(volume)
		if err == nil && s.Storages.UserOf(volume, id) == "" {
			err = drv.Delete(ctx, volume)
		}
		if err != nil && !errors.Is(err, storage.ErrNotFound) {
			return fmt.Errorf("delete %s: %w", volume, err)
		}
		delete(m.Volumes, volume)
		if err := s.saveManifest(id, m); err != nil {
			return err
		}
	}
	return nil
}

// Discard deletes the replicas of a job that is being removed.
func (s *Service) Discard(ctx context.Context, job pveconf.Replication) (err error) {
	if job.Target == s.Node {
		_, err = s.discard(ctx, s.Node, job.Guest)
	} else {
		_, err = s.call[struct{}](ctx, job.Target, discardPath, job.Guest)
	}
	return err
}

func (s *Service) discard(ctx context.Context, _ string, id model.VMID) (struct{}, error) {
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	return struct{}{}, s.withEntry(ctx, id, func(e *entry) error {
		r, err := s.readRecord(ctx, id)
		if err != nil {
			return err
		}
		// Read the job's record before the owner. If the guest arrives on this node after the second read, the record
		// was in sync at the first, or the guest is being failed over.
		own, err := state.ReadGuestFile(ctx, s.Store, s.Node, id)
		if err != nil {
			return err
		}
		if _, gone := s.Files.Owner(id); own.ModRevision != 0 ||
			gone == nil && r.Synchronous.Status == model.SyncInSync {
			return model.Errorf(model.ErrBusy, "guest %s needs its disks on node %s", id, s.Node)
		}
		m, err := s.claimFormerDisks(id, r)
		if err == nil {
			err = s.closeReplicas(ctx, e)
		}
		if err != nil {
			return err
		}
		return s.deleteReplicas(ctx, id, m, func(string) bool { return false })
	})
}
