package agent

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// procsDeps are the dependencies of [procs].
type procsDeps struct {
	paths    Paths
	log      *slog.Logger
	guard    groupGuard
	runtimes []guestRuntime
	// changed is told that a process came or went.
	changed func()
	// watch looks after a process until it ended or ctx is done; nil for nobody.
	watch func(ctx context.Context, id model.VMID, p *process)
	// busy says whether something of this node has the guest in hand.
	busy func(id model.VMID) bool
	// after is called when a process has ended and is cleaned up, until the agent ends.
	after func(ctx context.Context, id model.VMID)
}

// procs is the table of the guests that run on this node.
type procs struct {
	procsDeps

	wg sync.WaitGroup

	mu   sync.Mutex
	all  map[model.VMID]*process // guarded by mu
	lost map[model.VMID]error    // why a process that may be there was not adopted yet; guarded by mu
	gone chan ha.ProcessGone     // ends, for the HA worker
	stop chan struct{}
}

// newProcs returns a new [procs]. It starts nothing.
func newProcs(d procsDeps) *procs {
	return &procs{
		procsDeps: d, all: map[model.VMID]*process{}, lost: map[model.VMID]error{},
		gone: make(chan ha.ProcessGone, 64), stop: make(chan struct{}),
	}
}

// groupGuard has this node's protected guests in its care; *liveness.Liveness is one, and its methods say what they do.
type groupGuard interface {
	Protect(ctx context.Context, g lease.Group) error
	Unprotect(ctx context.Context, name string) error
	Guarded() map[string]bool
	Refresh(ctx context.Context) error
}

// adoptAll takes over the processes that an earlier agent of this boot started.
func (ps *procs) adoptAll(ctx context.Context) {
	var ids []model.VMID
	for _, rt := range ps.runtimes {
		listed, err := rt.List()
		if err != nil {
			ps.log.Error("running guests cannot be listed", "err", err)
			return
		}
		ids = append(ids, listed...)
	}
	if err := ps.guard.Refresh(ctx); err != nil {
		ps.log.Warn("the guard does not answer", "err", err)
	}
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() { ps.adopt(ctx, id) })
	}
	wg.Wait()
	for name := range ps.guard.Guarded() {
		if id, err := model.ParseVMID(name); err == nil && ps.get(id) == nil {
			ps.unguard(ctx, id) // it ended while no agent looked; kept, it would freeze or reset for nothing
		}
	}
}

// adopt takes over one guest's process, if there is one; true means that it is known now whether there is.
func (ps *procs) adopt(ctx context.Context, id model.VMID) bool {
	var p *process
	var err error
	for _, rt := range ps.runtimes {
		if p, err = rt.Adopt(ctx, id); !errors.Is(err, model.ErrNotFound) {
			break
		}
	}
	gone := errors.Is(err, model.ErrNotFound)
	why := err
	if gone {
		why = nil
	}
	known := ps.setUnknown(id, why)
	switch {
	case err == nil:
		ps.log.Info("guest adopted", "vmid", id, "pid", p.Info().PID)
		ps.add(id, p)
	case !known:
		ps.log.Warn("guest not adopted", "vmid", id, "err", err)
	}
	return err == nil || gone
}

// setUnknown records why it is unknown whether the guest runs here, or with nil that it is known. It reports whether
// it was unknown before.
func (ps *procs) setUnknown(id model.VMID, why error) (was bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	_, was = ps.lost[id]
	if ps.lost[id] = why; why == nil {
		delete(ps.lost, id)
	}
	return was
}

// set replaces a guest's entry, or removes it if p is nil. Unlike Add, it does not watch the process.
func (ps *procs) set(id model.VMID, p *process) {
	if p != nil {
		p.look, _ = sys.Cgroup(ps.paths.cgroupOf(id.String())).Look() // without it the guest is asked more often
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.all[id] = p; p == nil {
		delete(ps.all, id)
	}
}

// unadopted says why it is not known whether the guest runs here, nil if it is known.
func (ps *procs) unadopted(id model.VMID) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if err := ps.lost[id]; err != nil {
		return model.Errorf(model.ErrUnavailable, "it is not known whether guest %s runs here, and the agent goes on trying to find out: %v", id, err)
	}
	return nil
}

