// Package liveness runs the lease state machines of core/lease. It renews this node's liveness record, passes the
// resulting deadlines to the guard, and records when other nodes' renewals arrive. The guard is the daemon that freezes
// HA-managed guests when the deadline passes; a "group" is the cgroup of one such guest. This package makes no
// decisions about guests.
//
// Invariants: the record is written only after the guard has responded. A lease counts only once the guard has accepted
// it. The guard is never called with a lock held, or on behalf of a caller that only needs its last known state.
//
// Start reading at [Liveness.Run].
package liveness

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"maps"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/wait"
)

// guardTimeout bounds a request to the guard, which responds within microseconds on a healthy machine. Killing guests
// can take longer, and is bounded by killTimeout.
const (
	guardTimeout = 500 * time.Millisecond
	killTimeout  = 5 * time.Second
)

// Guard is this node's guard. See [guard.Client] for the methods.
type Guard interface {
	Renew(ctx context.Context, epoch uint64, deadline time.Duration) error
	Protect(ctx context.Context, g lease.Group) error
	Unprotect(ctx context.Context, name string) error
	Fence(ctx context.Context, epoch uint64) error
	Status(ctx context.Context) (guard.Status, error)
}

// Config configures a Liveness. All fields are required.
type Config struct {
	Node   string // the local node
	BootID string
	Params lease.Params
	Store  store.Store
	Guard  Guard
	// Clock is CLOCK_BOOTTIME, the guard's clock.
	Clock func() time.Duration
	// FirstEpoch returns the minimum epoch for a new record. The epoch is a counter that rises each time the node is
	// fenced. It must exceed the epochs of any earlier member with this name, whose fence markers (like SBD's poison
	// pills) may still be on shared storages.
	FirstEpoch func() uint64
	// Changed is called when the lease begins or ends, or when the guard's groups change. It must not block.
	Changed func()
	Log     *slog.Logger
}

// Liveness maintains this node's lease and observes those of other nodes. It is safe for concurrent use.
type Liveness struct {
	Config
	writeMu sync.Mutex // held while the record is written
	paused  bool       // guarded by writeMu

	wake chan struct{} // wakes Run after Leave or Return

	mu            sync.Mutex
	observer      *lease.Observer          // guarded by mu, like all fields below
	renewals      map[string]time.Duration // when each node's last own write arrived
	lastWrites    map[string]lastWrite
	left          chan struct{} // closed when the node has left; nil unless Leave was called
	epoch         uint64        // of the last renewal
	deadline      time.Duration
	lastStatus    guard.Status    // the guard's last status
	lastStatusAt  time.Duration   // when it arrived
	lastStatusErr error           // the error of the latest status request
	groups        map[string]bool // the guard's groups, as last confirmed; false for one that is being killed
	// groupChangeSeq counts the starts and ends of group changes. The groups in a guard status that overlaps a change
	// are unreliable.
	groupChangeSeq       int
	groupChangesInFlight int // group changes in progress
}

// New returns a Liveness. Call Run to start it.
func New(c Config) *Liveness {
	return &Liveness{
		Config: c, wake: make(chan struct{}, 1), observer: lease.NewObserver(c.Params, c.Node),
		renewals:   map[string]time.Duration{},
		lastWrites: map[string]lastWrite{}, groups: map[string]bool{},
		lastStatusErr: errors.New("the guard has not been contacted yet"),
	}
}

// Observe processes the liveness records in a batch from the store's watch.
func (l *Liveness) Observe(events []store.Event) {
	now := l.Clock()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range events {
		node, ok := strings.CutPrefix(e.Key, model.LivePrefix)
		if !ok {
			continue
		}
		var live model.Live
		if e.Deleted || json.Unmarshal(e.Value, &live) != nil {
			l.observer.Forget(node)
			delete(l.renewals, node)
			delete(l.lastWrites, node)
			continue
		}
		l.observer.Record(node, live, e.ModRevision, now)
		if !live.Fenced { // a fenced record was written by another node
			l.renewals[node] = now
		}
		s, known := l.lastWrites[node]
		if known && s.revision != e.ModRevision && !live.Fenced {
			s.at, s.renewed = now, true
		}
		s.revision = e.ModRevision
		l.lastWrites[node] = s
	}
}

