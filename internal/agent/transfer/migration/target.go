package migration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/protocol/qemumigrate"
	"sauh.dev/sauh/internal/agent/protocol/snapsync"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/replication"
	"sauh.dev/sauh/internal/core/cpu"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qemu"
)

// recoverInterval is the time between attempts to resolve an interrupted migration.
const recoverInterval = 2 * time.Second

// TargetDeps are the dependencies of [Target].
type TargetDeps struct {
	*Shared
	Keeper    snapsync.Receiver
	Log       *slog.Logger
	Addresses []netip.Addr // this node's addresses, with the cluster network's first
	Peers     *peer.Client
	Files     state.Guests
	Cache     *storecache.Cache
	Quorate   func() bool
	Locks     *guest.Locks
	Paths     nodeconfig.Paths
	Lease     guest.Lease
	Protector *guest.Protector
	Memory    *guest.Memory
	// Replicas manages the replicas of other nodes' disks on this node.
	Replicas *replication.Replicas
	Leaving  *atomic.Bool    // set while this node leaves the cluster
	Ctx      context.Context //nolint:containedctx // ends when the node leaves the cluster or the agent stops
}

// Target receives guests on this node, and resolves the migrations that a restart of the agent (the per-node daemon)
// has interrupted.
type Target struct {
	TargetDeps

	live *qemumigrate.Target
	wg   sync.WaitGroup

	mu       sync.Mutex
	arriving map[model.VMID]func() // unlock functions of the incoming guests; guarded by mu
}

// NewTarget returns a new [Target]. It starts nothing.
func NewTarget(d TargetDeps) *Target {
	a := &Target{TargetDeps: d, arriving: map[model.VMID]func(){}}
	a.live = qemumigrate.NewTarget(a.targetDeps())
	return a
}

// Wait stops the incoming migrations and waits for all goroutines. Those of ResolveInterrupted end with its context.
func (a *Target) Wait() {
	a.live.Close()
	a.wg.Wait()
}

func (a *Target) targetDeps() qemumigrate.TargetDeps {
	var listen []string
	for _, addr := range a.Addresses {
		listen = append(listen, addr.String())
	}
	return qemumigrate.TargetDeps{
		Deps: a.deps(func(id model.VMID, line string) {
			a.Log.Info("migration: "+line, "vmid", id)
		}),
		Listen:  listen,
		Address: func(network string) (string, error) { return addressIn(a.Node, network) },
		Peer:    func(node string) qemumigrate.Peer { return remoteAgent{a.Peers, node} },
		BreakConnections: func(id model.VMID, peers []netip.AddrPort) error {
			if p := qemuvm.Of(a.Processes.Get(id)); p != nil {
				return errors.Join(p.Process.BreakConnections(peers), migratingVM{VM: p}.stopRelay())
			}
			return nil
		},
		Allocate:  a.allocate,
		Start:     a.startIncoming,
		Protect:   a.protectIncoming,
		Ready:     a.prepareResume,
		Commit:    a.Synchronous.CommitLive,
		Continued: a.onResumed,
		Finished:  a.onFinished,
	}
}

