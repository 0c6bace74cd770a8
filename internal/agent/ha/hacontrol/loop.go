package hacontrol

import (
	"context"
	"errors"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Params derives the HA timings from those of the lease. The default lease gives ha.DefaultParams.
func Params(l lease.Params) ha.Params {
	p := ha.DefaultParams()
	p.TakeoverDelay, p.Suspect, p.InFlight = l.TakeoverDelay(), l.SuspectAfter(), l.InFlight
	p.PermitTimeout, p.StorageTimeout, p.RebootTimeout = l.Stretch(p.PermitTimeout), l.Stretch(p.StorageTimeout),
		l.Stretch(p.RebootTimeout)
	p.ShowAfter, p.MoveTimeout = l.Stretch(p.ShowAfter), l.Stretch(p.MoveTimeout)
	p.QueryAfter, p.FenceDelay, p.LockTimeout = l.Lease/5, l.FenceDelay(), max(3*l.Lease, p.LockTimeout)
	return p
}

// machine runs a state machine of core/ha: it sends it views (snapshots of its inputs) and the results of actions, and
// executes the actions. An ha.Wake action sets the timer for the next view.
type machine struct {
	Step func(time.Duration, ha.Event) []ha.Action
	View func() ha.Event
	// Do executes an action, and returns the revision of its transaction if it has one.
	Do func(context.Context, ha.Action) (int64, error)
	// fence executes QueryPower and TriggerFence; nil for the worker.
	fence func(context.Context, ha.Action) (ha.Event, error)
	Log   func(ha.Action, error)
}

// run drives the machine until ctx is done, and then waits for the running actions.
func (mc machine) run(ctx context.Context, changes ...<-chan struct{}) {
	merged := make(chan struct{}, 1)
	results := make(chan ha.Event, 16)
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, c := range changes {
		wg.Go(func() { forward(ctx, c, merged) })
	}
	var timer <-chan time.Time
	feed := func(ev ha.Event) {
		timer = nil
		for _, a := range mc.Step(sys.BootTime(), ev) {
			if w, ok := a.(ha.Wake); ok {
				timer = time.After(max(w.At-sys.BootTime(), time.Millisecond))
				continue
			}
			wg.Go(func() { mc.execute(ctx, a, results) })
		}
	}
	for {
		feed(mc.View())
		select {
		case <-ctx.Done():
			return
		case <-merged:
		case <-timer:
		case ev := <-results:
			feed(ev)
		}
		feedWaiting(results, feed)
	}
}

// maxResultBatch limits the results sent between two views, so that actions that fail at once cannot starve the views.
const maxResultBatch = 1000

// feedWaiting sends all pending results, so that they share one view. Building a view can take longer than an action.
func feedWaiting(results <-chan ha.Event, feed func(ha.Event)) {
	for range maxResultBatch {
		select {
		case ev := <-results:
			feed(ev)
		default:
			return
		}
	}
}

func forward(ctx context.Context, from <-chan struct{}, to chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-from:
			select {
			case to <- struct{}{}:
			default:
			}
		}
	}
}

// execute executes an action and reports its result.
func (mc machine) execute(ctx context.Context, a ha.Action, results chan<- ha.Event) {
	var ev ha.Event
	var err error
	switch a.(type) {
	case ha.QueryPower, ha.TriggerFence:
		ev, err = mc.fence(ctx, a)
	default:
		var rev int64
		rev, err = mc.Do(ctx, a)
		ev = ha.ActionDone{Action: a, Revision: rev}
	}
	mc.Log(a, err)
	if err != nil {
		ev = ha.ActionFailed{Action: a, Kind: FailKind(err), Reason: err.Error()}
	}
	select {
	case results <- ev:
	case <-ctx.Done():
	}
}

// storageError marks a start that failed because a storage of the guest is unreachable. It is needed because a
// migration can return the same error about its target.
type storageError struct{ error }

func (e *storageError) Unwrap() error { return e.error }

// refusedError marks a planned move that the target declined before the guest was disturbed.
type refusedError struct{ error }

// FailKind classifies the error of an action for the state machines.
func FailKind(err error) ha.FailKind {
	var storageErr *storageError
	var locked *guest.LockedError
	var config *guest.ConfigLockedError
	var notReady *guest.NotReadyError
	switch {
	case errors.As(err, new(refusedError)):
		return ha.FailRefused
	case errors.As(err, &locked):
		return ha.FailLocked
	case errors.As(err, &config):
		return ha.FailConfigLocked
	case errors.As(err, &storageErr):
		return ha.FailStorage
	case errors.As(err, &notReady):
		return ha.FailUnready
	case errors.Is(err, store.ErrConflict), errors.Is(err, model.ErrBusy):
		return ha.FailConflict
	case errors.Is(err, model.ErrNoQuorum):
		return ha.FailUnready
	}
	return ha.FailOther
}
