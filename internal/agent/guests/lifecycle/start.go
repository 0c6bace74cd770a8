package lifecycle

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// StarterDeps are the dependencies of [Starter].
type StarterDeps struct {
	Node      string
	Paths     nodeconfig.Paths
	Store     store.Store
	Storages  *storages.Service
	Runtimes  []guest.Runtime
	Protector *guest.Protector
	Processes *guest.Table
	Memory    *guest.Memory
	Volumes   *guest.Volumes
	Disks     diskRecovery
	Hooks     *guest.Hooks
	// Profile lengthens the time for a start on slow machines.
	Profile lease.Params
	// Admit returns when no other generation of the cluster can write to the guest's shared storages.
	Admit func(ctx context.Context, conf *pveconf.Guest, set storages.Set, fenced []ha.Pill, logf guest.Logf) error
	// Adopt turns the replicas of a guest that has failed over to this node into its disks.
	Adopt func(ctx context.Context, id model.VMID, logf func(string, ...any)) error
	// Synchronous is told of each start.
	Synchronous synchronous
}

// synchronous is what a start needs from synchronous replication; see syncrep.Service.
type synchronous interface {
	Replicates(id model.VMID) bool
	BeforeStart(
		ctx context.Context, id model.VMID, conf *pveconf.Guest, paused, resume bool,
	) (after func(started bool, logf guest.Logf) error, err error)
}

// Starter is the only path that leads to a running guest. It takes no guest lock: its callers hold it.
type Starter struct {
	StarterDeps

	closed atomic.Bool // the node ends in order and its guests are gone: none starts any more
	// launched has the IDs of the guests that this agent has started.
	launched sync.Map
}

// NewStarter returns a new [Starter]. It starts nothing.
func NewStarter(d StarterDeps) *Starter {
	return &Starter{StarterDeps: d}
}

// diskRecovery is what a start needs from the disk operations.
type diskRecovery interface {
	// Unsettled reports whether a configuration has something for Settle.
	Unsettled(id model.VMID, conf *pveconf.Guest, running bool) bool
	// Settle completes or undoes a disk operation that was interrupted.
	Settle(ctx context.Context, id model.VMID, logf func(string, ...any)) error
	// Restore loads saved memory into a guest that waits for it, and resumes the guest.
	Restore(ctx context.Context, id model.VMID, from pveconf.SavedMemory, hibernated bool, logf func(string, ...any)) error
}

// RefuseStarts makes all starts fail, or allows them again. A node refuses them while it shuts down.
func (s *Starter) RefuseStarts(refuse bool) { s.closed.Store(refuse) }

// lookUp finds the guest's configuration under this node's path, and with it the runtime of its kind.
func (s *Starter) lookUp(ctx context.Context, id model.VMID) (guest.Runtime, guest.Ownership, error) {
	o, err := guest.ReadOwnership(ctx, s.Store, s.Storages, id, s.Node)
	if err != nil {
		return nil, o, err
	}
	rt, err := s.runtime(o.Kind())
	return rt, o, err
}

func (s *Starter) runtime(kind model.GuestKind) (guest.Runtime, error) {
	for _, rt := range s.Runtimes {
		if rt.Kind() == kind {
			return rt, nil
		}
	}
	return nil, model.Errorf(model.ErrInvalid, "node %s cannot run guests of type %s", s.Node, kind.Type())
}

// CheckOpen says why no guest may start here any more.
func (s *Starter) CheckOpen() error {
	if s.closed.Load() {
		return &guest.NotReadyError{Err: model.Errorf(model.ErrUnavailable, "node %s is shutting down and cannot start guests", s.Node)}
	}
	return nil
}

// Request says which guest to start and in what way.
type Request struct {
	ID model.VMID
	// HAOnly: give up unless the requested state is still started.
	HAOnly bool
	// Recovered starts the guest without a CD or pending changes that would keep it down. HAOnly implies it.
	Recovered bool
	// Paused starts a guest without running it.
	Paused bool
	// Markers are written first: the guest was taken over from these nodes.
	Markers []ha.Pill
	// SkipLock goes past the lock in the guest's file.
	SkipLock bool
	// Debug copies LXC's whole log of a container's start to Log.
	Debug bool
	// admitted is shown the configuration of a guest against whose start nothing speaks; its error ends the start.
	admitted func(conf *pveconf.Guest) error
	// keepPending does not apply the pending changes. rehearsal means that the plan will not be started.
	keepPending, rehearsal bool
	// From is the memory that the guest goes on from; nil boots it, unless it is suspended.
	From *pveconf.SavedMemory
	Log  func(format string, args ...any)
}

// ErrNotWanted means that HA no longer requests the start.
var ErrNotWanted = model.Errorf(model.ErrConflict, "the guest is no longer requested to start on this node")

