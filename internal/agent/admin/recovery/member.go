package recovery

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/fencing"
	"sauh.dev/sauh/internal/agent/node/liveness"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Member has the components of a running cluster member that are needed to start or leave a generation, that is, the
// cluster with one particular etcd store.
type Member struct {
	*Watcher
	Release    string // Sauh's version
	Certs      *certs.Keeper
	Addresses  []netip.Addr // cluster network first
	Liveness   *liveness.Liveness
	Heartbeats *fencing.Heartbeats
	Locks      *guest.Locks
	// Damaged means that the node's store is damaged, and its store cache was loaded from a saved copy.
	Damaged bool
	// CatchUp blocks until the node's store cache is current.
	CatchUp func(context.Context) error
}

func (m *Member) dump() dump.Dump { return dumpOf(m.Cache.Snapshot(), m.Node, m.Release, time.Now()) }

// KeepSnapshots saves snapshots of the configuration until ctx is done. It saves one promptly after the list of nodes
// changes, because a node whose store is damaged finds the others through its newest snapshot.
func (m *Member) KeepSnapshots(ctx context.Context) {
	members, stop := m.Cache.Subscribe(model.NodePrefix)
	defer stop()
	SnapshotsIn(m.Paths).Run(ctx, m.dump, members, m.Log)
}

// Complete completes a committed recovery, if there is one. The member must not be renewing its lease yet.
func (m *Member) Complete(ctx context.Context, logf guest.Logf) error {
	p, err := Committed(m.Paths)
	if p == nil {
		return err
	}
	// If the guard (the node's self-fencing daemon) does not respond, assume that it may have frozen any guest.
	guardState := GuardState{Protects: func(model.VMID) bool { return true }}
	if m.Liveness.Refresh(ctx) == nil {
		status, _ := m.Liveness.Status()
		groups := m.Liveness.Guarded()
		guardState = GuardState{Epoch: status.Epoch, Protects: func(id model.VMID) bool { return groups[id.String()] }}
	}
	err = m.TakeOver(ctx, p, guardState, logf)
	if m.Successor() != nil { // another node was recovered at the same time
		m.Liveness.KillAll(ctx)
	}
	if err != nil {
		return err
	}
	return finish(m.Paths)
}

// A node whose generation was superseded by a later one waits up to startsInProgress for guest starts that had passed
// their last check, and looks for their processes every startsPoll.
const (
	startsInProgress = 45 * time.Second
	startsPoll       = 100 * time.Millisecond
)

// Retire stops the guests of a superseded node that could run twice, and keeps its configuration as a snapshot. The
// node must already refuse new starts. endLease stops the renewals.
func (m *Member) Retire(ctx context.Context, endLease func()) {
	m.stopSharedGuests()
	m.Liveness.KillAll(ctx)
	endLease()
	for end := time.Now().Add(startsInProgress); m.mayLaunch() && time.Now().Before(end) && ctx.Err() == nil; {
		wait.Sleep(ctx, startsPoll)
		m.stopSharedGuests()
	}
	m.stopSharedGuests()
	if err := SnapshotsIn(m.Paths).SaveBeforeRecovery(m.dump()); err != nil {
		m.Log.Error("cannot keep this node's last configuration", "err", err)
	}
}

// mayLaunch reports whether an operation that holds a guest's lock may still start the guest's process. The three kinds
// listed here never do, and may block forever waiting for the earlier generation's quorum.
func (m *Member) mayLaunch() bool {
	for _, holder := range m.Locks.Holders() {
		if !slices.Contains([]string{guest.LockInterrupted, guest.LockCleanup, guest.LockReplication}, holder) {
			return true
		}
	}
	return false
}

// ErrInterrupted means that a restore has interrupted a [Startup].
var ErrInterrupted = errors.New("a restore replaces the node's store")

// Startup lets a restore interrupt the start of a member, which blocks waiting for quorum on a node without any copy of
// the configuration.
type Startup struct {
	interrupt atomic.Pointer[func() bool]
}

// Run calls open, and returns its error or ErrInterrupted.
func (s *Startup) Run(ctx context.Context, open func(context.Context) error) (err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var interrupted bool
	done := make(chan struct{})
	defer close(done)
	interrupt := func() bool { cancel(ErrInterrupted); <-done; return interrupted }
	s.interrupt.Store(&interrupt)
	err = open(ctx)
	s.interrupt.Store(nil)
	if interrupted = err != nil && errors.Is(context.Cause(ctx), ErrInterrupted); interrupted {
		return ErrInterrupted
	}
	return err
}

// Interrupt cancels a Run, and reports whether there was one that had not succeeded yet.
func (s *Startup) Interrupt() bool {
	interrupt := s.interrupt.Load()
	return interrupt != nil && (*interrupt)()
}

func (s *Startup) waiting() bool { return s.interrupt.Load() != nil }
