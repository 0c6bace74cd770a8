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
	"sauh.dev/sauh/internal/vm/qemu"
)

// scratcher is a storage that does not know what has changed in its volumes. The QEMU of a guest that runs does, and keeps beside the volume what the guest
// overwrites while it is read. What a TPM keeps is not QEMU's to write, and is read whole.
type scratcher interface {
	Scratch(ctx context.Context, volid string, size int64) (path string, release func(), err error)
	ReadRaw(ctx context.Context, volid string, most int64) ([]byte, error)
}

// viewPatience bounds the removal of a view.
const viewPatience = 10 * time.Second

// live is a volume as the guest's QEMU knows it, or what its TPM keeps. model.ErrBusy while the guest is off.
func (s *replicaSource) live(volume string, on snapsync.Storage, beside scratcher) (snapsync.Storage, error) {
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
		return nil, isOff(s.guest)
	}
	i := slices.IndexFunc(p.Spec().Disks, func(d qemu.Disk) bool { return d.Volume == volume })
	if i < 0 {
		s.busy = true
		return nil, model.Errorf(model.ErrBusy, "the disks of guest %s changed during the operation", s.guest)
	}
	d := p.Spec().Disks[i]
	if d.TPM != "" {
		if kept := s.states[volume]; kept != nil {
			return kept, nil
		}
		return &dirty.State{Storage: on, Read: func(ctx context.Context) ([]byte, error) { return beside.ReadRaw(ctx, volume, qemu.TPMStateSize) }}, nil
	}
	return dirty.Volume{Storage: on, Disk: dirty.Disk{
		QEMU: p, Device: d.ID, Object: d.Object(), Node: d.Node(), Socket: p.Spec().NBDSocket(),
		Scratch: func(ctx context.Context, size int64) (string, func(), error) {
			return beside.Scratch(ctx, volume, size)
		},
	}}, nil
}

func isOff(id model.VMID) error {
	return model.Errorf(model.ErrBusy, "guest %s is stopped, and changes to disks on directory storages are tracked only while it is running; start it", id)
}

// liveVolumes are those of a guest's volumes of whose changes its storage knows nothing.
type liveVolumes struct {
	disks  []dirty.Volume
	states []*dirty.State
	others []string // which can have snapshots
}

func (s *replicaSource) sort(volumes []string) (all liveVolumes, err error) {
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
			s.states[v] = on // which has what is sent
		default:
			all.others = append(all.others, v)
		}
	}
	return all, nil
}

// keepLive begins a view of all disks as they are at one moment, which release ends. The caller holds the guest's lock.
func (s *replicaSource) keepLive(ctx context.Context, all liveVolumes, name string) error {
	ended := s.Arbiters.Of(s.guest).BeginView(s.end)
	s.release = func() {
		gone := true
		for _, v := range all.disks {
			gone = s.releaseLive(context.WithoutCancel(ctx), v) && gone
		}
		ended(gone)
		if p := qemuvm.Of(s.Processes.Get(s.guest)); p == nil || !p.Running() {
			s.busy = true // it went off by itself
		}
	}
	return dirty.Keep(ctx, all.disks, all.states, name, func(begin func(context.Context) error) error {
		if len(all.disks) == 1 && len(all.states)+len(all.others) == 0 {
			return begin(ctx) // one disk is of one moment
		}
		return s.Disks.Keep(ctx, s.guest, all.others, name, begin)
	})
}

// releaseLive reports whether a volume's QEMU has no view on it any more.
func (r *Scheduler) releaseLive(ctx context.Context, v dirty.Volume) bool {
	ctx, cancel := context.WithTimeout(ctx, viewPatience)
	defer cancel()
	err := v.Release(ctx)
	if err != nil && !errors.Is(err, model.ErrNotFound) { // with its QEMU all is gone
		r.Log.Warn("a disk's replication snapshot still uses space and will be released when QEMU responds", "disk", v.Device, "err", err)
		return false
	}
	return true
}

// Live reports whether only the QEMU of a guest of this node knows what has changed on a disk that is copied.
func (r *Scheduler) Live(id model.VMID) bool {
	f, err := r.Files.Owner(id)
	if err != nil || f.Err != nil || f.Kind() == model.CT {
		return false
	}
	set, err := r.Storages.Cached()
	if err != nil {
		return false
	}
	left := leftOut(f.Config)
	return slices.ContainsFunc(f.Config.OwnDisks(), func(d pveconf.Prop) bool {
		name, _ := state.VolumeStorage(d.Value)
		drv, err := set.On(f.Node).Driver(name)
		_, live := drv.(scratcher)
		return err == nil && live && !left[d.Key] && !drv.Features().Shared
	})
}

// leftPause is the time between two tries to end a view.
const leftPause = 10 * time.Second

// endLeft ends the view that an earlier agent has left in the QEMU of a job's guest, or that did not end when it should.
func (r *Scheduler) endLeft(ctx context.Context, job pveconf.Replication) {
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
		gone := r.endAll(ctx, job)
		unlock()
		r.Arbiters.Of(job.Guest).SetClean(gone)
		if !gone {
			state.Sleep(ctx, leftPause)
		}
	})
}

func (r *Scheduler) endAll(ctx context.Context, job pveconf.Replication) (gone bool) {
	if r.Processes.Unknown(job.Guest) != nil {
		return false
	}
	gone = true
	volumes, _, _ := r.Volumes(job) // what is wrong with them the cycle says
	for _, volume := range volumes {
		on, err := (&replicaSource{Scheduler: r, guest: job.Guest}).Storage(volume)
		if v, ok := on.(dirty.Volume); ok && err == nil && !r.releaseLive(ctx, v) {
			gone = false
		}
	}
	return gone
}
