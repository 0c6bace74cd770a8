package replication

import (
	"context"
	"errors"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

// scratchStorage is a storage, such as a directory, that does not track the changes to its volumes. A running guest's
// QEMU does that instead. During a sync, it provides a view: a point-in-time image of the disk, for which it saves the
// blocks that the guest overwrites in a scratch file next to the volume. QEMU does not write a TPM's state, so that is
// read in full.
type scratchStorage interface {
	Scratch(ctx context.Context, volid string, size int64) (path string, release func(), err error)
	ReadRaw(ctx context.Context, volid string, most int64) ([]byte, error)
}

// releaseTimeout limits the removal of a view.
const releaseTimeout = 10 * time.Second

// trackedStorage returns the snapsync.Storage for a volume whose changes QEMU tracks, or for a TPM's state. It returns
// model.ErrBusy while the guest is stopped.
func (s *replicaSource) trackedStorage(
	volume string, on snapsync.Storage, scratchDriver scratchStorage,
) (snapsync.Storage, error) {
	if err := s.Processes.Unknown(s.guest); err != nil {
		s.busy = true
		return nil, err
	}
	if s.Files.Kind(s.guest) == model.CT {
		return nil, model.Errorf(model.ErrInvalid, "containers cannot be replicated on directory storages")
	}
	p := qemuvm.Of(s.Processes.Get(s.guest))
	if p == nil {
		s.busy = true
		return nil, errStopped(s.guest)
	}
	i := slices.IndexFunc(p.Spec().Disks, func(d qemu.Disk) bool { return d.Volume == volume })
	if i < 0 {
		s.busy = true
		return nil, model.Errorf(model.ErrBusy, "the disks of guest %s changed during the operation", s.guest)
	}
	d := p.Spec().Disks[i]
	if d.TPM != "" {
		if cached := s.states[volume]; cached != nil {
			return cached, nil
		}
		return &dirty.State{Storage: on, Read: func(ctx context.Context) ([]byte, error) {
			return scratchDriver.ReadRaw(ctx, volume, qemu.TPMStateSize)
		}}, nil
	}
	return dirty.Volume{
		Storage: on,
		QEMU:    p, Device: d.ID, Object: d.Object(), Node: d.Node(), Socket: p.Spec().NBDSocket(),
		Scratch: func(ctx context.Context, size int64) (string, func(), error) {
			return scratchDriver.Scratch(ctx, volume, size)
		},
	}, nil
}

func errStopped(id model.VMID) error {
	return model.Errorf(model.ErrBusy, "guest %s is stopped, and changes to disks on directory storages are tracked "+
		"only while it is running; start it", id)
}

// classifiedVolumes are a guest's volumes, grouped by how their snapshots are taken.
type classifiedVolumes struct {
	disks  []dirty.Volume
	states []*dirty.State
	others []string // their storage takes the snapshots
}

func (s *replicaSource) classify(volumes []string) (all classifiedVolumes, err error) {
	for _, v := range volumes {
		on, err := s.Storage(v)
		if err != nil {
			return all, err
		}
		switch on := on.(type) {
		case dirty.Volume:
			all.disks = append(all.disks, on)
		case *dirty.State:
			all.states = append(all.states, on)
			s.states[v] = on // keep it for the send, because it holds the content read at the snapshot
		default:
			all.others = append(all.others, v)
		}
	}
	return all, nil
}

// snapshotLive creates a consistent view of all disks, which release removes. It registers the view with the guest's
// arbiter, which coordinates the operations that use QEMU's block layer and can cancel the sync. The caller holds the
// guest's lock.
func (s *replicaSource) snapshotLive(ctx context.Context, all classifiedVolumes, name string) error {
	ended := s.Arbiters.Of(s.guest).BeginView(s.cancel)
	s.release = func() {
		released := true
		for _, v := range all.disks {
			released = s.releaseLive(context.WithoutCancel(ctx), v) && released
		}
		ended(released)
		if p := qemuvm.Of(s.Processes.Get(s.guest)); p == nil || !p.Running() {
			s.busy = true // the guest has stopped meanwhile
		}
	}
	return dirty.Snapshot(ctx, all.disks, all.states, name, func(begin func(context.Context) error) error {
		if len(all.disks) == 1 && len(all.states)+len(all.others) == 0 {
			return begin(ctx) // the view of a single disk is consistent by itself
		}
		return s.Disks.SnapshotForSync(ctx, s.guest, all.others, name, begin)
	})
}

// releaseLive removes a volume's view, and reports whether it no longer exists.
func (r *Scheduler) releaseLive(ctx context.Context, v dirty.Volume) bool {
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	err := v.Release(ctx)
	if err != nil && !errors.Is(err, model.ErrNotFound) { // with ErrNotFound, QEMU has exited and the view with it
		r.Log.Warn("a disk's replication snapshot still uses space and will be released when QEMU responds", "disk",
			v.Device, "err", err)
		return false
	}
	return true
}

// IsTrackedByQEMU reports whether a guest has a replicated disk whose changes only its running QEMU can track.
func (r *Scheduler) IsTrackedByQEMU(id model.VMID) bool {
	f, err := r.Files.Owner(id)
	if err != nil || f.Err != nil || f.Kind() == model.CT {
		return false
	}
	set, err := r.Storages.Cached()
	if err != nil {
		return false
	}
	excluded := excludedDisks(f.Config)
	return slices.ContainsFunc(f.Config.OwnDisks(), func(d pveconf.Prop) bool {
		name, _ := state.VolumeStorage(d.Value)
		drv, err := set.On(f.Node).Driver(name)
		_, needsQEMU := drv.(scratchStorage)
		return err == nil && needsQEMU && !excluded[d.Key] && !drv.Features().Shared
	})
}

// releaseInterval is the time between two attempts to remove a view.
const releaseInterval = 10 * time.Second

// releaseStaleViews removes the views that a restart of the agent (the per-node daemon) or a failed sync has left in
// the QEMU of a job's guest. The guest's arbiter then reports it as clean, that is, free of views.
func (r *Scheduler) releaseStaleViews(ctx context.Context, job pveconf.Replication) {
	free, err := r.claim(job)
	if err != nil {
		return
	}
	r.wg.Go(func() {
		defer free()
		unlock, err := r.Tasks.Locks.TryLock(job.Guest, guest.LockReplication)
		if err != nil {
			return
		}
		released := r.releaseViews(ctx, job)
		unlock()
		r.Arbiters.Of(job.Guest).SetClean(released)
		if !released {
			wait.Sleep(ctx, releaseInterval)
		}
	})
}

func (r *Scheduler) releaseViews(ctx context.Context, job pveconf.Replication) (released bool) {
	if r.Processes.Unknown(job.Guest) != nil {
		return false
	}
	released = true
	volumes, _, _ := r.Volumes(job) // the cycle reports the error
	for _, volume := range volumes {
		on, err := (&replicaSource{Scheduler: r, guest: job.Guest}).Storage(volume)
		if v, ok := on.(dirty.Volume); ok && err == nil && !r.releaseLive(ctx, v) {
			released = false
		}
	}
	return released
}