// lastWrite is the last revision of a node's record, and when the node itself last changed it.
type lastWrite struct {
	revision int64
	at       time.Duration
	renewed  bool
}

// LastSeen returns when, on Clock, this agent last saw node renew its record. Unlike [Liveness.Renewed], it does not
// count the record that the agent found at its start, which may be of any age.
func (l *Liveness) LastSeen(node string) (at time.Duration, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.lastWrites[node]
	return s.at, s.renewed
}

// Online reports whether node is a live member, judging by the renewals seen here.
func (l *Liveness) Online(node string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.observer.Online(node, l.Clock())
}

// Verdict returns whether node's guests may be recovered, and the time since its last renewal.
func (l *Liveness) Verdict(node string) (lease.Verdict, time.Duration) {
	now := l.Clock()
	l.mu.Lock()
	defer l.mu.Unlock()
	sinceRenewal, _ := l.observer.SinceRenewal(node, now)
	return l.observer.CheckTakeover(node, now), sinceRenewal
}

// Renewed returns when, on Clock, node's last renewal arrived here. ok is false if none has.
func (l *Liveness) Renewed(node string) (at time.Duration, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, ok = l.renewals[node]
	return at, ok
}

// Valid returns the epoch of this node's lease, and whether the lease is valid.
func (l *Liveness) Valid() (epoch uint64, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.epoch, l.validLocked()
}

// LastSent is when, on Clock, this node sent the latest renewal that was committed and that the guard has accepted.
// It is negative while the node has no lease.
func (l *Liveness) LastSent() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.deadline - l.Params.Lease
}

func (l *Liveness) validLocked() bool {
	return l.deadline-l.Params.FreezeMargin-time.Duration(l.lastStatus.SpreadMS)*time.Millisecond > l.Clock()
}

// Pause stops writes to the record until Resume. It waits for a write in progress.
func (l *Liveness) Pause() {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.paused = true
}

// Resume ends a Pause.
func (l *Liveness) Resume() {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.paused = false
}