// errHook ends the first look at a guest that has a script to run before it starts.
var errHook = errors.New("the guest has a hookscript")

// Start is the one way to a running guest: the script that the guest names for it, if any, and startOnce. What speaks against the
// start is looked for before the script and again after it: it takes time, and may change something. The caller holds the guest's lock.
func (s *Starter) Start(ctx context.Context, r Request) error {
	var conf *pveconf.Guest
	first := r
	first.admitted = func(c *pveconf.Guest) error {
		if c.HookScript() == "" {
			return nil
		}
		conf = c.Clone()
		return errHook
	}
	err := s.startOnce(ctx, first)
	if !errors.Is(err, errHook) {
		return err
	}
	if err := s.Hooks.Run(ctx, r.ID, conf, guest.PreStart, r.Log); err != nil {
		return fmt.Errorf("the guest was not started: %w", err)
	}
	if err := s.startOnce(ctx, r); err != nil {
		return err
	}
	if err := s.Hooks.Run(ctx, r.ID, conf, guest.PostStart, r.Log); err != nil {
		r.Log("WARN: %v", err)
	}
	return nil
}

// startOnce is the last part of start, and nobody else calls it: the guest's file is under this node's
// path, no migration has it, and if it is protected the guard has it first, which takes a
// valid lease with the current epoch. The caller holds the guest's lock.
func (s *Starter) startOnce(whole context.Context, r Request) error {
	// Outside the deadline: the accelerator probe of a node that has just booted can take longer.
	for _, rt := range s.Runtimes {
		if err := rt.Ready(whole); err != nil {
			return err
		}
	}
	rt, o, at, err := s.prepare(whole, r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(whole, s.Profile.Stretch(startDeadline))
	defer cancel()
	asked := r.Paused
	r.Paused = asked || s.Synchronous.Replicates(r.ID) // so that its first write is tracked
	p, err := s.planStart(ctx, rt, r, o)
	if err != nil {
		return err
	}
	admitted, err := s.Memory.Admit(r.ID, p.Plan.MemoryMiB())
	if err != nil {
		return err
	}
	defer admitted()
	if err := s.commit(ctx, r.ID, p, &o.Config); err != nil {
		return err
	}
	for _, what := range p.without {
		r.Log("WARN: the guest starts without %s", what)
	}
	defer func() {
		if err := s.Volumes.Free(whole, r.ID, p.free, r.Log); err != nil {
			r.Log("WARN: %v", err)
		}
	}()
	for _, key := range pveconf.Unsupported(p.Config) {
		r.Log("NOTE: %s is stored but has no effect in this version", key)
	}
	for _, unmet := range pveconf.Unmet(p.Config) {
		r.Log("NOTE: %s", unmet.Warning())
	}
	for _, note := range p.Plan.Notes() {
		r.Log("NOTE: %s", note)
	}
	if err := s.claimStorages(ctx, r, p.Config, o.Storages); err != nil {
		return err
	}
	if p.Config.HugePages() != "" { // QEMU clears them first, in up to a second per GiB
		ctx, cancel = context.WithTimeout(whole, s.Profile.Stretch(startDeadline)+time.Duration(p.Plan.MemoryMiB()>>10)*time.Second)
		defer cancel()
	}
	resume := r.Paused && !asked && p.from == nil && !p.Config.Freeze()
	after, err := s.Synchronous.BeforeStart(ctx, r.ID, p.Config, r.Paused, resume)
	if err != nil {
		return err
	}
	err = s.launch(ctx, r, p, o, at)
	if late := after(err == nil, r.Log); errors.Is(late, guest.ErrStoppedAtStart) {
		return late
	} else if late != nil {
		r.Log("WARN: %v", late)
	}
	if err != nil || p.from == nil {
		return err
	}
	return s.Disks.Restore(whole, r.ID, *p.from, p.asleep, r.Log)
}

// prepare does the part of a start that takes longer for larger disks, outside the start's time limit.
func (s *Starter) prepare(ctx context.Context, r Request) (guest.Runtime, guest.Ownership, guest.Term, error) {
	rt, o, at, err := s.mayStart(ctx, r)
	began := time.Now()
	if err == nil {
		err = s.Adopt(ctx, r.ID, r.Log)
	}
	if err == nil {
		o, err = s.settleDisks(ctx, r, o)
	}
	if err == nil && time.Since(began) > recheckAfter {
		return s.mayStart(ctx, r)
	}
	return rt, o, at, err
}

// mayStart reads the guest's records, and refuses a start that they or the state of the node rule out.
func (s *Starter) mayStart(
	ctx context.Context, r Request,
) (rt guest.Runtime, o guest.Ownership, at guest.Term, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Profile.Stretch(startDeadline))
	defer cancel()
	if err := s.CheckOpen(); err != nil {
		return rt, o, at, err
	}
	if p := s.Processes.Get(r.ID); p != nil {
		return rt, o, at, model.Errorf(model.ErrBusy, "guest %s is already running (pid %d)", r.ID, p.Info().PID)
	}
	if err := s.Processes.Unknown(r.ID); err != nil {
		return rt, o, at, guest.NotReady(err)
	}
	// The epoch first: if the node is fenced after this, the guard refuses it, so what is read below still holds
	// when the guard has taken the guest.
	at = s.Protector.Term()
	rt, o, err = s.lookUp(ctx, r.ID)
	switch in := o.Intent.Value; {
	case err != nil:
	case o.Intent.Revision != 0:
		err = model.Errorf(model.ErrBusy, "guest %s is being migrated from %s to %s", r.ID, in.Source, in.Target)
	case r.HAOnly && o.State != pveconf.HAStarted:
		err = ErrNotWanted
	}
	return rt, o, at, err
}

