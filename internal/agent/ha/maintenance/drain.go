package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// DrainDeps are the dependencies of [Drain].
type DrainDeps struct {
	Node           string
	Roster         state.Roster
	Liveness       guest.Observer
	Locks          *guest.Locks
	Queue          *migration.Queue
	Processes      *guest.Table
	Migrations     *migration.Source
	Tasks          *task.List
	Assessment     func() ha.Assessment
	Managed        func() (func(model.VMID) bool, error)
	SetMaintenance func(ctx context.Context, node string, on bool) error
	// Interrupt interrupts a guest's backup on behalf of the operation by. See guest.Tasks.Interrupt.
	Interrupt func(ctx context.Context, id model.VMID, by string) error
}

// Drain migrates all running guests off this node. It puts the node into maintenance mode, so that HA moves its
// resources and places none here, and migrates the other guests itself. All of them share one migration queue.
type Drain struct {
	DrainDeps

	busy atomic.Bool
}

// NewDrain returns a new [Drain]. It starts nothing.
func NewDrain(d DrainDeps) *Drain {
	return &Drain{DrainDeps: d}
}

const (
	// gatherDelay is how long the first guest waits for the others to be queued, so that they leave in order. HA
	// decides within milliseconds, and measuring a dirty rate takes a quarter of a second.
	gatherDelay = 400 * time.Millisecond
	// stayTimeout is the time without progress after which the remaining guests count as staying.
	stayTimeout = 10 * time.Second
	// unmovedTimeout replaces stayTimeout for guests that HA could migrate but has not, because it may be waiting for
	// other guests or for a user.
	unmovedTimeout = time.Minute
	// startTimeout replaces stayTimeout for guests that HA has relocated but not started, which may wait five minutes
	// for dependencies.
	startTimeout = 6 * time.Minute
	// maxChanges limits how often a change in a guest's reason for staying counts as progress, because HA retries a
	// failing migration forever.
	maxChanges = 6
	// drainPollInterval is how often the remaining guests are checked, in addition to after each migration.
	drainPollInterval = 500 * time.Millisecond
	// busyRetryInterval is the delay before retrying a guest that another operation has locked.
	busyRetryInterval = time.Second
)

// DrainGuests implements api.Drainer.
func (e *Drain) DrainGuests(ctx context.Context, o api.DrainOptions) (string, error) {
	if !slices.ContainsFunc(e.Roster.Hosts(), func(n model.Node) bool {
		return n.Name != e.Node && e.Liveness.Online(n.Name)
	}) {
		return "", model.Errorf(model.ErrUnavailable, "no other node is online to receive the guests of %s", e.Node)
	}
	if !e.busy.CompareAndSwap(false, true) {
		return "", model.Errorf(model.ErrBusy, "node %s is already being drained; see `sauh task list`", e.Node)
	}
	upid, err := e.Tasks.Start(ctx, "migrateall", e.Node, func(ctx context.Context, t *task.Task) error {
		defer e.busy.Store(false)
		return e.run(ctx, drain.Budget(o), t)
	})
	if err != nil {
		e.busy.Store(false)
	}
	return upid, err
}

func (e *Drain) run(ctx context.Context, b drain.Budget, t *task.Task) error {
	e.Queue.SetBudget(drain.Budget{})
	defer e.Queue.SetBudget(drain.DefaultBudget())
	results, before := newOutcomes(e.Node), e.Assessment()
	for id := range e.Processes.List() { // HA may move one before the first poll below
		results.track(id, before)
	}
	if err := e.SetMaintenance(ctx, e.Node, true); err != nil {
		return err
	}
	t.Logf("%s is in maintenance mode: no guests are placed on it, and HA migrates its resources away", e.Node)
	for id := range e.Locks.Holders() { // a container that is down for its backup starts again, and is then migrated
		if e.Processes.Get(id) == nil {
			if err := e.Locks.Interrupt(ctx, id, "drain"); err != nil {
				return err
			}
		}
	}
	gatherTimer := time.AfterFunc(gatherDelay, func() { e.Queue.SetBudget(b) })
	defer gatherTimer.Stop()
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	attempted := map[model.VMID]*guest.Process{}
	var remaining, down map[model.VMID]string
	reasonChanges := map[model.VMID]int{}
	migrationEnded := make(chan struct{}, 1)
	for lastProgress := time.Now(); ctx.Err() == nil; wait.SleepOrWake(ctx, drainPollInterval, migrationEnded) {
		managed, err := e.Managed()
		for id, p := range e.Processes.List() {
			if err != nil || managed(id) || attempted[id] == p || p.Incoming.Load() {
				continue
			}
			if attempted[id] != nil && e.Assessment().IsContainer(id) &&
				(results.stayReason(id) != "" || slices.Contains(results.inTransit(), id)) {
				// a failed migration has restarted the container here, and another attempt would do the same
				attempted[id] = p
				continue
			}
			attempted[id] = p
			results.begin(id)
			wg.Go(func() {
				results.record(id, e.migrateGuest(ctx, id, t))
				select {
				case migrationEnded <- struct{}{}:
				default: // a poll is already due
				}
			})
		}
		assessment := e.Assessment()
		nowRemaining := e.remainingGuests(assessment, managed, results)
		nowDown, starting := results.downGuests(assessment, nowRemaining)
		progress := len(nowRemaining) != len(remaining)
		for id, why := range nowRemaining {
			if before, known := remaining[id]; !known || why != before {
				reasonChanges[id]++
				progress = progress || reasonChanges[id] <= maxChanges
			}
		}
		if progress || !slices.Equal(slices.Sorted(maps.Keys(nowDown)), slices.Sorted(maps.Keys(down))) {
			lastProgress = time.Now()
		}
		remaining, down = nowRemaining, nowDown
		empty := len(remaining) == 0 && err == nil
		if (empty || e.stalled(remaining, time.Since(lastProgress))) &&
			(!starting || time.Since(lastProgress) > startTimeout) {
			if empty {
				t.Logf("no running guests remain on %s", e.Node)
			}
			return cmp.Or(drainError(e.Node, remaining, down), err)
		}
	}
	return ctx.Err()
}

