// Package diskfault reacts to storage errors of running containers, and sends a notification about the disk faults of
// all guests. Package nodestatus resumes a VM after such an error.
package diskfault

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	pollInterval = time.Second
	// reactInterval is the time between reactions to a persistent fault.
	reactInterval = 5 * time.Second
	// restartInterval keeps a permanently damaged file system from restarting its container continuously.
	restartInterval = 10 * time.Minute
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node    string
	Log     *slog.Logger
	Running func() map[model.VMID]*guest.Process
	// Post queues a notification.
	Post func(context.Context, notify.Notification) error
	// NoSpace is called for a guest whose storage is full, and StorageError for any other error of a storage.
	NoSpace      func(model.VMID)
	StorageError func(storage, guest, reason string)
	// LostLocks reports whether the NFS server has dropped a process's locks on a file. See sys.HasLostLocks.
	LostLocks func(pid int, path string) bool
	// KeptRunning reports whether HA is to keep the guest running, and so restarts it if it stops.
	KeptRunning func(model.VMID) bool
	Restart     func(ctx context.Context, id model.VMID, p *guest.Process, why string) error
}

// Service watches the disk faults of this node's guests.
type Service struct {
	deps Deps

	mu        sync.Mutex
	restarted map[model.VMID]time.Time // when each container was last restarted because of a read-only file system
}

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{deps: d, restarted: map[model.VMID]time.Time{}} }

// Container is a running container.
type Container interface {
	Faults() []lxc.Fault
	Reexport(context.Context) error
	DaemonPID() int
}

// WatchContainer keeps the faults of p current and reacts to them, until ctx ends. The container's volume server (the
// process that serves its disk images) holds back failed requests and repeats them by itself, also while the agent (the
// per-node daemon) is down. A fault's Held field says why it is holding requests.
func (s *Service) WatchContainer(ctx context.Context, id model.VMID, p *guest.Process, c Container) {
	idle := make(chan struct{}, 1) // has a token while no reaction is in progress
	idle <- struct{}{}
	for ; ctx.Err() == nil; wait.Sleep(ctx, pollInterval) {
		faults := c.Faults()
		s.record(id, p, faults)
		if len(faults) == 0 {
			continue
		}
		select {
		case <-idle:
			go func() { // react can block on the storage, and must not delay the status or the agent's exit
				s.react(ctx, id, p, c, faults)
				wait.Sleep(ctx, reactInterval)
				idle <- struct{}{}
			}()
		default:
		}
	}
}

func (s *Service) record(id model.VMID, p *guest.Process, faults []lxc.Fault) {
	var current []guest.DiskFault
	for _, f := range faults {
		if f.Held != nil {
			current = append(current, guest.DiskFault{Key: f.Mount.Key, Volume: f.Mount.Volume, Reason: f.Held.Reason})
		}
		if f.ReadOnly {
			current = append(current, guest.DiskFault{Key: f.Mount.Key, Volume: f.Mount.Volume, ReadOnly: true})
		}
	}
	before := p.DiskFaults()
	p.SetDiskFaults(current...)
	for _, f := range current {
		if !slices.Contains(before, f) {
			s.deps.Log.Warn("container disk fault", "vmid", id, "why", f.String())
		}
	}
	if len(before) > 0 && len(current) == 0 {
		s.deps.Log.Info("container has no disk fault any more", "vmid", id)
	}
}

func (s *Service) react(ctx context.Context, id model.VMID, p *guest.Process, c Container, faults []lxc.Fault) {
	var err error
	requestsHeld := false
	for _, f := range faults {
		if f.Held != nil && err == nil {
			requestsHeld, err = true, s.reactToHeldRequests(ctx, id, p, c, f)
		}
	}
	if !requestsHeld { // while the volume server holds back failed requests, a restart would fail and lose those writes
		err = s.restartReadOnly(ctx, id, p, faults[0].Mount.Key)
	}
	if err != nil && ctx.Err() == nil {
		s.deps.Log.Warn("cannot repair a container's disk fault yet", "vmid", id, "err", err)
	}
}

func (s *Service) reactToHeldRequests(
	ctx context.Context, id model.VMID, p *guest.Process, c Container, f lxc.Fault,
) error {
	switch {
	case f.Held.Unexported:
		return c.Reexport(ctx)
	case f.Held.NoSpace:
		s.deps.NoSpace(id)
		return nil
	}
	if name, ok := state.VolumeStorage(f.Mount.Volume); ok {
		s.deps.StorageError(name, id.String(), f.Held.Reason)
	}
	if s.deps.LostLocks(c.DaemonPID(), f.Mount.Image.Path) && ctx.Err() == nil {
		return s.deps.Restart(ctx, id, p, "the NFS server dropped the guest's locks while this node could not reach it")
	}
	return nil
}

func (s *Service) restartReadOnly(ctx context.Context, id model.VMID, p *guest.Process, key string) error {
	s.mu.Lock()
	last, restartedBefore := s.restarted[id]
	s.mu.Unlock()
	if restartedBefore && time.Since(last) < restartInterval || !s.deps.KeptRunning(id) {
		return nil
	}
	if err := s.deps.Restart(ctx, id, p, key+" is read-only after a file system error"); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.restarted[id] = time.Now()
	return nil
}
