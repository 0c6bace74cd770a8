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
)

// DrainDeps are the dependencies of [Drain].
type DrainDeps struct {
	Node       string
	Roster     state.Roster
	Liveness   guest.Observer
	Locks      *guest.Locks
	Queue      *migration.Queue
	Processes  *guest.Table
	Migrations *migration.Source
	Tasks      *task.List
	Picture    func() ha.Picture
	Managed    func() (func(model.VMID) bool, error)
	Maintain   func(ctx context.Context, node string, on bool) error
	// Interrupt is guest.Tasks.Interrupt.
	Interrupt func(ctx context.Context, id model.VMID, by string) error
}

// Drain has all guests that run here leave while they run. It puts the node into maintenance, by which HA moves its resources and sends
// nobody here, and moves the others itself; all of them go by the same lanes.
type Drain struct {
	DrainDeps

	busy atomic.Bool
}

// NewDrain returns a new [Drain]. It starts nothing.
func NewDrain(d DrainDeps) *Drain {
	return &Drain{DrainDeps: d}
}

const (
	// gathering is how long the first guest waits for the others, so that they leave in order: HA decides within milliseconds, and a dirty rate takes a quarter of a second.
	gathering = 400 * time.Millisecond
	// settled is how long nothing may change before the guests that are left count as staying.
	settled = 10 * time.Second
	// unmoved is the same for guests that HA could move and does not: it may wait for others, or for a person.
	unmoved = time.Minute
	// unstarted is the same for guests that HA has moved and not started yet: one may wait five minutes for others.
	unstarted = 6 * time.Minute
	// maxChanges is how often a new reason for a guest counts as progress: HA retries a failing migration for ever.
	maxChanges = 6
	// emptyPace is how often it is looked who is left, besides when one has left.
	emptyPace = 500 * time.Millisecond
	// busyPace is how often a guest is tried again with which something else is being done.
	busyPace = time.Second
)

// Empty implements api.Emptying.
func (e *Drain) Empty(ctx context.Context, o api.EmptyOptions) (string, error) {
	if !slices.ContainsFunc(e.Roster.Hosts(), func(n model.Node) bool { return n.Name != e.Node && e.Liveness.Online(n.Name) }) {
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
	stays, before := newOutcomes(e.Node), e.Picture()
	for id := range e.Processes.List() { // HA may move one before the first look below
		stays.follow(id, before)
	}
	if err := e.Maintain(ctx, e.Node, true); err != nil {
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
	open := time.AfterFunc(gathering, func() { e.Queue.SetBudget(b) })
	defer open.Stop()
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	begun := map[model.VMID]*guest.Process{}
	var left, down map[model.VMID]string
	changes := map[model.VMID]int{}
	sent := make(chan struct{}, 1)
	for since := time.Now(); ctx.Err() == nil; awaitSent(ctx, sent) {
		managed, err := e.Managed()
		for id, p := range e.Processes.List() {
			if err != nil || managed(id) || begun[id] == p || p.Incoming.Load() {
				continue
			}
			if begun[id] != nil && e.Picture().IsContainer(id) && (stays.of(id) != "" || slices.Contains(stays.inTransit(), id)) {
				begun[id] = p // a failed migration has restarted it here, and another would do the same
				continue
			}
			begun[id] = p
			stays.begin(id)
			wg.Go(func() {
				stays.note(id, e.send(ctx, id, t))
				select {
				case sent <- struct{}{}:
				default: // it is looked soon
				}
			})
		}
		picture := e.Picture()
		here := e.left(picture, managed, stays)
		off, starting := stays.down(picture, here)
		progress := len(here) != len(left)
		for id, why := range here {
			if before, known := left[id]; !known || why != before {
				changes[id]++
				progress = progress || changes[id] <= maxChanges
			}
		}
		if progress || !slices.Equal(slices.Sorted(maps.Keys(off)), slices.Sorted(maps.Keys(down))) {
			since = time.Now()
		}
		left, down = here, off
		empty := len(left) == 0 && err == nil
		if (empty || e.over(left, time.Since(since))) && (!starting || time.Since(since) > unstarted) {
			if empty {
				t.Logf("no running guests remain on %s", e.Node)
			}
			return cmp.Or(failure(e.Node, left, down), err)
		}
	}
	return ctx.Err()
}

// awaitSent returns when a guest has been sent, or it is time to look at those that HA sends.
func awaitSent(ctx context.Context, sent <-chan struct{}) {
	select {
	case <-sent:
	case <-time.After(emptyPace):
	case <-ctx.Done():
	}
}

// over says whether nobody else will leave, nothing having changed for so long.
func (e *Drain) over(left map[model.VMID]string, unchanged time.Duration) bool {
	patience := settled
	for id, why := range left {
		holder := e.Locks.Holders()[id]
		if e.Queue.Has(id) || holder != "" && e.Processes.Get(id) == nil || holder == hacontrol.LockStop {
			return false // it is being migrated or relocated
		}
		if why == "" {
			patience = unmoved
		}
	}
	return unchanged > patience
}

// left are the guests that run here or that HA is relocating, each with why it stays; "" for one that is on its way.
func (e *Drain) left(picture ha.Picture, managed func(model.VMID) bool, s *outcomes) map[model.VMID]string {
	out := map[model.VMID]string{}
	for _, id := range picture.Departing(e.Node) {
		out[id] = ""
		s.follow(id, picture)
	}
	for _, id := range s.inTransit() { // a container has no process while it is migrated
		out[id] = ""
	}
	for id := range e.Processes.List() {
		if managed == nil || !managed(id) {
			out[id] = s.of(id)
			continue
		}
		switch s.follow(id, picture); {
		case picture.Disarmed(id):
			out[id] = "HA is disarmed"
		case s.of(id) != "" || e.Queue.Has(id):
			out[id] = s.of(id)
		default:
			out[id] = picture.Stays(id)
		}
	}
	return out
}

// Stays returns why a drain would leave a running guest on this node, or "" if placement has a node for it.
func (e *Drain) Stays(id model.VMID) string {
	managed, err := e.Managed()
	picture := e.Picture()
	switch {
	case err != nil:
		return err.Error()
	case !managed(id):
		_, why := picture.Leaves(id, nil)
		return why
	case picture.Disarmed(id):
		return "HA is disarmed"
	}
	return picture.Stays(id)
}

// send moves one guest to where it had better be, and to another node if that one does not take it.
func (e *Drain) send(ctx context.Context, id model.VMID, t *task.Task) error {
	leave, err := e.Queue.Enter(ctx, id, func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	defer leave()
	refused := map[string]string{}
	idle := 0 // answers in a row that it is busy, while nobody works on it
	restart, kind, noun := e.Picture().IsContainer(id), model.VM, "VM"
	if restart {
		kind, noun = model.CT, "container"
	}
	for e.Processes.Get(id) != nil {
		target, why := e.Picture().Leaves(id, refused)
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
		case errors.Is(err, model.ErrBusy) && idle < 2:
			if idle++; e.Locks.Holders()[id] != "" {
				idle = 0
			}
			state.Sleep(ctx, busyPace) // something is being done with it, which comes first
		default:
			t.Logf("cannot migrate guest %s to %s: %v", id, target, err)
			refused[target], idle = err.Error(), 0
			if (restart || begun) && e.Processes.Get(id) == nil {
				return fmt.Errorf("%s %s %w (%w); find it with `%s list`, and start it",
					noun, id, errLeftStopped, err, kind.Command())
			}
		}
	}
	return nil
}
