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
	"sauh.dev/sauh/internal/vm/qemu"
)

// recoverAgain is how long an interrupted migration that could not be settled rests before the next try.
const recoverAgain = 2 * time.Second

// TargetDeps are the dependencies of [Target].
type TargetDeps struct {
	*Shared
	Keeper    snapsync.Keeper
	Log       *slog.Logger
	Addresses []netip.Addr // this node's addresses, that in the cluster network first
	Peers     *peer.Client
	Files     state.Guests
	Mirror    *storecache.Mirror
	Quorate   func() bool
	Locks     *guest.Locks
	Paths     nodeconfig.Paths
	Lease     guest.Lease
	Protector *guest.Protector
	Memory    *guest.Memory
	// Replicas are the copies of other nodes' disks here.
	Replicas *replication.Replicas
	Leaving  *atomic.Bool    // nothing may come here any more
	Ctx      context.Context //nolint:containedctx // the life of the membership
}

// Target are the migrations of guests to this node, and what became of those that an earlier agent left.
type Target struct {
	TargetDeps

	moves *qemumigrate.Target
	wg    sync.WaitGroup

	mu       sync.Mutex
	arriving map[model.VMID]func() // unlocks guests that are being received; guarded by mu
}

// NewTarget returns a new [Target]. It starts nothing.
func NewTarget(d TargetDeps) *Target {
	a := &Target{TargetDeps: d, arriving: map[model.VMID]func(){}}
	a.moves = qemumigrate.NewTarget(a.targetDeps())
	return a
}

// Wait returns when nothing of it runs any more; those that settle end with their context.
func (a *Target) Wait() {
	a.moves.Close()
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
		Peer:    func(node string) qemumigrate.Peer { return movePeer{a.Peers, node} },
		BreakConnections: func(id model.VMID, peers []netip.AddrPort) error {
			if p := qemuvm.Of(a.Processes.Get(id)); p != nil {
				return p.Process.BreakConnections(peers)
			}
			return nil
		},
		Allocate:  a.allocate,
		Start:     a.startIncoming,
		Protect:   a.protectIncoming,
		Ready:     a.readyFor,
		Commit:    a.Synchronous.CommitLive,
		Continued: a.continued,
		Finished:  a.ended,
	}
}