// claimStorages comes before the first write to a guest's disks. A recovery relies on the order of its two steps.
func (s *Starter) claimStorages(ctx context.Context, r Request, conf *pveconf.Guest, set storages.Set) error {
	s.Protector.WriteMarkers(ctx, conf, set, r.Markers)
	return s.Admit(ctx, conf, set, r.Markers, r.Log)
}

// planned is what a guest starts as, with all that waited for it applied.
type planned struct {
	Config *pveconf.Guest
	Plan   guest.Plan
	free   []string // volumes that are to be deleted
	// from is the memory that it goes on from, nil if it boots; asleep if it was suspended with it.
	from   *pveconf.SavedMemory
	asleep bool
	// unchanged is the configuration before its pending changes were applied, or nil if there were none.
	unchanged *pveconf.Guest
	// without describes what an unattended start does without. ejected has the lines of the CD drives among that.
	without []string
	ejected map[string]string
}

// plan finds that out, and refuses what speaks against it.
func (s *Starter) plan(ctx context.Context, rt guest.Runtime, r Request, o guest.Ownership) (p planned, err error) {
	if p.Config, err = pveconf.ParseKind(rt.Kind(), o.Config.Value); err != nil {
		return p, fmt.Errorf("%s: %w", rt.Kind().ConfigPath(s.Node, r.ID), err)
	}
	if err := p.Config.CheckNotDestroyed(); err != nil { // even with SkipLock: what it wrote would be deleted
		return p, &guest.ConfigLockedError{Err: err}
	}
	asleep := p.Config.Suspended()
	if lock := p.Config.Lock(); lock != "" && asleep == nil && !r.SkipLock {
		return p, &guest.ConfigLockedError{Err: model.Errorf(model.ErrBusy, "%s is locked (%s)", rt.Kind().Noun(), lock)}
	}
	p.from, p.asleep = cmp.Or(r.From, asleep), asleep != nil
	if p.from == nil && !r.keepPending { // saved memory does not fit a changed machine
		if changes, err := p.Config.Pending(); err != nil || !changes.IsEmpty() {
			p.unchanged = p.Config.Clone()
		}
		if p.free, err = state.ApplyPending(r.ID, p.Config); err != nil {
			return p, err
		}
	}
	if r.admitted != nil {
		if err := r.admitted(p.Config); err != nil {
			return p, err
		}
	}
	if r.unattended() {
		if err := p.ejectMissing(ctx, o.Storages); err != nil {
			return p, err
		}
	}
	launched := p.Config
	if r.Paused && launched.Kind() == model.VM {
		launched = launched.Clone()
		if err := launched.Set("freeze", "1"); err != nil {
			return p, err
		}
	}
	if r.Debug {
		launched = launched.Clone()
		if err := launched.Set("debug", "1"); err != nil {
			return p, err
		}
	}
	p.Plan, err = rt.Plan(ctx, r.ID, launched, o.Storages, p.from)
	if pausable, ok := p.Plan.(guest.Pausable); ok && r.Paused {
		p.Plan = pausable.Paused()
	}
	return p, err
}

// Startable says why a guest that runs could not start again as it is configured now, as far as that can be known.
func (s *Starter) Startable(ctx context.Context, id model.VMID) error {
	if err := s.CheckOpen(); err != nil {
		return err
	}
	rt, o, err := s.lookUp(ctx, id)
	if err != nil {
		return err
	}
	return s.check(ctx, rt, id, o)
}

// Check says why a guest that does not exist yet could not start on this node with conf. Like a start, it creates a
// missing cloud-init volume.
func (s *Starter) Check(ctx context.Context, rt guest.Runtime, id model.VMID, conf *pveconf.Guest, set storages.Set) error {
	if err := rt.Ready(ctx); err != nil {
		return err
	}
	return s.check(ctx, rt, id, guest.Ownership{Config: store.KV{Value: conf.Bytes()}, Storages: set})
}

