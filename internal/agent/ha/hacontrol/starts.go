package hacontrol

import (
	"context"
	"fmt"
	"sync"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// maxLogLines limits the distinct lines in the log of a series of attempts.
const maxLogLines = 500

// startSeries runs HA's consecutive attempts to start a guest in one task. A guest that waits for a lock is retried
// hundreds of times, which would flood the task history. A series ends when the guest starts, when it fails in a way
// that counts towards max_restart, or when it should no longer start here. It is safe for concurrent use.
type startSeries struct {
	tasks *task.List
	mu    sync.Mutex
	open  map[model.VMID]*series // guarded by mu
}

// series is the task of one guest.
type series struct {
	attempts chan attempt
	ended    chan struct{} // closed when the task accepts no more attempts
	giveUp   context.CancelFunc
	wanted   context.Context //nolint:containedctx // cancelled when the guest should no longer start here
	logged   map[string]bool // owned by the task's goroutine
}

// attempt is one start attempt and the channel for its result.
type attempt struct {
	start  func(context.Context, guest.Logf) error
	result chan error
}

func newStartSeries(tasks *task.List) *startSeries {
	return &startSeries{tasks: tasks, open: map[model.VMID]*series{}}
}

// try runs start in the task of the guest's series, which it creates if necessary, and returns its result. The caller
// holds the guest's lock, so attempts for one guest do not overlap.
func (ss *startSeries) try(ctx context.Context, id model.VMID, start func(context.Context, guest.Logf) error) error {
	a := attempt{start, make(chan error, 1)}
	for {
		s, err := ss.getOrCreate(ctx, id)
		if err != nil {
			return err
		}
		select {
		case s.attempts <- a:
		case <-s.ended: // the series has just ended; start a new one
			continue
		case <-ctx.Done():
			return ctx.Err()
		}
		select {
		case err := <-a.result:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// getOrCreate returns the guest's series, and creates it if necessary.
func (ss *startSeries) getOrCreate(ctx context.Context, id model.VMID) (*series, error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.open[id]; s != nil {
		return s, nil
	}
	s := &series{attempts: make(chan attempt), ended: make(chan struct{}), logged: map[string]bool{}}
	s.wanted, s.giveUp = context.WithCancel(context.WithoutCancel(ctx))
	_, err := ss.tasks.Start(ctx, "hastart", id.String(), func(ctx context.Context, t *task.Task) error {
		defer s.giveUp()
		defer ss.forget(id, s)
		return s.run(ctx, t)
	})
	if err != nil {
		s.giveUp()
		return nil, err
	}
	ss.open[id] = s
	return s, nil
}

func (ss *startSeries) forget(id model.VMID, s *series) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	delete(ss.open, id)
	close(s.ended)
}

// endUnless ends the series of the guests that should no longer start here.
func (ss *startSeries) endUnless(wanted func(model.VMID) bool) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for id, s := range ss.open {
		if !wanted(id) {
			s.giveUp()
		}
	}
}

// run executes attempts until the series ends, and returns the last result.
func (s *series) run(ctx context.Context, t *task.Task) error {
	last := lifecycle.ErrNotWanted
	for n := 1; ; n++ {
		select {
		case a := <-s.attempts:
			last = a.start(ctx, s.logf(t))
			a.result <- last
			if last == nil || FailKind(last) == ha.FailOther {
				return last
			}
			s.logFailure(t, n, last)
		case <-s.wanted.Done():
			return last
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// logFailure logs a failed attempt. A repeated error is logged only at attempts 2, 4, 8 …
func (s *series) logFailure(t *task.Task, n int, err error) {
	switch why := err.Error(); {
	case s.markLogged(why):
		t.Logf("attempt %d: %s", n, why)
	case n&(n-1) == 0:
		t.Logf("attempt %d, as before: %s", n, why)
	}
}

// logf returns a logger that omits the lines of earlier attempts.
func (s *series) logf(t *task.Task) guest.Logf {
	return func(format string, args ...any) {
		if line := fmt.Sprintf(format, args...); s.markLogged(line) {
			t.Logf("%s", line)
		}
	}
}

// markLogged records a line, and reports whether it is new and within maxLogLines.
func (s *series) markLogged(line string) bool {
	if s.logged[line] || len(s.logged) >= maxLogLines {
		return false
	}
	s.logged[line] = true
	return true
}
