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

// Each node takes its own snapshots of identical content. A name can be used again, so the marker has each one's time.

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

// obsolete returns the snapshots of the replicas that the guest no longer has.
func obsolete(m marker, conf *pveconf.Guest) (names []string) {
	times, err := snapshotTimes(conf)
	for name, at := range m.Snapshots {
		if now, has := times[name]; err == nil && (!has || now != at) {
			names = append(names, name)
		}
	}
	return names
}

// prune deletes the obsolete snapshots, and removes them from m.
func (s *Service) prune(ctx context.Context, e *entry, m marker, conf *pveconf.Guest) error {
	ctx, cancel := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer cancel()
	for _, name := range obsolete(m, conf) {
		for volume := range m.Volumes {
			if err := s.changeSnapshot(ctx, e, volume, name, false); err != nil &&
				!errors.Is(err, storage.ErrNotFound) {
				return fmt.Errorf("delete snapshot %s of %s: %w", name, volume, err)
			}
			storage.Advanced(ctx)
		}
		delete(m.Snapshots, name)
		if err := s.save(e.id, m); err != nil {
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
	if by, err := snaps.SnapshotMaker(ctx, volume); err == nil && by == storage.ByQEMU && e.served != nil {
		if i := slices.IndexFunc(e.served.disks, func(d wantedDisk) bool { return d.Volume == volume }); i >= 0 {
			args := map[string]string{"device": qemu.Disk{ID: e.served.disks[i].Key}.Node(), "name": name}
			remove = func() error { return e.served.Execute(ctx, "blockdev-snapshot-delete-internal-sync", args, nil) }
			take = func() error { return e.served.Execute(ctx, "blockdev-snapshot-internal-sync", args, nil) }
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
	return struct{}{}, s.with(ctx, q.VMID, func(e *entry) error {
		r, conf, m, err := s.replicaOf(ctx, q.VMID, peer)
		if err != nil {
			return err
		}
		times, err := snapshotTimes(conf)
		at, known := times[q.Name]
		if err != nil || !known || !replica.Current(r.Record, peer) {
			return errors.Join(err, model.Errorf(model.ErrConflict, "it is not in sync"))
		}
		if err := s.dropFallback(ctx, e, m); err != nil {
			return err
		}
		// The primary resumes the guest when it stops waiting. Until this has succeeded in time, the snapshot is
		// obsolete.
		m.Snapshots[q.Name] = 0
		err = s.save(q.VMID, m)
		for _, volume := range r.Volumes {
			if err == nil {
				err = s.changeSnapshot(ctx, e, volume, q.Name, true)
			}
		}
		if err = errors.Join(err, ctx.Err()); err != nil {
			return err
		}
		m.Snapshots[q.Name] = at
		return s.save(q.VMID, m)
	})
}

// MissingSnapshots lists the snapshots of a guest's replicated disks that this node has not taken of the replicas.
func (s *Service) MissingSnapshots(id model.VMID, conf *pveconf.Guest) (names []string) {
	m, _ := s.marker(id)       // a failover reports the error
	all, _ := conf.Snapshots() // unreadable ones cannot be rolled back to anywhere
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

// lacking returns a snapshot of the guest that its replicas do not have, or "".
func (s *Service) lacking(ctx context.Context, peer string, id model.VMID) (name string, err error) {
	err = s.with(ctx, id, func(*entry) error {
		_, conf, m, err := s.replicaOf(ctx, id, peer)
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
