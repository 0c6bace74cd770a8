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

// mostSaid is how many different lines the log of a series of attempts has at most.
const mostSaid = 500

// startSeries gives all attempts of HA to start a guest that follow on each other one task: a guest that waits for a lock is tried hundreds of times,
// and the history is to keep what else was done. A series ends with the guest's start, with a failure that is the guest's own, or when nobody
// wants the guest started here any more. It is safe for concurrent use.
type startSeries struct {
	tasks *task.List
	mu    sync.Mutex
	open  map[model.VMID]*series // guarded by mu
}

// series is the task of one guest.
type series struct {
	tries  chan attempt
	ended  chan struct{} // the task takes no more attempts
	giveUp context.CancelFunc
	unless context.Context //nolint:containedctx // ends when nobody wants the guest started here any more
	said   map[string]bool // of the task's goroutine alone
}

// attempt is one of them, and who waits for it.
type attempt struct {
	start  func(context.Context, guest.Logf) error
	result chan error
}

func newStartSeries(tasks *task.List) *startSeries {
	return &startSeries{tasks: tasks, open: map[model.VMID]*series{}}
}

// try runs start in the task of the guest's series, which it begins if there is none, and returns what start returned. Attempts for one guest come one
// after the other: the caller holds the guest's lock.
func (ss *startSeries) try(ctx context.Context, id model.VMID, start func(context.Context, guest.Logf) error) error {
	a := attempt{start, make(chan error, 1)}
	for {
		s, err := ss.of(ctx, id)
		if err != nil {
			return err
		}
		select {
		case s.tries <- a:
		case <-s.ended: // somebody cancelled it a moment ago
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

// of is the guest's series.
func (ss *startSeries) of(ctx context.Context, id model.VMID) (*series, error) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if s := ss.open[id]; s != nil {
		return s, nil
	}
	s := &series{tries: make(chan attempt), ended: make(chan struct{}), said: map[string]bool{}}
	s.unless, s.giveUp = context.WithCancel(context.WithoutCancel(ctx))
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

// endUnless ends the series of guests that are not to be started here any more.
func (ss *startSeries) endUnless(wanted func(model.VMID) bool) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for id, s := range ss.open {
		if !wanted(id) {
			s.giveUp()
		}
	}
}

// run makes one attempt after the other and returns what the last one did.
func (s *series) run(ctx context.Context, t *task.Task) error {
	last := lifecycle.ErrNotWanted
	for n := 1; ; n++ {
		select {
		case a := <-s.tries:
			last = a.start(ctx, s.sayer(t))
			a.result <- last
			if last == nil || FailKind(last) == ha.FailOther {
				return last
			}
			s.note(t, n, last)
		case <-s.unless.Done():
			return last
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// note says how an attempt failed: what is as before only at the second, fourth, eighth …
func (s *series) note(t *task.Task, n int, err error) {
	switch why := err.Error(); {
	case s.first(why):
		t.Logf("attempt %d: %s", n, why)
	case n&(n-1) == 0:
		t.Logf("attempt %d, as before: %s", n, why)
	}
}

// sayer writes into the log what no earlier attempt has said.
func (s *series) sayer(t *task.Task) guest.Logf {
	return func(format string, args ...any) {
		if line := fmt.Sprintf(format, args...); s.first(line) {
			t.Logf("%s", line)
		}
	}
}

// first: the line is new, and there is room for it.
func (s *series) first(line string) bool {
	if s.said[line] || len(s.said) >= mostSaid {
		return false
	}
	s.said[line] = true
	return true
}