// Leave makes Run record that this node has left gracefully, and waits until that is committed or ctx is done. No guest
// may be running here. The lease ends at once, so none can start until Return is called.
func (l *Liveness) Leave(ctx context.Context) error {
	l.mu.Lock()
	if l.left == nil {
		l.left = make(chan struct{})
	}
	left := l.left
	l.deadline = 0
	l.mu.Unlock()
	l.wakeRun()
	select {
	case <-left:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Return makes a node that has left, or is leaving, a live member again.
func (l *Liveness) Return() {
	l.mu.Lock()
	l.left = nil
	l.mu.Unlock()
	l.wakeRun()
}

func (l *Liveness) wakeRun() {
	select {
	case l.wake <- struct{}{}:
	default:
	}
}

// leaving returns the channel that is closed when the node has left, or nil if it is staying.
func (l *Liveness) leaving() chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.left
}

// Run renews the record until ctx is done. It then leaves the record unchanged, so other nodes must wait for the lease
// to expire: guests can outlive their agent.
func (l *Liveness) Run(ctx context.Context) {
	first := l.firstEpoch(ctx)
	for ctx.Err() == nil {
		id := lease.Identity{BootID: l.BootID, Online: time.Now().Unix(), OnlineAt: l.Clock(), MinEpoch: first}
		l.runRenewer(ctx, lease.NewRenewer(l.Params, id))
	}
}

// runRenewer drives r until the node has left and Return is called, or until ctx is done.
func (l *Liveness) runRenewer(ctx context.Context, r lease.Renewer) {
	var ev lease.Event = lease.Tick{}
	var leaving chan struct{} // the Leave request that r has received
	for ctx.Err() == nil {
		wanted := l.leaving()
		if _, tick := ev.(lease.Tick); tick && wanted != nil && leaving == nil {
			leaving, ev = wanted, lease.Leave{}
		}
		var actions []lease.Action
		r, actions = r.Step(l.Clock(), ev)
		ev = lease.Tick{}
		for _, a := range actions {
			if answer := l.do(ctx, a); answer != nil {
				ev = answer
			}
		}
		if leaving != nil && wanted != leaving {
			return // Return was called, so Run starts a new Renewer, which registers the node again
		}
		if _, tick := ev.(lease.Tick); !tick {
			continue
		}
		at, ok := r.Wake()
		if !ok && leaving != nil {
			if rec, known := r.Live(); known && rec.CleanShutdown {
				l.Log.Info("node left gracefully")
				close(leaving)
				l.awaitReturn(ctx, leaving)
				return
			}
		}
		if !ok {
			l.Log.Warn("lease renewal stopped: this node is no longer a cluster member")
			<-ctx.Done()
			return
		}
		wait.SleepOrWake(ctx, at-l.Clock(), l.wake)
	}
}

func (l *Liveness) awaitReturn(ctx context.Context, left chan struct{}) {
	for ctx.Err() == nil && l.leaving() == left {
		select {
		case <-l.wake:
		case <-ctx.Done():
		}
	}
}

// do executes an action and returns the resulting event, or nil.
func (l *Liveness) do(ctx context.Context, a lease.Action) lease.Event {
	switch a := a.(type) {
	case lease.Read:
		return l.read(ctx)
	case lease.Renew:
		return l.writeIfGuardResponds(ctx, a.Live, a.IfRevision)
	case lease.Register:
		l.Log.Info("registering", "epoch", a.Live.Epoch, "boot", a.Live.BootID)
		return l.writeIfGuardResponds(ctx, a.Live, a.IfRevision)
	case lease.Extend:
		l.extend(ctx, a)
	case lease.Fenced:
		l.Log.Warn("this node was fenced, killing its HA-managed guests", "epoch", a.Epoch)
		l.killBefore(ctx, a.Epoch)
		return lease.FencedHandled(a)
	case lease.Removed:
		l.Log.Warn("this node's liveness record was deleted, killing its HA-managed guests")
		l.killBefore(ctx, a.Epoch)
	}
	return nil
}

func (l *Liveness) read(ctx context.Context) lease.Event {
	kv, err := l.Store.Get(ctx, model.LivePrefix+l.Node, store.Linearizable)
	if errors.Is(err, store.ErrNotFound) {
		return lease.ReadMissing{}
	}
	var live model.Live
	if err != nil || json.Unmarshal(kv.Value, &live) != nil {
		return lease.Unknown{}
	}
	return lease.ReadBack{Live: live, Revision: kv.ModRevision}
}

// writeIfGuardResponds writes the record only if the guard responds. Without its guard, a node could not stop its
// guests when the lease expires, so it must count as dead.
func (l *Liveness) writeIfGuardResponds(ctx context.Context, live model.Live, rev int64) lease.Event {
	if err := l.Refresh(ctx); err != nil {
		l.Log.Warn("guard is not responding, so this node is not considered alive", "err", err)
		wait.Sleep(ctx, l.Params.Renew)
		return lease.Unknown{}
	}
	return l.write(ctx, live, rev)
}

func (l *Liveness) write(ctx context.Context, live model.Live, rev int64) lease.Event {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if l.paused {
		wait.Sleep(ctx, l.Params.Renew/4)
		return lease.Unknown{}
	}
	value, err := json.Marshal(live)
	if err != nil {
		return lease.Unknown{}
	}
	key := model.LivePrefix + l.Node
	got, err := l.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: rev}}, Then: []store.Op{store.Put(key, value)},
	})
	switch {
	case err == nil:
		return lease.Committed{Revision: got}
	case errors.Is(err, store.ErrConflict):
		return lease.Conflict{}
	}
	return lease.Unknown{}
}

// extend passes a new deadline to the guard. The lease counts as extended only if the guard accepts it.
func (l *Liveness) extend(ctx context.Context, a lease.Extend) {
	cctx, cancel := context.WithTimeout(ctx, l.Params.Stretch(guardTimeout))
	err := l.Guard.Renew(cctx, a.Epoch, a.Deadline)
	cancel()
	if err != nil {
		l.Log.Warn("guard did not accept the lease, HA-managed guests cannot start on this node", "err", err)
		return
	}
	l.mu.Lock()
	wasValid := l.validLocked()
	if l.epoch = a.Epoch; l.left == nil {
		l.deadline = a.Deadline
	}
	isValid := l.validLocked()
	l.mu.Unlock()
	if isValid && !wasValid {
		l.Changed()
	}
}

