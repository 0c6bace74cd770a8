package guest

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// TableDeps are the dependencies of [Table].
type TableDeps struct {
	Paths    nodeconfig.Paths
	Log      *slog.Logger
	Guard    Guard
	Runtimes []Runtime
	// Changed is told that a process came or went.
	Changed func()
	// Watch looks after a process until it ended or ctx is done; nil for nobody.
	Watch func(ctx context.Context, id model.VMID, p *Process)
	// Busy says whether something of this node has the guest in hand.
	Busy func(id model.VMID) bool
	// After is called when a process has ended and is cleaned up, until the agent ends.
	After func(ctx context.Context, id model.VMID)
}

// Table is the table of the guests that run on this node.
type Table struct {
	TableDeps

	wg sync.WaitGroup

	mu   sync.Mutex
	all  map[model.VMID]*Process // guarded by mu
	lost map[model.VMID]error    // why a process that may be there was not adopted yet; guarded by mu
	gone chan ha.ProcessGone     // ends, for the HA worker
	stop chan struct{}
}

// NewTable returns a new [Table]. It starts nothing.
func NewTable(d TableDeps) *Table {
	return &Table{
		TableDeps: d, all: map[model.VMID]*Process{}, lost: map[model.VMID]error{},
		gone: make(chan ha.ProcessGone, 64), stop: make(chan struct{}),
	}
}

// Guard has this node's protected guests in its care; *liveness.Liveness is one, and its methods say what they do.
type Guard interface {
	Protect(ctx context.Context, g lease.Group) error
	Unprotect(ctx context.Context, name string) error
	Guarded() map[string]bool
	Refresh(ctx context.Context) error
}

// AdoptAll takes over the processes that an earlier agent of this boot started.
func (ps *Table) AdoptAll(ctx context.Context) {
	var ids []model.VMID
	for _, rt := range ps.Runtimes {
		listed, err := rt.List()
		if err != nil {
			ps.Log.Error("cannot list running guests", "err", err)
			return
		}
		ids = append(ids, listed...)
	}
	if err := ps.Guard.Refresh(ctx); err != nil {
		ps.Log.Warn("guard is not responding", "err", err)
	}
	// Adopt removes the cgroup of a guest that has exited, and the guard could then no longer block its sockets.
	for _, id := range ids {
		populated, err := sys.Cgroup(ps.Paths.CgroupOf(id.String())).Populated()
		if err == nil && !populated && ps.Guard.Guarded()[id.String()] {
			ps.Unguard(ctx, id)
		}
	}
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() { ps.Adopt(ctx, id) })
	}
	wg.Wait()
	for name := range ps.Guard.Guarded() {
		if id, err := model.ParseVMID(name); err == nil && ps.Get(id) == nil {
			ps.Unguard(ctx, id) // it ended while no agent looked; kept, it would freeze or reset for nothing
		}
	}
}

// Adopt takes over one guest's process, if there is one; true means that it is known now whether there is.
func (ps *Table) Adopt(ctx context.Context, id model.VMID) bool {
	var p *Process
	var err error
	for _, rt := range ps.Runtimes {
		if p, err = rt.Adopt(ctx, id); !errors.Is(err, model.ErrNotFound) {
			break
		}
	}
	gone := errors.Is(err, model.ErrNotFound)
	why := err
	if gone {
		why = nil
	}
	known := ps.SetUnknown(id, why)
	switch {
	case err == nil:
		ps.Log.Info("reattached to running guest", "vmid", id, "pid", p.Info().PID)
		ps.Add(id, p)
	case !known:
		ps.Log.Warn("cannot reattach to guest", "vmid", id, "err", err)
	}
	return err == nil || gone
}

// SetUnknown records why it is unknown whether the guest runs here, or with nil that it is known. It reports whether
// it was unknown before.
func (ps *Table) SetUnknown(id model.VMID, why error) (was bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	_, was = ps.lost[id]
	if ps.lost[id] = why; why == nil {
		delete(ps.lost, id)
	}
	return was
}

// Set replaces a guest's entry, or removes it if p is nil. Unlike Add, it does not watch the process.
func (ps *Table) Set(id model.VMID, p *Process) {
	if p != nil {
		p.look, _ = sys.Cgroup(ps.Paths.CgroupOf(id.String())).Look() // without it the guest is asked more often
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.all[id] = p; p == nil {
		delete(ps.all, id)
	}
}

// Unknown says why it is not known whether the guest runs here, nil if it is known.
func (ps *Table) Unknown(id model.VMID) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if err := ps.lost[id]; err != nil {
		return model.Errorf(model.ErrUnavailable, "cannot determine yet whether guest %s is running on this node; the agent keeps retrying: %v", id, err)
	}
	return nil
}

