package vzdump

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// A guest that must be restarted after a stop-mode backup has a file in Deps.Restarts, which contains one of these
// phases.
const (
	stopping = "stopping"
	starting = "starting"
)

// retryEvery is the interval between attempts to start such a guest.
const retryEvery = 2 * time.Second

func (s *Service) setRestart(id model.VMID, phase string) error {
	if err := os.MkdirAll(s.Restarts, 0o700); err != nil {
		return err
	}
	return sys.WriteFile(filepath.Join(s.Restarts, id.String()), []byte(phase))
}

func (s *Service) clearRestart(id model.VMID) {
	if err := os.Remove(filepath.Join(s.Restarts, id.String())); err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Log.Warn("cannot remove the record of a restart", "vmid", id, "err", err)
	}
}

// ResumeRestarts starts the guests that an earlier agent has shut down for a backup. It returns when they run.
func (s *Service) ResumeRestarts(ctx context.Context) {
	files, _ := os.ReadDir(s.Restarts) // it exists only after a stop-mode backup
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, f := range files {
		id, err := model.ParseVMID(f.Name())
		if err != nil {
			continue
		}
		wg.Go(func() {
			for ctx.Err() == nil && !s.resumeRestart(ctx, id) {
				state.Sleep(ctx, retryEvery)
			}
		})
	}
}

// resumeRestart makes one attempt, unless the guest is busy or the node has no quorum.
func (s *Service) resumeRestart(ctx context.Context, id model.VMID) (attempted bool) {
	if !s.Quorate() || s.Processes.Unknown(id) != nil {
		return false
	}
	unlock, err := s.Tasks.Locks.TryLock(id, "restart after an interrupted backup")
	if err != nil {
		return false
	}
	defer unlock()
	phase, err := os.ReadFile(filepath.Join(s.Restarts, id.String()))
	if err == nil {
		err = s.completeRestart(ctx, id, string(phase))
	}
	if ctx.Err() != nil {
		return false
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Log.Error("cannot restart a guest that an interrupted backup has shut down", "vmid", id, "err", err)
	}
	s.clearRestart(id)
	return true
}

func (s *Service) completeRestart(ctx context.Context, id model.VMID, phase string) error {
	switch p := s.Processes.Get(id); {
	case p == nil:
	case phase == stopping:
		if err := errors.Join(p.Shutdown(ctx, guest.ShutdownTimeout), ctx.Err()); err != nil {
			return err
		}
		if err := p.WaitCleaned(ctx); err != nil {
			return err
		}
	case s.Files.Kind(id) == model.VM: // it may not have run yet
		return resume(ctx, p)
	default:
		return nil
	}
	if s.HAStatus(id).Managed {
		return nil
	}
	logf := func(format string, args ...any) { s.Log.Info(fmt.Sprintf(format, args...), "vmid", id) }
	return s.Starter.Start(ctx, lifecycle.Request{ID: id, Log: logf})
}