// killBefore retries until the guard confirms that all HA-managed guests of earlier epochs are dead, or until ctx is
// done.
func (l *Liveness) killBefore(ctx context.Context, epoch uint64) {
	l.mu.Lock()
	l.deadline = 0
	l.mu.Unlock()
	l.Changed()
	for ctx.Err() == nil {
		err := l.changeGroups(ctx, l.Params.Stretch(killTimeout), func(ctx context.Context) error {
			return l.Guard.Fence(ctx, epoch)
		}, func() {})
		if err == nil {
			_ = l.Refresh(ctx) // after an error, the next renewal refreshes the status
			return
		}
		l.Log.Error("guard has not killed the HA-managed guests yet", "err", err)
		wait.Sleep(ctx, 200*time.Millisecond)
	}
}

// KillAll kills all HA-managed guests of a node that is no longer a member, because other nodes may have recovered
// them.
func (l *Liveness) KillAll(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*l.Params.Stretch(killTimeout))
	defer cancel()
	if err := l.Refresh(ctx); err != nil {
		l.Log.Error("guard is not responding; it will freeze the remaining guests when the lease expires", "err", err)
		return
	}
	s, _ := l.Status()
	l.killBefore(ctx, s.Epoch+1)
}

// firstEpoch returns the epoch for a new record: higher than that of any group that the guard still has, and at least
// Config.FirstEpoch. It waits for the guard.
func (l *Liveness) firstEpoch(ctx context.Context) uint64 {
	for ctx.Err() == nil {
		err := l.Refresh(ctx)
		if err == nil {
			s, _ := l.Status()
			return max(s.Epoch+1, l.FirstEpoch())
		}
		l.Log.Warn("guard is not responding, so this node is not considered alive", "err", err)
		wait.Sleep(ctx, l.Params.Renew)
	}
	return 0
}

// Refresh queries the guard and caches the result for Status and Guarded. Run calls it for each renewal.
func (l *Liveness) Refresh(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.Params.Stretch(guardTimeout))
	defer cancel()
	l.mu.Lock()
	before := l.groupChangeSeq
	l.mu.Unlock()
	s, err := l.Guard.Status(ctx)
	changed := false
	l.mu.Lock()
	l.lastStatusErr = err
	if err == nil {
		l.lastStatus, l.lastStatusAt = s, l.Clock()
		if l.groupChangeSeq == before && l.groupChangesInFlight == 0 {
			groups := map[string]bool{}
			for _, g := range s.Groups {
				groups[g.Name] = g.State != lease.Killing
			}
			changed = !maps.Equal(groups, l.groups)
			l.groups = groups
		}
	}
	l.mu.Unlock()
	if changed {
		l.Changed()
	}
	return err
}

// Status returns the guard's cached status, and the error of the latest query.
func (l *Liveness) Status() (guard.Status, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.lastStatus
	if s.Leased {
		s.LeftMS -= (l.Clock() - l.lastStatusAt).Milliseconds()
	}
	return s, l.lastStatusErr
}

// Guarded returns the cached names of the guard's groups. The value is false for a group that is being killed.
func (l *Liveness) Guarded() map[string]bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.groups)
}

// Protect registers a group with the guard; see [guard.Client.Protect].
func (l *Liveness) Protect(ctx context.Context, g lease.Group) error {
	return l.changeGroups(ctx, l.Params.Stretch(guardTimeout), func(ctx context.Context) error {
		return l.Guard.Protect(ctx, g)
	}, func() { l.groups[g.Name] = true })
}

// Unprotect unregisters a group; see [guard.Client.Unprotect].
func (l *Liveness) Unprotect(ctx context.Context, name string) error {
	return l.changeGroups(ctx, l.Params.Stretch(guardTimeout), func(ctx context.Context) error {
		return l.Guard.Unprotect(ctx, name)
	}, func() { delete(l.groups, name) })
}

// changeGroups sends a request that changes the guard's groups. If it succeeds, changeGroups calls record with l.mu
// held.
func (l *Liveness) changeGroups(
	ctx context.Context, limit time.Duration, request func(context.Context) error, record func(),
) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	l.mu.Lock()
	l.groupChangeSeq++
	l.groupChangesInFlight++
	l.mu.Unlock()
	err := request(ctx)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.groupChangeSeq++
	l.groupChangesInFlight--
	if err == nil {
		record()
	}
	return err
}