// UnknownIDs are the guests of which it is not known.
func (ps *Table) UnknownIDs() []model.VMID {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Sorted(maps.Keys(ps.lost))
}

// Add keeps a process until it ends.
func (ps *Table) Add(id model.VMID, p *Process) {
	ps.Set(id, p)
	ps.Changed()
	ctx, cancel := context.WithCancel(context.Background())
	if ps.Watch != nil {
		ps.wg.Go(func() { ps.Watch(ctx, id, p) })
	}
	ps.wg.Go(func() {
		defer cancel()
		select {
		case <-ps.stop:
			return
		case <-p.Done():
		}
		ps.ended(id, p)
	})
}

// ended cleans up after a process: network, guard, files.
func (ps *Table) ended(id model.VMID, p *Process) {
	defer close(p.cleaned)
	if p.look != nil {
		p.look.Close()
	}
	ps.Log.Info("guest process exited", "vmid", id, "pid", p.Info().PID)
	const timeout = 5 * time.Second // for each step: a slow guard must not use up the time for the cleanup
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	ps.Unguard(ctx, id)
	cancel()
	ctx, cancel = context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := p.Cleanup(ctx); err != nil {
		ps.Log.Warn("cannot remove runtime files of stopped guest", "vmid", id, "err", err)
	}
	ps.mu.Lock()
	if ps.all[id] == p {
		delete(ps.all, id)
	}
	ps.mu.Unlock()
	select {
	case ps.gone <- ha.ProcessGone{VMID: id, Busy: ps.Busy(id)}:
	default: // the worker looks at everything anyway when it comes to it
	}
	ps.Changed()
	life, end := context.WithCancel(context.Background())
	defer end()
	ps.wg.Go(func() {
		select {
		case <-ps.stop:
			end()
		case <-life.Done():
		}
	})
	ps.After(life, id)
}

// CheckAbsent says what of a guest is still here, or may be.
func (ps *Table) CheckAbsent(id model.VMID) error {
	if err := ps.Unknown(id); err != nil {
		return err
	}
	populated, err := sys.Cgroup(ps.Paths.CgroupOf(id.String())).Populated()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, guarded := ps.Guard.Guarded()[id.String()]
	if ps.Get(id) != nil || populated || guarded {
		return model.Errorf(model.ErrBusy, "guest %s still has processes on this node", id)
	}
	return nil
}

// Exited reports whether the guest is known to have no process here, not even one that is not in the table.
func (ps *Table) Exited(id model.VMID) bool {
	if ps.Get(id) != nil || ps.Unknown(id) != nil {
		return false
	}
	populated, err := sys.Cgroup(ps.Paths.CgroupOf(id.String())).Populated()
	return !populated && (err == nil || errors.Is(err, fs.ErrNotExist))
}

// Unguard takes a group out of the guard's care if nothing runs in it. One that
// has a process stays, whoever lost sight of that: the guest's protected record promises it.
func (ps *Table) Unguard(ctx context.Context, id model.VMID) {
	populated, err := sys.Cgroup(ps.Paths.CgroupOf(id.String())).Populated()
	if populated || err != nil && !errors.Is(err, fs.ErrNotExist) {
		ps.Log.Warn("cgroup remains under the guard because it still has processes", "vmid", id, "err", err)
		return
	}
	if err := ps.Guard.Unprotect(ctx, id.String()); err != nil {
		ps.Log.Debug("guard did not release cgroup", "vmid", id, "err", err)
	}
}

// Get returns the guest's process, or nil if it has none. See also [Table.Unknown].
func (ps *Table) Get(id model.VMID) *Process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.all[id]
}

// List returns a copy of the table.
func (ps *Table) List() map[model.VMID]*Process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	out := make(map[model.VMID]*Process, len(ps.all))
	for id, p := range ps.all {
		out[id] = p
	}
	return out
}

// Release lets go of all processes; they run on.
func (ps *Table) Release() {
	close(ps.stop)
	ps.wg.Wait()
	for _, p := range ps.List() {
		if p.look != nil {
			p.look.Close()
		}
		if err := p.Close(); err != nil {
			ps.Log.Debug("connection to guest did not close cleanly", "pid", p.Info().PID, "err", err)
		}
	}
}

// Frozen reports whether the guest's cgroup is frozen.
func (ps *Table) Frozen(id model.VMID) bool {
	frozen, err := sys.Cgroup(ps.Paths.CgroupOf(id.String())).GuestFrozen()
	return err == nil && frozen
}

// Exits reports the guests that have exited. It has one reader, the HA worker.
func (ps *Table) Exits() <-chan ha.ProcessGone { return ps.gone }
