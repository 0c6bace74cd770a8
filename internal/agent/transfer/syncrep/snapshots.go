package syncrep

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/replica"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// snapshotRequest asks the replica's node to snapshot the replicas. Each node takes its own snapshot of identical
// content. A name can be reused, so the manifest (the local file that lists a guest's replicas) also records each
// snapshot's time.

type snapshotRequest struct {
	VMID model.VMID `json:"vmid"`
	Name string     `json:"name"`
}

// snapshotTimes returns the times of a guest's snapshots by name, including one that is being created.
func snapshotTimes(conf *pveconf.Guest) (map[string]int64, error) {
	all, err := conf.Snapshots()
	times := map[string]int64{}
	for _, snap := range all {
		times[snap.Name] = snap.Time.Unix()
	}
	return times, err
}

// obsoleteSnapshots returns the snapshots of the replicas that the guest no longer has.
func obsoleteSnapshots(m manifest, conf *pveconf.Guest) (names []string) {
	times, err := snapshotTimes(conf)
	for name, at := range m.Snapshots {
		if now, has := times[name]; err == nil && (!has || now != at) {
			names = append(names, name)
		}
	}
	return names
}

// pruneSnapshots deletes the obsolete snapshots, and removes them from m.
func (s *Service) pruneSnapshots(ctx context.Context, e *entry, m manifest, conf *pveconf.Guest) error {
	ctx, cancel := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer cancel()
	for _, name := range obsoleteSnapshots(m, conf) {
		for volume := range m.Volumes {
			if err := s.changeSnapshot(ctx, e, volume, name, false); err != nil &&
				!errors.Is(err, storage.ErrNotFound) {
				return fmt.Errorf("delete snapshot %s of %s: %w", name, volume, err)
			}
			storage.ResetStallTimeout(ctx)
		}
		delete(m.Snapshots, name)
		if err := s.saveManifest(e.id, m); err != nil {
			return err
		}
	}
	return nil
}

func (s *Service) snapshotter(volume string) (storage.Snapshotter, error) {
	drv, err := s.driver(volume)
	snaps, ok := drv.(storage.Snapshotter)
	if err == nil && !ok {
		err = model.Errorf(storage.ErrNotFound, "%s can have no snapshots", volume)
	}
	return snaps, err
}

// changeSnapshot deletes a snapshot of a replica if it exists. With create, it then takes a new one.
func (s *Service) changeSnapshot(ctx context.Context, e *entry, volume, name string, create bool) error {
	snaps, err := s.snapshotter(volume)
	if err != nil {
		return err
	}
	remove := func() error { return snaps.DeleteSnapshot(ctx, volume, name) }
	take := func() error { return snaps.Snapshot(ctx, volume, name) }
	if by, err := snaps.SnapshotMaker(ctx, volume); err == nil && by == storage.ByQEMU && e.server != nil {
		if i := slices.IndexFunc(e.server.disks, func(d diskSpec) bool { return d.Volume == volume }); i >= 0 {
			args := map[string]string{"device": qemu.Disk{ID: e.server.disks[i].Key}.Node(), "name": name}
			remove = func() error { return e.server.Execute(ctx, "blockdev-snapshot-delete-internal-sync", args, nil) }
			take = func() error { return e.server.Execute(ctx, "blockdev-snapshot-internal-sync", args, nil) }
		}
	}
	have, err := snaps.Snapshots(ctx, volume)
	if err == nil && slices.Contains(have, name) {
		err = remove()
	}
	if err != nil || !create {
		return err
	}
	return take()
}

// snapshot serves the request of [Service.Snapshot].
func (s *Service) snapshot(ctx context.Context, peer string, q snapshotRequest) (struct{}, error) {
	return struct{}{}, s.withEntry(ctx, q.VMID, func(e *entry) error {
		r, conf, m, err := s.checkReplicaRole(ctx, q.VMID, peer)
		if err != nil {
			return err
		}
		times, err := snapshotTimes(conf)
		at, known := times[q.Name]
		if err != nil || !known || !replica.Current(r.Record, peer) {
			return errors.Join(err, model.Errorf(model.ErrConflict, "it is not in sync"))
		}
		if err := s.deleteFallback(ctx, e, m); err != nil {
			return err
		}
		// The primary resumes the guest when its request times out, after which the snapshot could have later writes.
		// The time 0 marks the snapshot as obsolete until it is known to have been taken before that.
		m.Snapshots[q.Name] = 0
		err = s.saveManifest(q.VMID, m)
		for _, volume := range r.Volumes {
			if err == nil {
				err = s.changeSnapshot(ctx, e, volume, q.Name, true)
			}
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		m.Snapshots[q.Name] = at
		return s.saveManifest(q.VMID, m)
	})
}

// MissingSnapshots lists the snapshots of a guest's replicated disks that this node has not taken of the replicas.
func (s *Service) MissingSnapshots(id model.VMID, conf *pveconf.Guest) (names []string) {
	m, _ := s.readManifest(id) // a failover reports the error
	all, _ := conf.Snapshots() // snapshots that cannot be parsed are unusable on every node
	for _, snap := range all {
		replicated := slices.ContainsFunc(snap.Config.OwnDisks(), func(d pveconf.Prop) bool {
			return m.Volumes[d.Value] != ""
		})
		if replicated && m.Snapshots[snap.Name] != snap.Time.Unix() {
			names = append(names, snap.Name)
		}
	}
	return names
}

// findMissingSnapshot returns a snapshot of the guest that its replicas do not have, or "".
func (s *Service) findMissingSnapshot(ctx context.Context, peer string, id model.VMID) (name string, err error) {
	err = s.withEntry(ctx, id, func(*entry) error {
		_, conf, m, err := s.checkReplicaRole(ctx, id, peer)
		if err != nil {
			return err
		}
		all, err := conf.Snapshots()
		for _, snap := range all {
			for _, d := range snap.Config.OwnDisks() {
				if m.Volumes[d.Value] == "" || err != nil {
					continue
				}
				var snaps storage.Snapshotter
				var have []string
				if snaps, err = s.snapshotter(d.Value); err == nil {
					have, err = snaps.Snapshots(ctx, d.Value)
				}
				if m.Snapshots[snap.Name] != snap.Time.Unix() || !slices.Contains(have, snap.Name) {
					name = snap.Name
				}
			}
		}
		return err
	})
	return name, err
}
