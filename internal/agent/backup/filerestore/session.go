package filerestore

import (
	"context"
	"errors"
	"reflect"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

const (
	// maxSessions is small because each can have a VM, for which the node has reserved no memory.
	maxSessions = 4
	idleTimeout = 5 * time.Minute
)

// session is an open backup.
type session struct {
	at   backup.Location
	name string
	// browser and err may be read once ready is closed.
	ready   chan struct{}
	browser backup.Browser
	err     error
	cancel  func()
	// closed is closed when the session's processes have ended.
	closed chan struct{}

	// These fields are guarded by Service.mu.
	retired  bool
	calls    int
	lastUsed time.Time
}

// use calls f with an open backup, for as long as it makes progress.
func (s *Service) use(ctx context.Context, volid string, f func(context.Context, backup.Browser) error) error {
	at, name, err := s.Resolve(ctx, volid)
	if err != nil {
		return err
	}
	open, err := s.acquire(at, name)
	if err != nil {
		return err
	}
	defer s.release(open)
	select {
	case <-open.ready:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if open.err != nil {
		return open.err
	}
	working, stop := storage.WhileAdvancing(ctx, storage.StallTimeout)
	defer stop()
	switch err = f(working, open.browser); {
	case errors.Is(err, backup.ErrClosed):
		s.retire(open)
	case err != nil && working.Err() != nil && ctx.Err() == nil:
		s.retire(open)
		return model.Errorf(model.ErrUnavailable, "reading backup %s has made no progress for %s; check that its "+
			"storage responds, and retry", volid, storage.StallTimeout)
	}
	return err
}

// acquire returns the backup's session. A new one replaces the session that has been idle longest.
func (s *Service) acquire(at backup.Location, name string) (*session, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return nil, model.Errorf(model.ErrUnavailable, "the agent is stopping; retry later")
	}
	slot, oldest := -1, time.Now()
	for i, open := range s.sessions {
		switch {
		case open == nil || open.retired:
			slot, oldest = i, time.Time{}
		case open.name == name && reflect.DeepEqual(open.at, at):
			open.calls++
			return open, nil
		case open.calls == 0 && !open.lastUsed.After(oldest):
			slot, oldest = i, open.lastUsed
		}
	}
	if slot < 0 {
		return nil, model.Errorf(model.ErrBusy, "this node is reading files from %d other backups; retry when one of "+
			"those downloads has ended", maxSessions)
	}
	previous := s.sessions[slot]
	open := &session{at: at, name: name, calls: 1, ready: make(chan struct{}), closed: make(chan struct{})}
	var ctx context.Context
	ctx, open.cancel = context.WithCancel(s.ctx)
	s.sessions[slot] = open
	s.routines.Go(func() { s.run(ctx, open, previous, slot) })
	return open, nil
}

// run opens a session and closes it when it ends. previous had the slot before, and may be nil.
func (s *Service) run(ctx context.Context, open, previous *session, slot int) {
	defer close(open.closed)
	if previous != nil {
		previous.cancel()
		<-previous.closed
	}
	// No guest has an ID below 100, so these users are free.
	o := backup.BrowseOptions{Cache: s.Cache, User: model.VMID(1 + slot).User(), Emulate: !s.HasKVM()}
	if open.browser, open.err = s.Browse(ctx, open.at, open.name, o); open.err != nil {
		s.retire(open)
	}
	close(open.ready)
	for delay := idleTimeout; wait.Sleep(ctx, delay); {
		delay = s.retireIfIdle(open)
	}
	if open.err == nil {
		_ = open.browser.Close() // it has only read
	}
}

// retireIfIdle returns the time until the next check.
func (s *Service) retireIfIdle(open *session) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if open.calls > 0 {
		return idleTimeout
	}
	left := idleTimeout - time.Since(open.lastUsed)
	if left <= 0 {
		open.retired = true
		open.cancel()
	}
	return left
}

func (s *Service) retire(open *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	open.retired = true
	open.cancel()
}

func (s *Service) release(open *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	open.calls--
	open.lastUsed = time.Now()
}