// startIncoming starts the QEMU that waits for a guest's memory.
func (a *Target) startIncoming(ctx context.Context, r qemumigrate.StartRequest) (qemumigrate.QEMU, error) {
	conf, err := pveconf.ParseGuest(r.Config)
	if err != nil {
		return nil, fmt.Errorf("configuration of guest %s: %w", r.VMID, err)
	}
	term := a.Protector.Term()
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return nil, err
	}
	machine, err := withVolumes(r.Machine, r.Volumes)
	if err != nil {
		return nil, err
	}
	spec, err := a.Runtime.IncomingSpec(ctx, r.VMID, machine, set)
	if err != nil {
		return nil, err
	}
	if err := limitDiskSizes(ctx, spec, r, set); err != nil {
		return nil, err
	}
	releaseMemory, err := a.Memory.Admit(r.VMID, spec.MemoryMiB)
	if err != nil {
		return nil, err
	}
	defer releaseMemory()
	disks := append(conf.Disks(), qemuvm.DisksOf(spec)...)
	if err := a.Protector.CreateCgroup(ctx, r.VMID, disks, set, r.Protected, term); err != nil {
		return nil, err
	}
	p, err := a.Runtime.StartSpec(ctx, spec, sys.Cgroup(a.Paths.CgroupOf(r.VMID.String())), func(
		format string, args ...any,
	) {
		a.Log.Warn(fmt.Sprintf(format, args...), "vmid", r.VMID)
	})
	if err != nil {
		a.Protector.RemoveCgroup(context.WithoutCancel(ctx), r.VMID, r.Protected)
		return nil, err
	}
	a.Processes.Add(r.VMID, p)
	var q qemumigrate.QEMU
	if err = a.Synchronous.Admit(ctx, qemuvm.Of(p)); err == nil {
		q, err = a.find(ctx, r.VMID)
	}
	if err != nil {
		return nil, errors.Join(err, migratingVM{VM: qemuvm.Of(p)}.Destroy(context.WithoutCancel(ctx)))
	}
	return q, nil
}

// protectIncoming registers a guest with the guard (the node's self-fencing daemon) if it became an HA resource during
// its migration.
func (a *Target) protectIncoming(ctx context.Context, id model.VMID) error {
	f, err := a.Files.Owner(id)
	if err != nil {
		return err
	}
	if f.Err != nil {
		return f.Err
	}
	term := a.Protector.Term()
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return err
	}
	return a.Protector.Protect(ctx, id, f.Config, set, term)
}

// prepareResume returns an error if a guest must not resume here now. The guest is paused from here on, so its process
// gets the highest CPU priority. Any earlier, it would take CPU time from running guests, possibly including its own
// source.
func (a *Target) prepareResume(_ context.Context, id model.VMID) error {
	if _, ok := a.Lease.Valid(); !ok {
		return model.Errorf(model.ErrUnavailable, "node %s has no valid lease, so guest %s cannot run there",
			a.Node, id)
	}
	if p := qemuvm.Of(a.Processes.Get(id)); p != nil {
		a.setPriority(p.Process, qemu.PriorityHigh)
	}
	return nil
}

// onResumed marks a process as no longer incoming, although in post-copy part of its memory is still on the source.
func (a *Target) onResumed(id model.VMID) {
	if p := qemuvm.Of(a.Processes.Get(id)); p != nil && p.Entry.Incoming.Swap(false) { // also if it stays paused
		a.wg.Go(func() { a.restorePriorityLater(p) })
	}
}

// onFinished undoes Prepare when a migration has ended.
func (a *Target) onFinished(id model.VMID, owner bool, _ string) {
	if owner {
		a.onResumed(id)
	}
	a.mu.Lock()
	unlock := a.arriving[id]
	delete(a.arriving, id)
	a.mu.Unlock()
	if unlock != nil {
		err := a.Leftovers.clear(context.Background(), id, guest.LogTo(a.Log, id))
		if err != nil {
			a.Log.Warn("cannot delete the volumes of a failed incoming migration", "vmid", id, "err", err)
		}
		unlock()
	}
}

// CatchUp is how long a resumed guest keeps its CPU priority. It has queued requests to process, and its code must be
// translated or its memory mapped again.
const CatchUp = time.Second

func (a *Target) restorePriorityLater(p *qemuvm.VM) {
	select {
	case <-time.After(CatchUp):
	case <-p.Done():
	case <-a.Ctx.Done(): // do not delay the agent's shutdown
	}
	a.setPriority(p.Process, qemu.PriorityNormal)
}

