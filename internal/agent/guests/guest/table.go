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
	// Changed is called after a process was added or removed.
	Changed func()
	// Watch, if not nil, monitors a process until it exits or ctx is done.
	Watch func(ctx context.Context, id model.VMID, p *Process)
	// Busy reports whether an operation on this node is working on the guest.
	Busy func(id model.VMID) bool
	// After is called once a process has exited and is cleaned up. Its context is cancelled when the agent (the
	// per-node daemon) stops.
	After func(ctx context.Context, id model.VMID)
	// Detach, if not nil, is called after that with the process's disks. Only [Table.Release] waits for it.
	Detach func(ctx context.Context, id model.VMID, disks []Disk)
}

// Table tracks the guests that run on this node.
type Table struct {
	TableDeps

	wg sync.WaitGroup

	mu      sync.Mutex
	all     map[model.VMID]*Process // guarded by mu
	unknown map[model.VMID]error    // why a process that may exist has not been adopted yet; guarded by mu
	exits   chan ha.ProcessGone     // exits, for the HA worker
	stop    chan struct{}
}

// NewTable returns an empty [Table].
func NewTable(d TableDeps) *Table {
	return &Table{
		TableDeps: d, all: map[model.VMID]*Process{}, unknown: map[model.VMID]error{},
		exits: make(chan ha.ProcessGone, 64), stop: make(chan struct{}),
	}
}

// Guard is the client of the guard, the node's self-fencing daemon, which freezes or kills the registered guests when
// the node's lease expires. Protect registers a guest. See *liveness.Liveness for the methods.
type Guard interface {
	Protect(ctx context.Context, g lease.Group) error
	Unprotect(ctx context.Context, name string) error
	Guarded() map[string]bool
	Refresh(ctx context.Context) error
}

// AdoptAll reattaches to the guest processes that were started before the agent was restarted.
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
			// it exited while the agent was down; its registration would only cause a needless freeze or reset
			ps.Unguard(ctx, id)
		}
	}
}

// Adopt reattaches to a guest's process, if there is one. It reports whether it could determine if the guest is
// running.
func (ps *Table) Adopt(ctx context.Context, id model.VMID) bool {
	var p *Process
	var err error
	for _, rt := range ps.Runtimes {
		if p, err = rt.Adopt(ctx, id); !errors.Is(err, model.ErrNotFound) {
			break
		}
	}
	notRunning := errors.Is(err, model.ErrNotFound)
	why := err
	if notRunning {
		why = nil
	}
	alreadyLogged := ps.SetUnknown(id, why)
	switch {
	case err == nil:
		ps.Log.Info("reattached to running guest", "vmid", id, "pid", p.Info().PID)
		ps.Add(id, p)
	case !alreadyLogged:
		ps.Log.Warn("cannot reattach to guest", "vmid", id, "err", err)
	}
	return err == nil || notRunning
}

// SetUnknown records why it is unknown whether the guest runs here, or with nil that it is known. It reports whether
// it was unknown before.
func (ps *Table) SetUnknown(id model.VMID, why error) (was bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	_, was = ps.unknown[id]
	if ps.unknown[id] = why; why == nil {
		delete(ps.unknown, id)
	}
	return was
}

// Set replaces a guest's entry, or removes it if p is nil. Unlike Add, it does not watch the process.
func (ps *Table) Set(id model.VMID, p *Process) {
	if p != nil {
		// without a cgroup monitor, the guest is queried more often
		p.cgroup, _ = sys.Cgroup(ps.Paths.CgroupOf(id.String())).Monitor()
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.all[id] = p; p == nil {
		delete(ps.all, id)
	}
}

// Unknown returns an error if it is not known whether the guest runs here.
func (ps *Table) Unknown(id model.VMID) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if err := ps.unknown[id]; err != nil {
		return model.Errorf(model.ErrUnavailable,
			"cannot determine yet whether guest %s is running on this node; the agent keeps retrying: %v", id, err)
	}
	return nil
}

// UnknownIDs returns the guests for which Unknown returns an error.
func (ps *Table) UnknownIDs() []model.VMID {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Sorted(maps.Keys(ps.unknown))
}

// Add tracks a process until it exits, and then cleans up after it.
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
		ps.handleExit(id, p)
		if ps.Detach != nil {
			disks := p.Info().Disks
			ps.wg.Go(func() { ps.untilReleased(func(ctx context.Context) { ps.Detach(ctx, id, disks) }) })
		}
	})
}

// handleExit unregisters an exited guest from the guard, removes its network devices and files, and notifies the HA
// worker.
func (ps *Table) handleExit(id model.VMID, p *Process) {
	defer close(p.cleaned)
	if p.cgroup != nil {
		p.cgroup.Close()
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
	case ps.exits <- ha.ProcessGone{VMID: id, Busy: ps.Busy(id)}:
	default: // the worker checks all guests in its next pass anyway
	}
	ps.Changed()
	ps.untilReleased(func(ctx context.Context) { ps.After(ctx, id) })
}

// untilReleased calls f with a context that [Table.Release] cancels.
func (ps *Table) untilReleased(f func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ps.wg.Go(func() {
		select {
		case <-ps.stop:
			cancel()
		case <-ctx.Done():
		}
	})
	f(ctx)
}

// CheckAbsent returns an error if the guest has, or may have, a process or a guard registration on this node.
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

// Unguard unregisters a guest from the guard if its cgroup is empty. A cgroup with a process stays registered, even if
// the table has lost track of that process, because the guest's protection record in the store promises other nodes
// that all its processes are registered.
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
	maps.Copy(out, ps.all)
	return out
}

// Release detaches from all processes, which keep running.
func (ps *Table) Release() {
	close(ps.stop)
	ps.wg.Wait()
	for _, p := range ps.List() {
		if p.cgroup != nil {
			p.cgroup.Close()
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
func (ps *Table) Exits() <-chan ha.ProcessGone { return ps.exits }