// stalled reports whether no further guest will leave, given the time without progress.
func (e *Drain) stalled(remaining map[model.VMID]string, unchanged time.Duration) bool {
	timeout := stayTimeout
	for id, why := range remaining {
		holder := e.Locks.Holders()[id]
		if e.Queue.Has(id) || holder != "" && e.Processes.Get(id) == nil || holder == hacontrol.LockStop {
			return false // it is being migrated or relocated
		}
		if why == "" {
			timeout = unmovedTimeout
		}
	}
	return unchanged > timeout
}

// remainingGuests maps the guests that run here, or that HA is relocating (stopping here to start them elsewhere), to
// the reason why they stay, or to "" if they are leaving.
func (e *Drain) remainingGuests(
	assessment ha.Assessment, managed func(model.VMID) bool, s *outcomes,
) map[model.VMID]string {
	out := map[model.VMID]string{}
	for _, id := range assessment.Departing(e.Node) {
		out[id] = ""
		s.track(id, assessment)
	}
	for _, id := range s.inTransit() { // a container has no process while it is migrated
		out[id] = ""
	}
	for id := range e.Processes.List() {
		if managed == nil || !managed(id) {
			out[id] = s.stayReason(id)
			continue
		}
		switch s.track(id, assessment); {
		case assessment.Disarmed(id):
			out[id] = "HA is disarmed"
		case s.stayReason(id) != "" || e.Queue.Has(id):
			out[id] = s.stayReason(id)
		default:
			out[id] = assessment.WhyNotMovable(id)
		}
	}
	return out
}

// StayReason returns why a drain would leave a running guest on this node, or "" if placement has a node for it.
func (e *Drain) StayReason(id model.VMID) string {
	managed, err := e.Managed()
	assessment := e.Assessment()
	switch {
	case err != nil:
		return err.Error()
	case !managed(id):
		_, why := assessment.DrainTarget(id, nil)
		return why
	case assessment.Disarmed(id):
		return "HA is disarmed"
	}
	return assessment.WhyNotMovable(id)
}

// migrateGuest migrates one guest to the best target, and tries the next one if that fails.
func (e *Drain) migrateGuest(ctx context.Context, id model.VMID, t *task.Task) error {
	release, err := e.Queue.Enter(ctx, id, func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	defer release()
	refused := map[string]string{}
	busyErrors := 0 // consecutive busy errors while no operation holds the guest's lock
	restart, kind, noun := e.Assessment().IsContainer(id), model.VM, "VM"
	if restart {
		kind, noun = model.CT, "container"
	}
	for e.Processes.Get(id) != nil {
		target, why := e.Assessment().DrainTarget(id, refused)
		if target == "" {
			return errors.New(why)
		}
		if err := e.Interrupt(ctx, id, "drain of node "+e.Node); err != nil {
			return err
		}
		r := api.MigrateRequest{Target: target, Online: !restart, Restart: restart}
		upid, err := e.Migrations.Begin(ctx, id, r, func(context.Context, *task.Task) error { return nil })
		begun := err == nil
		if begun {
			t.Logf("migrating guest %s to %s", id, target)
			err = e.Tasks.Wait(ctx, upid)
		}
		switch {
		case err == nil:
			t.Logf("guest %s is running on %s", id, target)
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, model.ErrBusy) && busyErrors < 2:
			if busyErrors++; e.Locks.Holders()[id] != "" {
				busyErrors = 0
			}
			wait.Sleep(ctx, busyRetryInterval) // let the other operation finish first
		default:
			t.Logf("cannot migrate guest %s to %s: %v", id, target, err)
			refused[target], busyErrors = err.Error(), 0
			if (restart || begun) && e.Processes.Get(id) == nil {
				return fmt.Errorf("%s %s %w (%w); find it with `%s list`, and start it",
					noun, id, errLeftStopped, err, kind.Command())
			}
		}
	}
	return nil
}
