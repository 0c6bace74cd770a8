package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// emptyingDeps are the dependencies of [emptying].
type emptyingDeps struct {
	node     string
	roster   roster
	live     observer
	locks    *guestLocks
	lanes    *lanes
	procs    *procs
	moves    *departures
	tasks    *task.List
	picture  func() ha.Picture
	managed  func() (func(model.VMID) bool, error)
	maintain func(ctx context.Context, node string, on bool) error
}

// emptying has all guests that run here leave while they run. It puts the node into maintenance, by which HA moves its resources and sends
// nobody here, and moves the others itself; all of them go by the same lanes.
type emptying struct {
	emptyingDeps

	busy atomic.Bool
}

// newEmptying returns a new [emptying]. It starts nothing.
func newEmptying(d emptyingDeps) *emptying {
	return &emptying{emptyingDeps: d}
}

const (
	// gathering is how long the first guest waits for the others, so that they leave in order: HA decides within milliseconds, and a dirty rate takes a quarter of a second.
	gathering = 400 * time.Millisecond
	// settled is how long nothing may change before the guests that are left count as staying.
	settled = 10 * time.Second
	// unmoved is the same for guests that HA could move and does not: it may wait for others, or for a person.
	unmoved = time.Minute
	// emptyPace is how often it is looked who is left, besides when one has left.
	emptyPace = 500 * time.Millisecond
	// busyPace is how often a guest is tried again with which something else is being done.
	busyPace = time.Second
)

// Empty implements api.Emptying.
func (e *emptying) Empty(ctx context.Context, o api.EmptyOptions) (string, error) {
	if !slices.ContainsFunc(e.roster.nodes(), func(n model.Node) bool { return n.Name != e.node && e.live.Online(n.Name) }) {
		return "", model.Errorf(model.ErrUnavailable, "no other node is online to which the guests of %s could go", e.node)
	}
	if !e.busy.CompareAndSwap(false, true) {
		return "", model.Errorf(model.ErrBusy, "node %s is being drained already: see `sauh task list`", e.node)
	}
	upid, err := e.tasks.Start(ctx, "migrateall", e.node, func(ctx context.Context, t *task.Task) error {
		defer e.busy.Store(false)
		return e.run(ctx, drain.Budget(o), t)
	})
	if err != nil {
		e.busy.Store(false)
	}
	return upid, err
}

func (e *emptying) run(ctx context.Context, b drain.Budget, t *task.Task) error {
	e.lanes.use(drain.Budget{})
	defer e.lanes.use(drain.DefaultBudget())
	if err := e.maintain(ctx, e.node, true); err != nil {
		return err
	}
	t.Logf("%s is in maintenance: no guest is brought here, and HA moves its resources away", e.node)
	open := time.AfterFunc(gathering, func() { e.lanes.use(b) })
	defer open.Stop()
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	stays := &stayers{why: map[model.VMID]string{}}
	begun := map[model.VMID]*process{}
	var left map[model.VMID]string
	sent := make(chan struct{}, 1)
	for since := time.Now(); ctx.Err() == nil; awaitSent(ctx, sent) {
		managed, err := e.managed()
		for id, p := range e.procs.list() {
			if err != nil || managed(id) || begun[id] == p || p.incoming.Load() {
				continue
			}
			begun[id] = p
			wg.Go(func() {
				stays.note(id, e.send(ctx, id, t))
				select {
				case sent <- struct{}{}:
				default: // it is looked soon
				}
			})
		}
		now := e.left(managed, stays)
		if len(now) == 0 && err == nil {
			t.Logf("no guest runs on %s any more", e.node)
			return nil
		}
		if !maps.Equal(now, left) {
			since, left = time.Now(), now
		}
		if e.over(now, time.Since(since)) {
			return staying(e.node, now)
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
func (e *emptying) over(left map[model.VMID]string, unchanged time.Duration) bool {
	patience := settled
	for id, why := range left {
		if e.lanes.has(id) {
			return false
		}
		if why == "" {
			patience = unmoved
		}
	}
	return unchanged > patience
}

// left are the guests that run here, each with why it stays; "" for one that is on its way.
func (e *emptying) left(managed func(model.VMID) bool, s *stayers) map[model.VMID]string {
	out := map[model.VMID]string{}
	var picture *ha.Picture
	for id := range e.procs.list() {
		why := s.of(id)
		if managed != nil && managed(id) && !e.lanes.has(id) {
			if picture == nil {
				p := e.picture()
				picture = &p
			}
			if why = picture.Stays(id); picture.Disarmed(id) {
				why = "HA is disarmed"
			}
		}
		out[id] = why
	}
	return out
}

func staying(node string, left map[model.VMID]string) error {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(left)) {
		parts = append(parts, fmt.Sprintf("guest %s: %s", id, cmp.Or(left[id], "HA does not move it, see `sauh ha explain "+id.SID()+"`")))
	}
	return model.Errorf(model.ErrUnavailable, "%d of its guests stay on %s, which is in maintenance: %s", len(left), node, strings.Join(parts, "; "))
}

// send moves one guest to where it had better be, and to another node if that one does not take it.
func (e *emptying) send(ctx context.Context, id model.VMID, t *task.Task) error {
	leave, err := e.lanes.enter(ctx, id, func(context.Context) error { return nil })
	if err != nil {
		return err
	}
	defer leave()
	refused := map[string]string{}
	idle := 0 // answers in a row that it is busy, while nobody works on it
	for e.procs.get(id) != nil {
		target, why := e.picture().Leaves(id, refused)
		if target == "" {
			return errors.New(why)
		}
		upid, err := e.moves.migrate(ctx, id, api.MigrateRequest{Target: target, Online: true}, func(context.Context, *task.Task) error { return nil })
		if err == nil {
			t.Logf("guest %s leaves for %s", id, target)
			err = e.tasks.Wait(ctx, upid)
		}
		switch {
		case err == nil:
			t.Logf("guest %s runs on %s", id, target)
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, model.ErrBusy) && idle < 2:
			if idle++; e.locks.holders()[id] != "" {
				idle = 0
			}
			sleep(ctx, busyPace) // something is being done with it, which comes first
		default:
			t.Logf("guest %s did not get to %s: %v", id, target, err)
			refused[target], idle = err.Error(), 0
		}
	}
	return nil
}

// stayers are the guests that could not leave.
type stayers struct {
	mu  sync.Mutex
	why map[model.VMID]string // guarded by mu
}

func (s *stayers) note(id model.VMID, err error) {
	if err == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.why[id] = err.Error()
}

func (s *stayers) of(id model.VMID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.why[id]
}
