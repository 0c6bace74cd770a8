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
	// Profile holds the timing parameters, which lengthen the start timeout on slow machines.
	Profile lease.Params
	// Admit returns when no other generation of the cluster can write to the guest's shared storages. A new generation
	// begins when the cluster is recovered after the loss of its majority.
	Admit func(
		ctx context.Context, conf *pveconf.Guest, set storages.Set, fenced []ha.FenceMarker, logf guest.Logf,
	) error
	// Adopt turns the replicas of a guest that has failed over to this node into its disks.
	Adopt func(ctx context.Context, id model.VMID, logf func(string, ...any)) error
	// Synchronous is notified of each start.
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

	shuttingDown atomic.Bool // set once the node is shutting down and has stopped its guests
	// launched has the IDs of the guests that this run of the agent (the per-node daemon) has started.
	launched sync.Map
}

// NewStarter returns a new [Starter].
func NewStarter(d StarterDeps) *Starter {
	return &Starter{StarterDeps: d}
}

// diskRecovery is what a start needs from the disk operations.
type diskRecovery interface {
	// NeedsReconcile reports whether a configuration shows an interrupted disk operation.
	NeedsReconcile(id model.VMID, conf *pveconf.Guest, running bool) bool
	// Reconcile completes or undoes a disk operation that was interrupted.
	Reconcile(ctx context.Context, id model.VMID, logf func(string, ...any)) error
	// Restore loads saved memory into a guest that waits for it, and resumes the guest.
	Restore(
		ctx context.Context, id model.VMID, from pveconf.SavedMemory, hibernated bool, logf func(string, ...any),
	) error
}

// RefuseStarts makes all starts fail, or allows them again. A node refuses them while it shuts down.
func (s *Starter) RefuseStarts(refuse bool) { s.shuttingDown.Store(refuse) }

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

// CheckOpen returns an error if the node is shutting down and refuses starts.
func (s *Starter) CheckOpen() error {
	if s.shuttingDown.Load() {
		return &guest.NotReadyError{
			Err: model.Errorf(model.ErrUnavailable, "node %s is shutting down and cannot start guests", s.Node),
		}
	}
	return nil
}

// Request specifies a start.
type Request struct {
	ID model.VMID
	// HAOnly aborts the start unless the requested HA state is still started.
	HAOnly bool
	// Recovered omits a missing CD image or pending changes that would make the start fail. HAOnly implies it.
	Recovered bool
	// Paused starts the guest in the paused state.
	Paused bool
	// Markers are the fence markers for the nodes from which the guest was recovered: records on shared storage that
	// tell a node to fence itself, like SBD's poison pill. They are written before its disks are opened.
	Markers []ha.FenceMarker
	// SkipLock ignores the lock in the guest's configuration.
	SkipLock bool
	// Debug copies LXC's whole log of a container's start to Log.
	Debug bool
	// onAdmitted is called with the configuration once the checks of mayStart have passed. Its error aborts the start.
	onAdmitted func(conf *pveconf.Guest) error
	// keepPending leaves the pending changes unapplied. dryRun means that the plan will not be started.
	keepPending, dryRun bool
	// From is the saved memory from which the guest resumes. If it is nil, the guest boots, unless it is hibernated.
	From *pveconf.SavedMemory
	Log  func(format string, args ...any)
}

// ErrNotWanted means that HA no longer requests the start.
var ErrNotWanted = model.Errorf(model.ErrConflict, "the guest is no longer requested to start on this node")

// errHasHookScript aborts the first pass of Start for a guest with a hook script.
var errHasHookScript = errors.New("the guest has a hookscript")