// setPriority is best effort. Without it, other guests can only lengthen the downtime.
func (a *Target) setPriority(p *qemu.Process, to qemu.Priority) {
	if err := p.SetPriority(to); err != nil {
		a.Log.Warn("cannot raise the scheduling priority of an incoming guest", "err", err)
	}
}

// Prepare serves a source's request to prepare. The guest's lock is held until the migration has ended on this node.
func (a *Target) Prepare(
	ctx context.Context, peer string, r qemumigrate.PrepareRequest,
) (qemumigrate.PrepareResponse, error) {
	if a.Leaving.Load() {
		return qemumigrate.PrepareResponse{}, model.Errorf(model.ErrUnavailable, "node %s is leaving the cluster",
			a.Node)
	}
	unlock, err := a.Locks.TryLock(r.VMID, "incoming migration from "+peer)
	if err != nil {
		return qemumigrate.PrepareResponse{}, err
	}
	a.mu.Lock()
	a.arriving[r.VMID] = unlock
	a.mu.Unlock()
	answer, err := a.live.Prepare(ctx, r)
	if err != nil && !a.Claims.Busy(r.VMID) {
		a.onFinished(r.VMID, false, "")
	}
	return answer, err
}

func (a *Target) abort(ctx context.Context, _ string, r qemumigrate.AbortRequest) (struct{}, error) {
	return struct{}{}, a.live.Abort(ctx, r)
}

func (a *Target) busy(ctx context.Context, _ string, r qemumigrate.BusyRequest) (bool, error) {
	return a.live.Busy(ctx, r)
}

func (a *Target) confirm(ctx context.Context, _ string, r qemumigrate.ConfirmRequest) (struct{}, error) {
	return struct{}{}, a.live.Confirm(ctx, r)
}

// readyTimeout is how long a check waits for a node that has just returned. Guests migrate back as soon as its liveness
// record is written, which is before the node itself knows that it is ready.
const readyTimeout = 5 * time.Second

// awaitReady waits up to readyTimeout until guests can run here. It returns the reason if they cannot, and otherwise
// "".
func (a *Target) awaitReady(ctx context.Context) string {
	if a.Host.AwaitAccel(ctx) != nil {
		return "accelerator detection is still in progress"
	}
	for end := time.Now().Add(readyTimeout); ; wait.Sleep(ctx, readyTimeout/100) {
		_, leased := a.Lease.Valid()
		quorate := a.Quorate()
		timedOut := ctx.Err() != nil || time.Now().After(end)
		switch {
		case quorate && leased:
			return ""
		case timedOut && !quorate:
			return "it has no quorum"
		case timedOut:
			return "it has no valid lease"
		}
	}
}

// awaitExit reports whether a guest's process exits within readyTimeout. A guest can migrate back as soon as it runs
// elsewhere, which is before its old process has exited.
func (a *Target) awaitExit(ctx context.Context, id model.VMID) bool {
	running := true
	wait.Retry(ctx, readyTimeout, readyTimeout/100, func() bool {
		running = a.Processes.Get(id) != nil
		return running
	})
	return !running
}

// check returns an error if this node cannot accept a guest.
func (a *Target) check(ctx context.Context, peer string, r CheckRequest) (CheckResponse, error) {
	_, err := a.checkArrival(ctx, peer, r)
	if err == nil && r.Start {
		err = a.checkStart(ctx, r)
	}
	return CheckResponse{Relay: r.Stream.Relay}, err
}