// unadoptedIDs are the guests of which it is not known.
func (ps *procs) unadoptedIDs() []model.VMID {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return slices.Sorted(maps.Keys(ps.lost))
}

// add keeps a process until it ends.
func (ps *procs) add(id model.VMID, p *process) {
	ps.set(id, p)
	ps.changed()
	ctx, cancel := context.WithCancel(context.Background())
	if ps.watch != nil {
		ps.wg.Go(func() { ps.watch(ctx, id, p) })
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
func (ps *procs) ended(id model.VMID, p *process) {
	defer close(p.cleaned)
	if p.look != nil {
		p.look.Close()
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	ps.log.Info("guest ended", "vmid", id, "pid", p.Info().PID)
	ps.unguard(ctx, id)
	if err := p.Cleanup(ctx); err != nil {
		ps.log.Warn("files of an ended guest not removed", "vmid", id, "err", err)
	}
	ps.mu.Lock()
	if ps.all[id] == p {
		delete(ps.all, id)
	}
	ps.mu.Unlock()
	select {
	case ps.gone <- ha.ProcessGone{VMID: id, Busy: ps.busy(id)}:
	default: // the worker looks at everything anyway when it comes to it
	}
	ps.changed()
	life, end := context.WithCancel(context.Background())
	defer end()
	ps.wg.Go(func() {
		select {
		case <-ps.stop:
			end()
		case <-life.Done():
		}
	})
	ps.after(life, id)
}

// absent says what of a guest is still here, or may be.
func (ps *procs) absent(id model.VMID) error {
	if err := ps.unadopted(id); err != nil {
		return err
	}
	populated, err := sys.Cgroup(ps.paths.cgroupOf(id.String())).Populated()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	_, guarded := ps.guard.Guarded()[id.String()]
	if ps.get(id) != nil || populated || guarded {
		return model.Errorf(model.ErrBusy, "something of guest %s is still on this node", id)
	}
	return nil
}

// unguard takes a group out of the guard's care if nothing runs in it. One that
// has a process stays, whoever lost sight of that: the guest's protected record promises it.
func (ps *procs) unguard(ctx context.Context, id model.VMID) {
	populated, err := sys.Cgroup(ps.paths.cgroupOf(id.String())).Populated()
	if populated || err != nil && !errors.Is(err, fs.ErrNotExist) {
		ps.log.Warn("a group stays under the guard: something runs in it", "vmid", id, "err", err)
		return
	}
	if err := ps.guard.Unprotect(ctx, id.String()); err != nil {
		ps.log.Debug("guard keeps a group", "vmid", id, "err", err)
	}
}

func (ps *procs) get(id model.VMID) *process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return ps.all[id]
}

func (ps *procs) list() map[model.VMID]*process {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	out := make(map[model.VMID]*process, len(ps.all))
	for id, p := range ps.all {
		out[id] = p
	}
	return out
}

// release lets go of all processes; they run on.
func (ps *procs) release() {
	close(ps.stop)
	ps.wg.Wait()
	for _, p := range ps.list() {
		if p.look != nil {
			p.look.Close()
		}
		if err := p.Close(); err != nil {
			ps.log.Debug("connection to a guest not closed in order", "pid", p.Info().PID, "err", err)
		}
	}
}

// frozen reports whether the guest's cgroup is frozen.
func (ps *procs) frozen(id model.VMID) bool {
	frozen, err := sys.Cgroup(ps.paths.cgroupOf(id.String())).Frozen()
	return err == nil && frozen
}

// exits reports the guests that have exited. It has one reader, the HA worker.
func (ps *procs) exits() <-chan ha.ProcessGone { return ps.gone }