// Start boots a guest; no other path does. If the guest has a hook script, the checks of startOnce run both before and
// after its pre-start phase, because the script takes time and may change the guest. The caller holds the guest's lock.
func (s *Starter) Start(ctx context.Context, r Request) error {
	var conf *pveconf.Guest
	first := r
	first.onAdmitted = func(c *pveconf.Guest) error {
		if c.HookScript() == "" {
			return nil
		}
		conf = c.Clone()
		return errHasHookScript
	}
	err := s.startOnce(ctx, first)
	if !errors.Is(err, errHasHookScript) {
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

// startOnce checks, plans and launches a guest. Only Start calls it, with the guest's lock held. It requires that the
// configuration is under this node's path and that no migration is in progress. An HA-managed guest is registered with
// the guard (the node's self-fencing daemon) before its process starts. That requires a valid lease whose epoch, a
// counter that rises each time the node is fenced, is still the one from before those checks.
func (s *Starter) startOnce(parent context.Context, r Request) error {
	// This is outside the start timeout, because probing for KVM can take longer on a node that has just booted.
	for _, rt := range s.Runtimes {
		if err := rt.Ready(parent); err != nil {
			return err
		}
	}
	rt, o, term, err := s.prepare(parent, r)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(parent, s.Profile.Stretch(startTimeout))
	defer cancel()
	wantPaused := r.Paused
	// so that replication can attach the disks before the first write
	r.Paused = wantPaused || s.Synchronous.Replicates(r.ID)
	p, err := s.planStart(ctx, rt, r, o)
	if err != nil {
		return err
	}
	release, err := s.Memory.Admit(r.ID, p.Plan.MemoryMiB())
	if err != nil {
		return err
	}
	defer release()
	if err := s.commit(ctx, r.ID, p, &o.Config); err != nil {
		return err
	}
	for _, what := range p.omitted {
		r.Log("WARN: the guest starts without %s", what)
	}
	defer func() {
		if err := s.Volumes.Free(parent, r.ID, p.volumesToFree, r.Log); err != nil {
			r.Log("WARN: %v", err)
		}
	}()
	for _, key := range pveconf.Unsupported(p.Config) {
		r.Log("NOTE: %s is stored but has no effect in this version", key)
	}
	// Unmet lists the settings that have no effect because one that they depend on is missing or conflicts.
	for _, unmet := range pveconf.Unmet(p.Config) {
		r.Log("NOTE: %s", unmet.Warning())
	}
	for _, note := range p.Plan.Notes() {
		r.Log("NOTE: %s", note)
	}
	if err := s.claimStorages(ctx, r, p.Config, o.Storages); err != nil {
		return err
	}
	if p.Config.HugePages() != "" { // QEMU zeroes the pages first, which takes up to a second per GiB
		ctx, cancel = context.WithTimeout(parent,
			s.Profile.Stretch(startTimeout)+time.Duration(p.Plan.MemoryMiB()>>10)*time.Second)
		defer cancel()
	}
	resume := r.Paused && !wantPaused && p.from == nil && !p.Config.Freeze()
	afterStart, err := s.Synchronous.BeforeStart(ctx, r.ID, p.Config, r.Paused, resume)
	if err != nil {
		return err
	}
	err = s.launch(ctx, r, p, o, term)
	if afterErr := afterStart(err == nil, r.Log); errors.Is(afterErr, guest.ErrStoppedAtStart) {
		return afterErr
	} else if afterErr != nil {
		r.Log("WARN: %v", afterErr)
	}
	if err != nil || p.from == nil {
		return err
	}
	return s.Disks.Restore(parent, r.ID, *p.from, p.hibernated, r.Log)
}

// prepare does the part of a start that takes longer for larger disks, outside the start's time limit.
func (s *Starter) prepare(ctx context.Context, r Request) (guest.Runtime, guest.Ownership, guest.Term, error) {
	rt, o, term, err := s.mayStart(ctx, r)
	began := time.Now()
	if err == nil {
		err = s.Adopt(ctx, r.ID, r.Log)
	}
	if err == nil {
		o, err = s.reconcileDisks(ctx, r, o)
	}
	if err == nil && time.Since(began) > recheckAfter {
		return s.mayStart(ctx, r)
	}
	return rt, o, term, err
}

// mayStart reads the guest's records, and refuses a start that they or the state of the node rule out, such as a
// migration record (Intent). It also returns the lease's state (the term) from before those reads.
func (s *Starter) mayStart(
	ctx context.Context, r Request,
) (rt guest.Runtime, o guest.Ownership, term guest.Term, err error) {
	ctx, cancel := context.WithTimeout(ctx, s.Profile.Stretch(startTimeout))
	defer cancel()
	if err := s.CheckOpen(); err != nil {
		return rt, o, term, err
	}
	if p := s.Processes.Get(r.ID); p != nil {
		return rt, o, term, model.Errorf(model.ErrBusy, "guest %s is already running (pid %d)", r.ID, p.Info().PID)
	}
	if err := s.Processes.Unknown(r.ID); err != nil {
		return rt, o, term, guest.NotReady(err)
	}
	// Read the epoch before the records. If the node is fenced after this point, the guard rejects that epoch. So if
	// the guard accepts the guest, no other node has recovered it since the reads below.
	term = s.Protector.Term()
	rt, o, err = s.lookUp(ctx, r.ID)
	switch in := o.Intent.Value; {
	case err != nil:
	case o.Intent.Revision != 0:
		err = model.Errorf(model.ErrBusy, "guest %s is being migrated from %s to %s", r.ID, in.Source, in.Target)
	case r.HAOnly && o.State != pveconf.HAStarted:
		err = ErrNotWanted
	}
	return rt, o, term, err
}

// claimStorages writes the fence markers, and then calls [StarterDeps.Admit]. It must precede the first write to the
// guest's disks. A recovery relies on the order of the two steps.
func (s *Starter) claimStorages(ctx context.Context, r Request, conf *pveconf.Guest, set storages.Set) error {
	s.Protector.WriteMarkers(ctx, conf, set, r.Markers)
	return s.Admit(ctx, conf, set, r.Markers, r.Log)
}

// startPlan is a guest's configuration, with its pending changes applied, and its plan.
type startPlan struct {
	Config        *pveconf.Guest
	Plan          guest.Plan
	volumesToFree []string // volumes to delete
	// from is the saved memory to resume from, or nil to boot. hibernated is set if the configuration has memory saved
	// by hibernation.
	from       *pveconf.SavedMemory
	hibernated bool
	// beforePending is the configuration before its pending changes were applied, or nil if there were none.
	beforePending *pveconf.Guest
	// omitted describes what an unattended start leaves out. ejected has the configuration lines of the ejected CD
	// drives.
	omitted []string
	ejected map[string]string
}

// plan applies the pending changes in memory and has the runtime plan the start. It refuses a locked guest.
func (s *Starter) plan(ctx context.Context, rt guest.Runtime, r Request, o guest.Ownership) (p startPlan, err error) {
	if p.Config, err = pveconf.ParseKind(rt.Kind(), o.Config.Value); err != nil {
		return p, fmt.Errorf("%s: %w", rt.Kind().ConfigPath(s.Node, r.ID), err)
	}
	// even with SkipLock, because the guest's disks are being deleted
	if err := p.Config.CheckNotDestroyed(); err != nil {
		return p, &guest.ConfigLockedError{Err: err}
	}
	hibernated := p.Config.Suspended()
	if lock := p.Config.Lock(); lock != "" && hibernated == nil && !r.SkipLock {
		return p, &guest.ConfigLockedError{
			Err: model.Errorf(model.ErrBusy, "%s is locked (%s)", rt.Kind().Noun(), lock),
		}
	}
	p.from, p.hibernated = cmp.Or(r.From, hibernated), hibernated != nil
	if p.from == nil && !r.keepPending { // saved memory can be loaded only into unchanged hardware
		if changes, err := p.Config.Pending(); err != nil || !changes.IsEmpty() {
			p.beforePending = p.Config.Clone()
		}
		if p.volumesToFree, err = state.ApplyPending(r.ID, p.Config); err != nil {
			return p, err
		}
	}
	if r.onAdmitted != nil {
		if err := r.onAdmitted(p.Config); err != nil {
			return p, err
		}
	}
	if r.isUnattended() {
		if err := p.ejectMissingCDs(ctx, o.Storages); err != nil {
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

// Startable returns an error if a running guest is known to be unable to start again with its current configuration.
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

// Check returns an error if a guest that does not exist yet could not start on this node with conf. Like a start, it
// creates a missing cloud-init volume.
func (s *Starter) Check(
	ctx context.Context, rt guest.Runtime, id model.VMID, conf *pveconf.Guest, set storages.Set,
) error {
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
	release, err := s.Memory.Admit(id, p.Plan.MemoryMiB())
	if err != nil {
		return err
	}
	release() // the start reserves it again
	return p.Plan.Check()
}

// commit stores the configuration with its pending changes applied, if it differs, so that it describes the machine
// that is about to run. It also records the ejected CDs, so that the user can find them again. A configuration that
// fails planning never gets here, so its changes can still be reverted.
func (s *Starter) commit(ctx context.Context, id model.VMID, p startPlan, file *store.KV) error {
	next := p.Config.Bytes()
	if bytes.Equal(next, file.Value) {
		return nil
	}
	txn := store.Txn{
		If: []store.Cond{{Key: file.Key, Revision: file.ModRevision}}, Then: []store.Op{store.Put(file.Key, next)},
	}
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

// createCgroup creates the guest's cgroup. It has the guard do that if the protection record (the store's record of
// which node may run an HA-managed guest) names this node, or if the guest is HA-managed and not tied to this node; in
// the latter case, it then writes that record. term is the lease's state from before o was read.
func (s *Starter) createCgroup(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, o guest.Ownership, term guest.Term,
) (protect bool, err error) {
	registeredHere := o.Protected.Revision != 0 && o.Protected.Value.Node == s.Node
	tiedToNode := conf.HostAccess() != "" ||
		o.Storages.LocalReason(state.EssentialDisks(conf.Disks(), o.Storages.All)) != ""
	protect = registeredHere || o.State != "" && !tiedToNode
	if err := s.Protector.CreateCgroup(ctx, id, conf.Disks(), o.Storages, protect, term); err != nil {
		return false, err
	}
	if protect && !registeredHere {
		if _, err := s.Protector.Acknowledge(ctx, id, o.Protected.Revision, o.Config); err != nil {
			s.Protector.RemoveCgroup(ctx, id, protect)
			return false, err
		}
	}
	return protect, nil
}

// launch has the runtime start the guest in its cgroup.
func (s *Starter) launch(ctx context.Context, r Request, p startPlan, o guest.Ownership, term guest.Term) error {
	id := r.ID
	protect, err := s.createCgroup(ctx, id, p.Config, o, term)
	if err != nil {
		return err
	}
	awaitLockBreaking := s.breakStaleLocks(ctx, r.Markers, p.Config, o.Storages)
	defer func() {
		if err := awaitLockBreaking(); err != nil {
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

// reconcileDisks completes or undoes an interrupted disk operation, and returns the records as they are afterwards. The
// caller holds the guest's lock, so no such operation is running. A frozen QEMU on a fenced node may still hold an
// image.
func (s *Starter) reconcileDisks(ctx context.Context, r Request, o guest.Ownership) (guest.Ownership, error) {
	conf, err := o.Parse()
	if err != nil || !s.Disks.NeedsReconcile(r.ID, conf, false) {
		return o, nil //nolint:nilerr // planning reports the parse error
	}
	if err := s.claimStorages(ctx, r, conf, o.Storages); err != nil {
		return o, err
	}
	if err := s.Disks.Reconcile(ctx, r.ID, r.Log); err != nil {
		if errors.Is(err, storage.ErrInUse) {
			return o, &guest.LockedError{Err: err}
		}
		return o, err
	}
	_, o, err = s.lookUp(ctx, r.ID)
	return o, err
}

const (
	// startTimeout bounds the checks of a start, and separately the part from the prepared disks to QEMU's first
	// response.
	startTimeout = 40 * time.Second
	// recheckAfter is how long the preparation of the disks may take before the checks are repeated.
	recheckAfter = 500 * time.Millisecond
)