func (a *Target) checkArrival(ctx context.Context, peer string, r CheckRequest) (struct{}, error) {
	var none struct{}
	refuse := func(format string, args ...any) (struct{}, error) {
		return none, model.Errorf(model.ErrUnavailable, "%s%s",
			refusalPrefix(a.Node, r.VMID), fmt.Sprintf(format, args...))
	}
	if why := a.awaitReady(ctx); why != "" {
		return refuse("%s", why)
	}
	if !a.awaitExit(ctx, r.VMID) {
		return refuse("a process of the guest is still running there")
	}
	if r.Handover {
		return none, nil
	}
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return none, err
	}
	if r.Kind == model.CT {
		if err := a.checkContainer(ctx, r, set); err != nil {
			return refuse("%v", err)
		}
		return none, nil
	}
	if !r.Running {
		conf, err := pveconf.ParseGuest(r.Config)
		if err != nil {
			return none, err
		}
		hibernated := conf.Suspended()
		if hibernated == nil { // a saved memory state belongs to the machine without the pending changes
			if conf, err = pending.Merged(conf); err != nil {
				return none, err
			}
		}
		if err := a.checkDisks(r.Disks, set); err != nil {
			return refuse("%v", err)
		}
		spec, err := a.Runtime.Spec(ctx, r.VMID, qemuvm.Startable(confWithout(conf, r.Disks)), set)
		if err == nil && hibernated != nil {
			err = a.checkHibernated(ctx, peer, r.HostCPU, *hibernated, spec, set)
		}
		if err != nil {
			return refuse("%v", err)
		}
		return none, nil
	}
	if err := a.checkDisks(r.Disks, set); err != nil {
		return refuse("%v", err)
	}
	machine, err := withoutDisks(r.Machine, r.Disks)
	if err != nil {
		return none, err
	}
	spec, err := a.Runtime.IncomingSpec(ctx, r.VMID, machine, set)
	if err != nil {
		return refuse("%v", err)
	}
	if err := a.checkStream(r); err != nil {
		return refuse("%v", err)
	}
	if offers := a.Host.CPUFeatures(spec.Accel); offers != nil {
		if lacks := cpu.Lacking(r.CPU, offers); len(lacks) > 0 {
			return refuse("its CPUs lack %s, which the guest uses; stop and start the guest with cpu: sauh, "+
				"which every node supports, or migrate it offline", strings.Join(lacks, ", "))
		}
	}
	if err := r.HostCPU.CheckMoveTo(a.Host.CPU(spec.Accel), spec.CPU); err != nil {
		return refuse("%v; stop and start the guest with cpu: sauh, or migrate it offline", err)
	}
	releaseMemory, err := a.Memory.Admit(r.VMID, spec.MemoryMiB)
	if err != nil {
		return refuse("%v", err)
	}
	releaseMemory() // startIncoming admits it again
	if err := a.Memory.CheckFree(spec.MemoryMiB, spec.HugePagesMiB, r.InUse); err != nil {
		return refuse("%v", err)
	}
	return none, nil
}

// checkHibernated returns an error if a guest that was hibernated on peer could not resume here.
func (a *Target) checkHibernated(
	ctx context.Context, peer string, source qemu.HostCPU, m pveconf.SavedMemory, spec qemu.Spec, set storages.Set,
) error {
	roster := state.Roster{Cache: a.Cache}
	if _, err := spec.ForSavedState(ctx, m.Machine, m.CPU, qemuvm.Resolver{
		Set: set, Info: a.Host, Roster: roster,
	}); err != nil {
		return err
	}
	if err := source.CheckMoveTo(a.Host.CPU(spec.Accel), m.CPU); err != nil {
		return fmt.Errorf("%w; it is hibernated, so resume it on its current node and shut it down before migrating",
			err)
	}
	if typ, _, _ := strings.Cut(m.CPU, ","); typ != "host" { // host needs KVM, and has the features of the node
		return nil
	}
	if spec.Accel != qemu.KVM {
		return errors.New("the guest is hibernated with cpu: host, which requires KVM; resume it on its current node " +
			"and shut it down before migrating")
	}
	from, err := roster.Node(peer)
	offers := a.Host.CPUFeatures(spec.Accel)
	if err != nil || offers == nil {
		return err
	}
	if lacks := cpu.Lacking(strings.Fields(from.CPUFeatures), offers); len(lacks) > 0 {
		return fmt.Errorf("the guest is hibernated with cpu: host, and the target's CPUs lack %s; "+
			"resume it on its current node and shut it down before migrating", strings.Join(lacks, ", "))
	}
	return nil
}