// startIncoming starts the QEMU that waits for a guest's memory.
func (a *Target) startIncoming(ctx context.Context, r qemumigrate.StartRequest) (qemumigrate.QEMU, error) {
	conf, err := pveconf.ParseGuest(r.Config)
	if err != nil {
		return nil, fmt.Errorf("configuration of guest %s: %w", r.VMID, err)
	}
	at := a.Protector.Term()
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
	if err := asLong(ctx, spec, r, set); err != nil {
		return nil, err
	}
	admitted, err := a.Memory.Admit(r.VMID, spec.MemoryMiB)
	if err != nil {
		return nil, err
	}
	defer admitted()
	disks := append(conf.Disks(), qemuvm.DisksOf(spec)...)
	if err := a.Protector.CreateCgroup(ctx, r.VMID, disks, set, r.Protected, at); err != nil {
		return nil, err
	}
	p, err := a.Runtime.StartSpec(ctx, spec, sys.Cgroup(a.Paths.CgroupOf(r.VMID.String())), func(format string, args ...any) {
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
		return nil, errors.Join(err, moveQEMU{VM: qemuvm.Of(p)}.Destroy(context.WithoutCancel(ctx)))
	}
	return q, nil
}

// protectIncoming puts a guest under the guard that became an HA resource while it moved.
func (a *Target) protectIncoming(ctx context.Context, id model.VMID) error {
	f, err := a.Files.Owner(id)
	if err != nil {
		return err
	}
	if f.Err != nil {
		return f.Err
	}
	at := a.Protector.Term()
	set, err := a.Storages.Read(ctx)
	if err != nil {
		return err
	}
	return a.Protector.Protect(ctx, id, f.Config, set, at)
}

// readyFor says why a guest must not go on here now. From here on it stands still, so it goes before others; not earlier, since its
// process would take the processors from guests that run, itself at the source among them.
func (a *Target) readyFor(_ context.Context, id model.VMID) error {
	if _, ok := a.Lease.Valid(); !ok {
		return model.Errorf(model.ErrUnavailable, "node %s has no valid lease, so guest %s cannot run there", a.Node, id)
	}
	if p := qemuvm.Of(a.Processes.Get(id)); p != nil {
		a.prefer(p.Process, qemu.First)
	}
	return nil
}

// continued: from now on the process is like any other, although some of its memory may still be elsewhere.
func (a *Target) continued(id model.VMID) {
	if p := qemuvm.Of(a.Processes.Get(id)); p != nil && p.Entry.Incoming.Swap(false) { // also if its user had paused it before
		a.wg.Go(func() { a.catchUp(p) })
	}
}

// ended undoes what prepare has begun.
func (a *Target) ended(id model.VMID, owner bool, _ string) {
	if owner {
		a.continued(id)
	}
	a.mu.Lock()
	unlock := a.arriving[id]
	delete(a.arriving, id)
	a.mu.Unlock()
	if unlock != nil {
		err := a.Leftovers.clear(context.Background(), id, func(format string, args ...any) { a.Log.Info(fmt.Sprintf(format, args...), "vmid", id) })
		if err != nil {
			a.Log.Warn("cannot delete the volumes of a failed incoming migration", "vmid", id, "err", err)
		}
		unlock()
	}
}

// CatchUp is how long a guest that has arrived goes before others: what it was asked meanwhile waits, and its code is translated, or its memory
// mapped, anew.
const CatchUp = time.Second

func (a *Target) catchUp(p *qemuvm.VM) {
	select {
	case <-time.After(CatchUp):
	case <-p.Done():
	case <-a.Ctx.Done(): // the agent ends: it does not last longer because of this
	}
	a.prefer(p.Process, qemu.Usual)
}

// prefer is a help and no more: a guest that arrives without it is late by what the others take.
func (a *Target) prefer(p *qemu.Process, to qemu.Precedence) {
	if err := p.SetPrecedence(to); err != nil {
		a.Log.Warn("cannot raise the scheduling priority of an incoming guest", "err", err)
	}
}

// Prepare is the target's answer to a source; the guest's lock is held until the migration ended here.
func (a *Target) Prepare(ctx context.Context, peer string, r qemumigrate.PrepareRequest) (qemumigrate.PrepareAnswer, error) {
	if a.Leaving.Load() {
		return qemumigrate.PrepareAnswer{}, model.Errorf(model.ErrUnavailable, "node %s is leaving the cluster", a.Node)
	}
	unlock, err := a.Locks.TryLock(r.VMID, "incoming migration from "+peer)
	if err != nil {
		return qemumigrate.PrepareAnswer{}, err
	}
	a.mu.Lock()
	a.arriving[r.VMID] = unlock
	a.mu.Unlock()
	answer, err := a.moves.Prepare(ctx, r)
	if err != nil && !a.Claims.Busy(r.VMID) {
		a.ended(r.VMID, false, "")
	}
	return answer, err
}

func (a *Target) abort(ctx context.Context, _ string, r qemumigrate.AbortRequest) (struct{}, error) {
	return struct{}{}, a.moves.Abort(ctx, r)
}

func (a *Target) busy(ctx context.Context, _ string, r qemumigrate.BusyRequest) (bool, error) {
	return a.moves.Busy(ctx, r)
}

func (a *Target) confirm(ctx context.Context, _ string, r qemumigrate.ConfirmRequest) (struct{}, error) {
	return struct{}{}, a.moves.Confirm(ctx, r)
}

// readyPatience is given to a node that has just come back: guests return to it as soon as its record is written, which is
// before it knows itself.
const readyPatience = 5 * time.Second

// awaitReady says why no guest can run here, once that has been so for a while.
func (a *Target) awaitReady(ctx context.Context) string {
	if a.Host.AwaitAccel(ctx) != nil {
		return "accelerator detection is still in progress"
	}
	for end := time.Now().Add(readyPatience); ; state.Sleep(ctx, readyPatience/100) {
		_, leased := a.Lease.Valid()
		quorate := a.Quorate()
		over := ctx.Err() != nil || time.Now().After(end)
		switch {
		case quorate && leased:
			return ""
		case over && !quorate:
			return "it has no quorum"
		case over:
			return "it has no valid lease"
		}
	}
}

// hasLeft waits for the end of a guest's process. The guest may come back as soon as it runs elsewhere, which is before its old process has ended.
func (a *Target) hasLeft(ctx context.Context, id model.VMID) bool {
	for end := time.Now().Add(readyPatience); a.Processes.Get(id) != nil; state.Sleep(ctx, readyPatience/100) {
		if ctx.Err() != nil || time.Now().After(end) {
			return false
		}
	}
	return true
}

// check says why this node cannot take a guest.
func (a *Target) check(ctx context.Context, peer string, r CheckRequest) (none struct{}, err error) {
	if _, err = a.checkArrival(ctx, peer, r); err == nil && r.Start {
		err = a.checkStart(ctx, r)
	}
	return none, err
}

func (a *Target) checkArrival(ctx context.Context, peer string, r CheckRequest) (struct{}, error) {
	var none struct{}
	refuse := func(format string, args ...any) (struct{}, error) {
		return none, model.Errorf(model.ErrUnavailable, "%s%s", refusalPrefix(a.Node, r.VMID), fmt.Sprintf(format, args...))
	}
	if why := a.awaitReady(ctx); why != "" {
		return refuse("%s", why)
	}
	if !a.hasLeft(ctx, r.VMID) {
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
		asleep := conf.Suspended()
		if asleep == nil { // what waits is not in the machine that a memory fits
			if conf, err = pending.Merged(conf); err != nil {
				return none, err
			}
		}
		if err := a.checkDisks(r.Disks, set); err != nil {
			return refuse("%v", err)
		}
		spec, err := a.Runtime.Spec(ctx, r.VMID, qemuvm.Startable(confWithout(conf, r.Disks)), set)
		if err == nil && asleep != nil {
			err = a.wakes(ctx, peer, *asleep, spec, set)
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
	if err := a.carries(r); err != nil {
		return refuse("%v", err)
	}
	if offers := a.Host.CPUFeatures(spec.Accel); offers != nil {
		if lacks := cpu.Lacking(r.CPU, offers); len(lacks) > 0 {
			return refuse("its CPUs lack %s, which the guest uses; stop and start the guest with cpu: sauh, which every node "+
				"supports, or migrate it offline", strings.Join(lacks, ", "))
		}
	}
	admitted, err := a.Memory.Admit(r.VMID, spec.MemoryMiB)
	if err != nil {
		return refuse("%v", err)
	}
	admitted() // the guest comes with the next question
	if err := a.Memory.CheckFree(spec.MemoryMiB, spec.HugePagesMiB, r.InUse); err != nil {
		return refuse("%v", err)
	}
	return none, nil
}

// wakes says why a guest that sleeps at peer could not go on here from its memory.
func (a *Target) wakes(ctx context.Context, peer string, m pveconf.SavedMemory, spec qemu.Spec, set storages.Set) error {
	there := state.Roster{Mirror: a.Mirror}
	if _, err := spec.ForMemory(ctx, m.Machine, m.CPU, qemuvm.Resolver{Set: set, Info: a.Host, Roster: there}); err != nil {
		return err
	}
	if typ, _, _ := strings.Cut(m.CPU, ","); typ != "host" { // which needs KVM, and is whatever the node has
		return nil
	}
	if spec.Accel != qemu.KVM {
		return errors.New("the guest is hibernated with cpu: host, which requires KVM; resume it on its current node and shut it down before migrating")
	}
	from, err := there.Node(peer)
	offers := a.Host.CPUFeatures(spec.Accel)
	if err != nil || offers == nil {
		return err
	}
	if lacks := cpu.Lacking(strings.Fields(from.CPUFeatures), offers); len(lacks) > 0 {
		return fmt.Errorf("the guest is hibernated with cpu: host, and the target's CPUs lack %s; resume it on its current "+
			"node and shut it down before migrating", strings.Join(lacks, ", "))
	}
	return nil
}

// carries says why the memory cannot come the way that the source wants.
func (a *Target) carries(r CheckRequest) (err error) {
	if r.Stream.Network != "" {
		_, err = addressIn(a.Node, r.Stream.Network)
	}
	return err
}

// ResolveInterrupted settles migrations that an earlier agent of this node left.
// It takes the locks of all that are known at the start before it returns,
// so that nothing else touches those guests first, and looks for others as long as ctx lasts:
// an intent of this node as the source whose guest nobody holds was left by somebody dead. A guest whose process could not be adopted is
// held the same way until it is.
func (a *Target) ResolveInterrupted(ctx context.Context) {
	notes := qemumigrate.DirNotes{Dir: a.Dir}
	for id := range a.Processes.List() {
		if _, err := notes.Load(id); err == nil {
			a.settle(ctx, id)
		}
	}
	for _, id := range a.Processes.UnknownIDs() {
		a.settle(ctx, id)
	}
	for id, in := range a.intents() {
		if in.Source == a.Node || in.Target == a.Node {
			a.settle(ctx, id)
		}
	}
	a.wg.Go(func() {
		for ctx.Err() == nil {
			state.Sleep(ctx, recoverAgain)
			for id, in := range a.intents() {
				if in.Source == a.Node {
					a.settle(ctx, id)
				}
			}
		}
	})
}

// settle adopts a guest's process if that is still to be done, and recovers its migration if there is one, in the
// background, unless something has the guest's lock.
func (a *Target) settle(ctx context.Context, id model.VMID) {
	unlock, err := a.Locks.TryLock(id, guest.LockInterrupted)
	if err != nil {
		return
	}
	a.wg.Go(func() {
		defer unlock()
		for ctx.Err() == nil {
			if a.Processes.Unknown(id) != nil && !a.Processes.Adopt(ctx, id) {
				state.Sleep(ctx, recoverAgain)
				continue
			}
			v, err := a.moves.Recover(ctx, id)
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
			state.Sleep(ctx, recoverAgain)
		}
	})
}

// intents are the migrations under way. One whose record cannot be read is nobody's to settle.
func (a *Target) intents() map[model.VMID]ha.Intent {
	all, _ := state.IntentsIn(a.Mirror.Snapshot())
	return all
}

// Register serves the requests of migration sources.
func (a *Target) Register(p *peer.Client) {
	peer.Handle(p, "peer/migrate/check", a.check)
	peer.Handle(p, "peer/"+adoptPath, a.adopt)
	peer.Handle(p, "peer/migrate/prepare", a.Prepare)
	p.HandleStream(volumePath, a.take(a.receive))
	p.HandleStream(changesPath, a.take(a.receiveChanges))
	peer.Handle(p, "peer/"+checkContainerPath, a.check)
	peer.Handle(p, "peer/"+startPath, a.start)
	peer.Handle(p, "peer/"+clearPath, a.clear)
	peer.Handle(p, "peer/migrate/abort", a.abort)
	peer.Handle(p, "peer/migrate/busy", a.busy)
	peer.Handle(p, "peer/migrate/confirm", a.confirm)
	peer.Handle(p, "peer/migrate/panicked", a.panicked)
}
