package vzdump

import (
	"context"
	"errors"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/journal"
	"sauh.dev/sauh/internal/core/model"
)

// A guest that must be restarted after a stop-mode backup has a file in Deps.Restarts, which contains one of these
// phases. The file survives a restart of the agent, the per-node daemon.
const (
	phaseStopping = "stopping"
	phaseStarting = "starting"
)

// retryEvery is the interval between attempts to start such a guest.
const retryEvery = 2 * time.Second

func (s *Service) restarts() journal.Journal[string] { return journal.Journal[string]{Dir: s.Restarts} }

func (s *Service) clearRestart(id model.VMID) {
	if err := s.restarts().Of(id).Delete(); err != nil {
		s.Log.Warn("cannot remove the record of a restart", "vmid", id, "err", err)
	}
}

// ResumeRestarts starts the guests that were shut down for a backup before the agent restarted. It returns when all of
// them have been handled.
func (s *Service) ResumeRestarts(ctx context.Context) {
	s.restarts().ReplayExisting(ctx, journal.Policy{Interval: retryEvery}, s.resumeRestart)
}

// resumeRestart makes one attempt, unless the guest is busy or the node has no quorum.
func (s *Service) resumeRestart(ctx context.Context, e journal.Entry[string]) error {
	if !s.Quorate() || s.Processes.Unknown(e.Guest) != nil {
		return journal.ErrPostponed
	}
	unlock, err := s.Tasks.Locks.TryLock(e.Guest, "restart after an interrupted backup")
	if err != nil {
		return journal.ErrPostponed
	}
	defer unlock()
	phase, found, err := e.Get()
	if found {
		err = s.completeRestart(ctx, e.Guest, phase)
	}
	if ctx.Err() != nil {
		return journal.ErrPostponed
	}
	if err != nil {
		s.Log.Error("cannot restart a guest that an interrupted backup has shut down", "vmid", e.Guest, "err", err)
	}
	s.clearRestart(e.Guest)
	return nil
}

func (s *Service) completeRestart(ctx context.Context, id model.VMID, phase string) error {
	switch p := s.Processes.Get(id); {
	case p == nil:
	case phase == phaseStopping:
		if err := errors.Join(p.Shutdown(ctx, guest.ShutdownTimeout), ctx.Err()); err != nil {
			return err
		}
		if err := p.WaitCleaned(ctx); err != nil {
			return err
		}
	case s.Files.Kind(id) == model.VM: // the VM was started paused for the capture, and may not have been resumed yet
		return resume(ctx, p)
	default:
		return nil
	}
	if s.HAStatus(id).Managed {
		return nil
	}
	return s.Starter.Start(ctx, lifecycle.Request{ID: id, Log: guest.LogTo(s.Log, id)})
}