// checkStream returns an error if this node has no address in the requested migration network.
func (a *Target) checkStream(r CheckRequest) (err error) {
	if r.Stream.Network != "" {
		_, err = addressIn(a.Node, r.Stream.Network)
	}
	return err
}

// ResolveInterrupted resolves the migrations that a restart of this node's agent has interrupted. Before it returns, it
// locks all guests that are known to be affected, so that nothing else touches them first. It then keeps looking until
// ctx ends: a migration record that names this node as the source, and whose guest is not locked, has no task any more.
// A guest whose process could not be adopted stays locked in the same way until it is.
func (a *Target) ResolveInterrupted(ctx context.Context) {
	states := qemumigrate.StateDir{Dir: a.Dir}
	for id := range a.Processes.List() {
		if _, err := states.Load(id); err == nil {
			a.resolve(ctx, id)
		}
	}
	for _, id := range a.Processes.UnknownIDs() {
		a.resolve(ctx, id)
	}
	for id, in := range a.intents() {
		if in.Source == a.Node || in.Target == a.Node {
			a.resolve(ctx, id)
		}
	}
	a.wg.Go(func() {
		for ctx.Err() == nil {
			wait.Sleep(ctx, recoverInterval)
			for id, in := range a.intents() {
				if in.Source == a.Node {
					a.resolve(ctx, id)
				}
			}
		}
	})
}

// resolve adopts a guest's process if necessary, and resolves its migration if there is one, in the background. It does
// nothing if the guest is locked.
func (a *Target) resolve(ctx context.Context, id model.VMID) {
	unlock, err := a.Locks.TryLock(id, guest.LockInterrupted)
	if err != nil {
		return
	}
	a.wg.Go(func() {
		defer unlock()
		for ctx.Err() == nil {
			if a.Processes.Unknown(id) != nil && !a.Processes.Adopt(ctx, id) {
				wait.Sleep(ctx, recoverInterval)
				continue
			}
			v, err := a.live.Recover(ctx, id)
			if err == nil || errors.Is(err, model.ErrNotFound) {
				if err == nil {
					a.Log.Info("interrupted migration resolved", "vmid", id, "verdict", v)
				}
				if p := qemuvm.Of(a.Processes.Get(id)); p != nil {
					p.Entry.Incoming.Store(a.Runtime.NeverRan(ctx, id, p.Process))
				}
				return
			}
			a.Log.Warn("cannot resolve interrupted migration yet", "vmid", id, "err", err)
			wait.Sleep(ctx, recoverInterval)
		}
	})
}

// intents returns the migration records (model.Intent). It omits unreadable ones, which no node can resolve.
func (a *Target) intents() map[model.VMID]ha.Intent {
	all, _ := state.IntentsIn(a.Cache.Snapshot())
	return all
}

// Register serves the requests of migration sources.
func (a *Target) Register(p *peer.Client) {
	p.Handle("peer/migrate/check", a.check)
	p.Handle("peer/"+adoptPath, a.adopt)
	p.Handle("peer/migrate/prepare", a.Prepare)
	p.HandleStream(volumePath, a.streamHandler(a.receive))
	p.HandleStream(changesPath, a.streamHandler(a.receiveChanges))
	p.Handle("peer/"+checkContainerPath, a.check)
	p.Handle("peer/"+rawSnapshotsPath, a.checkRawSnapshots)
	p.Handle("peer/"+startPath, a.start)
	p.Handle("peer/"+clearPath, a.clear)
	p.Handle("peer/migrate/abort", a.abort)
	p.Handle("peer/migrate/busy", a.busy)
	p.Handle("peer/migrate/confirm", a.confirm)
	p.Handle("peer/migrate/panicked", a.panicked)
}