// check runs the checks of a start that depend on the configuration.
func (s *Starter) check(ctx context.Context, rt guest.Runtime, id model.VMID, o guest.Ownership) error {
	p, err := s.plan(ctx, rt, Request{ID: id}, o)
	if err != nil {
		return err
	}
	admitted, err := s.Memory.Admit(id, p.Plan.MemoryMiB())
	if err != nil {
		return err
	}
	admitted() // its start asks again
	return p.Plan.Check()
}

// commit writes the file with what waited for this start, if anything did: from now on it says what the machine has. A configuration
// with which the guest cannot start never gets here, so that the change can still be reverted.
func (s *Starter) commit(ctx context.Context, id model.VMID, p planned, file *store.KV) error {
	next := p.Config.Bytes()
	if bytes.Equal(next, file.Value) {
		return nil
	}
	txn := store.Txn{If: []store.Cond{{Key: file.Key, Revision: file.ModRevision}}, Then: []store.Op{store.Put(file.Key, next)}}
	if err := state.RecordLeft(ctx, s.Store, &txn, id, s.Node, p.ejected); err != nil {
		return state.WriteError("record the ejected CD of guest "+id.String(), err)
	}
	rev, err := s.Store.Txn(ctx, txn)
	if err != nil {
		return state.WriteError("apply pending changes of guest "+id.String(), err)
	}
	file.Value, file.ModRevision = next, rev
	return nil
}

// createCgroup creates the guest's cgroup, under the guard if it must be. at is the lease from before o was read.
func (s *Starter) createCgroup(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, o guest.Ownership, at guest.Term,
) (protect bool, err error) {
	mine := o.Protected.Revision != 0 && o.Protected.Value.Node == s.Node
	tied := conf.HostAccess() != "" || o.Storages.LocalReason(state.EssentialDisks(conf.Disks(), o.Storages.All)) != ""
	protect = mine || o.State != "" && !tied
	if err := s.Protector.CreateCgroup(ctx, id, conf.Disks(), o.Storages, protect, at); err != nil {
		return false, err
	}
	if protect && !mine {
		if _, err := s.Protector.Acknowledge(ctx, id, o.Protected.Revision, o.Config); err != nil {
			s.Protector.RemoveCgroup(ctx, id, protect)
			return false, err
		}
	}
	return protect, nil
}

// launch has the runtime start the guest in its cgroup.
func (s *Starter) launch(ctx context.Context, r Request, p planned, o guest.Ownership, at guest.Term) error {
	id := r.ID
	protect, err := s.createCgroup(ctx, id, p.Config, o, at)
	if err != nil {
		return err
	}
	locksBroken := s.breakStaleLocks(ctx, r.Markers, p.Config, o.Storages)
	defer func() {
		if err := locksBroken(); err != nil {
			r.Log("NOTE: the guest's first write may be delayed: cannot break the lock of a fenced node: %v", err)
		}
	}()
	started, err := p.Plan.Start(ctx, sys.Cgroup(s.Paths.CgroupOf(id.String())), r.Log)
	if err != nil {
		s.Protector.RemoveCgroup(context.WithoutCancel(ctx), id, protect)
		if errors.Is(err, storage.ErrInUse) {
			return &guest.LockedError{Err: err}
		}
		return err
	}
	s.Processes.Add(id, started)
	s.launched.Store(id, true)
	return nil
}

// settleDisks ends what an operation on the guest's disks has left that broke off, and returns what the store says then. The caller of the
// start holds the guest's lock, so nobody works on it; a QEMU that a fenced node has frozen may still hold an image.
func (s *Starter) settleDisks(ctx context.Context, r Request, o guest.Ownership) (guest.Ownership, error) {
	conf, err := o.Parse()
	if err != nil || !s.Disks.Unsettled(r.ID, conf, false) {
		return o, nil //nolint:nilerr // the start says it better
	}
	if err := s.claimStorages(ctx, r, conf, o.Storages); err != nil {
		return o, err
	}
	if err := s.Disks.Settle(ctx, r.ID, r.Log); err != nil {
		if errors.Is(err, storage.ErrInUse) {
			return o, &guest.LockedError{Err: err}
		}
		return o, err
	}
	_, o, err = s.lookUp(ctx, r.ID)
	return o, err
}

const (
	// startDeadline bounds the checks of a start, and again the rest of it from the prepared disks to QEMU's answer.
	startDeadline = 40 * time.Second
	// recheckAfter is how long the preparation of the disks may take before the checks are repeated.
	recheckAfter = 500 * time.Millisecond
)
