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
	// maxSessions is small because each session can run a VM, for which the node has reserved no memory.
	maxSessions = 4
	idleTimeout = 5 * time.Minute
)

// session is an open backup.
type session struct {
	location backup.Location
	name     string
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

// use calls f with the open backup, and cancels f if it stops making progress.
func (s *Service) use(ctx context.Context, volid string, f func(context.Context, backup.Browser) error) error {
	location, name, err := s.Resolve(ctx, volid)
	if err != nil {
		return err
	}
	sess, err := s.acquire(location, name)
	if err != nil {
		return err
	}
	defer s.release(sess)
	select {
	case <-sess.ready:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if sess.err != nil {
		return sess.err
	}
	stallCtx, stop := storage.WithStallTimeout(ctx, storage.StallTimeout)
	defer stop()
	switch err = f(stallCtx, sess.browser); {
	case errors.Is(err, backup.ErrClosed):
		s.retire(sess)
	case err != nil && stallCtx.Err() != nil && ctx.Err() == nil:
		s.retire(sess)
		return model.Errorf(model.ErrUnavailable, "reading backup %s has made no progress for %s; check that its "+
			"storage responds, and retry", volid, storage.StallTimeout)
	}
	return err
}

// acquire returns the backup's session. A new one replaces the session that has been idle longest.
func (s *Service) acquire(location backup.Location, name string) (*session, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return nil, model.Errorf(model.ErrUnavailable, "the agent is stopping; retry later")
	}
	slot, oldest := -1, time.Now()
	for i, sess := range s.sessions {
		switch {
		case sess == nil || sess.retired:
			slot, oldest = i, time.Time{}
		case sess.name == name && reflect.DeepEqual(sess.location, location):
			sess.calls++
			return sess, nil
		case sess.calls == 0 && !sess.lastUsed.After(oldest):
			slot, oldest = i, sess.lastUsed
		}
	}
	if slot < 0 {
		return nil, model.Errorf(model.ErrBusy, "this node is reading files from %d other backups; retry when one of "+
			"those downloads has ended", maxSessions)
	}
	previous := s.sessions[slot]
	sess := &session{location: location, name: name, calls: 1, ready: make(chan struct{}), closed: make(chan struct{})}
	var ctx context.Context
	ctx, sess.cancel = context.WithCancel(s.ctx)
	s.sessions[slot] = sess
	s.routines.Go(func() { s.run(ctx, sess, previous, slot) })
	return sess, nil
}

// run opens a session and closes it when it ends. previous had the slot before, and may be nil.
func (s *Service) run(ctx context.Context, sess, previous *session, slot int) {
	defer close(sess.closed)
	if previous != nil {
		previous.cancel()
		<-previous.closed
	}
	// Each slot uses the Unix user of a VMID below 100, which no guest can have.
	o := backup.BrowseOptions{Cache: s.Cache, User: model.VMID(1 + slot).User(), Emulate: !s.HasKVM()}
	if sess.browser, sess.err = s.Browse(ctx, sess.location, sess.name, o); sess.err != nil {
		s.retire(sess)
	}
	close(sess.ready)
	for delay := idleTimeout; wait.Sleep(ctx, delay); {
		delay = s.retireIfIdle(sess)
	}
	if sess.err == nil {
		_ = sess.browser.Close() // the session is read-only, so nothing can be lost
	}
}

// retireIfIdle closes a session that has been idle for idleTimeout, and returns the time until the next check.
func (s *Service) retireIfIdle(sess *session) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sess.calls > 0 {
		return idleTimeout
	}
	left := idleTimeout - time.Since(sess.lastUsed)
	if left <= 0 {
		sess.retired = true
		sess.cancel()
	}
	return left
}

func (s *Service) retire(sess *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sess.retired = true
	sess.cancel()
}

func (s *Service) release(sess *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sess.calls--
	sess.lastUsed = time.Now()
}
