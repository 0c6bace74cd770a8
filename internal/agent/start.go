package agent

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// starterDeps are the dependencies of [starter].
type starterDeps struct {
	node      string
	paths     Paths
	st        store.Store
	storages  *storages
	runtimes  []guestRuntime
	protector *protector
	procs     *procs
	memory    *nodeMemory
	volumes   *volumes
	disks     diskRecovery
	hooks     *hooks
	// adopt turns the replicas of a guest that has failed over to this node into its disks.
	adopt func(ctx context.Context, id model.VMID, logf func(string, ...any)) error
}

// starter is the only path that leads to a running guest. It takes no guest lock: its callers hold it.
type starter struct {
	starterDeps

	closed atomic.Bool // the node ends in order and its guests are gone: none starts any more
}

// newStarter returns a new [starter]. It starts nothing.
func newStarter(d starterDeps) *starter {
	return &starter{starterDeps: d}
}

// diskRecovery is what a start needs from the disk operations.
type diskRecovery interface {
	// Settle completes or undoes a disk operation that was interrupted.
	Settle(ctx context.Context, id model.VMID, logf disks.Logf) error
	// Restore loads saved memory into a guest that waits for it, and resumes the guest.
	Restore(ctx context.Context, id model.VMID, from disks.Memory, hibernated bool, logf disks.Logf) error
}

// refuseStarts makes all starts fail, or allows them again. A node refuses them while it shuts down.
func (s *starter) refuseStarts(refuse bool) { s.closed.Store(refuse) }

// lookUp finds the guest's configuration under this node's path, and with it the runtime of its kind.
func (s *starter) lookUp(ctx context.Context, id model.VMID) (guestRuntime, ownership, error) {
	var missing error
	for _, rt := range s.runtimes {
		o, err := readOwnership(ctx, s.st, s.storages, rt.Kind(), id, s.node)
		if !errors.Is(err, model.ErrNotFound) {
			return rt, o, err
		}
		missing = cmp.Or(missing, err)
	}
	return nil, ownership{}, missing
}

// open says why no guest may start here any more.
func (s *starter) open() error {
	if s.closed.Load() {
		return &unreadyError{model.Errorf(model.ErrUnavailable, "node %s is going down: no guest starts there any more", s.node)}
	}
	return nil
}

// startRequest says which guest to start and in what way.
type startRequest struct {
	id model.VMID
	// haOnly: give up unless the requested state is still started.
	haOnly bool
	// pills are written first: the guest was taken over from these nodes.
	pills []ha.Pill
	// skipLock goes past the lock in the guest's file.
	skipLock bool
	// admitted is shown the configuration of a guest against whose start nothing speaks; its error ends the start.
	admitted func(conf *pveconf.Guest) error
	// from is the memory that the guest goes on from; nil boots it, unless it is suspended.
	from *disks.Memory
	log  func(format string, args ...any)
}

// errNotWanted: what the start rested on is no longer so.
var errNotWanted = model.Errorf(model.ErrConflict, "the guest is not to be started here any more")

// errHook ends the first look at a guest that has a script to run before it starts.
var errHook = errors.New("the guest has a hookscript")

// start is the one way to a running guest: the script that the guest names for it, if any, and startOnce. What speaks against the
// start is looked for before the script and again after it: it takes time, and may change something. The caller holds the guest's lock.
func (s *starter) start(ctx context.Context, r startRequest) error {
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
	if err := s.hooks.run(ctx, r.id, conf, preStart, r.log); err != nil {
		return fmt.Errorf("the guest is not started: %w", err)
	}
	if err := s.startOnce(ctx, r); err != nil {
		return err
	}
	if err := s.hooks.run(ctx, r.id, conf, postStart, r.log); err != nil {
		r.log("WARN: %v", err)
	}
	return nil
}

// startOnce is the last part of start, and nobody else calls it: the guest's file is under this node's
// path, no migration has it, and if it is protected the guard has it first, which takes a
// valid lease with the current epoch. The caller holds the guest's lock.
func (s *starter) startOnce(whole context.Context, r startRequest) error {
	ctx, cancel := context.WithTimeout(whole, startDeadline)
	defer cancel()
	if err := s.open(); err != nil {
		return err
	}
	if p := s.procs.get(r.id); p != nil {
		return model.Errorf(model.ErrBusy, "guest %s runs already (pid %d)", r.id, p.Info().PID)
	}
	if err := s.procs.unadopted(r.id); err != nil {
		return unready(err)
	}
	for _, rt := range s.runtimes {
		if err := rt.Ready(ctx); err != nil {
			return err
		}
	}
	// The epoch first: if the node is fenced after this, the guard refuses it, so what is read below still holds
	// when the guard has taken the guest.
	at := s.protector.term()
	rt, o, err := s.lookUp(ctx, r.id)
	if err != nil {
		return err
	}
	if o.intent.Revision != 0 {
		return model.Errorf(model.ErrBusy, "guest %s is being migrated from %s to %s", r.id, o.intent.Value.Source, o.intent.Value.Target)
	}
	if r.haOnly && o.state != pveconf.HAStarted {
		return errNotWanted
	}
	if err := s.adopt(whole, r.id, r.log); err != nil {
		return err
	}
	if o, err = s.settleDisks(whole, r, o); err != nil {
		return err
	}
	p, err := s.plan(ctx, rt, r, o)
	if err != nil {
		return err
	}
	admitted, err := s.memory.admit(r.id, p.plan.MemoryMiB())
	if err != nil {
		return err
	}
	defer admitted()
	if err := s.commit(ctx, r.id, p.conf, &o.conf); err != nil {
		return err
	}
	defer func() {
		if err := s.volumes.freeVolumes(ctx, r.id, p.free, r.log); err != nil {
			r.log("WARN: %v", err)
		}
	}()
	for _, key := range pveconf.Unsupported(p.conf) {
		r.log("NOTE: %s is kept but has no effect in this version", key)
	}
	for _, note := range p.plan.Notes() {
		r.log("NOTE: %s", note)
	}
	s.protector.writePills(ctx, p.conf, o.storages, r.pills)
	if err := s.launch(ctx, r.id, p, o, at, r.log); err != nil || p.from == nil {
		return err
	}
	return s.disks.Restore(whole, r.id, *p.from, p.asleep, r.log)
}

// planned is what a guest starts as, with all that waited for it applied.
type planned struct {
	conf *pveconf.Guest
	plan guestPlan
	free []string // volumes that are to be deleted
	// from is the memory that it goes on from, nil if it boots; asleep if it was suspended with it.
	from   *disks.Memory
	asleep bool
}

// plan finds that out, and refuses what speaks against it.
func (s *starter) plan(ctx context.Context, rt guestRuntime, r startRequest, o ownership) (p planned, err error) {
	if p.conf, err = pveconf.ParseGuest(o.conf.Value); err != nil {
		return p, fmt.Errorf("%s: %w", rt.Kind().ConfigPath(s.node, r.id), err)
	}
	asleep := disks.Suspended(p.conf)
	if lock := p.conf.Lock(); lock != "" && asleep == nil && !r.skipLock {
		return p, &configLockedError{model.Errorf(model.ErrBusy, "VM is locked (%s)", lock)}
	}
	p.from, p.asleep = cmp.Or(r.from, asleep), asleep != nil
	if p.from == nil { // what waits is not in the machine that a memory fits
		if p.free, err = applyAll(r.id, p.conf); err != nil {
			return p, err
		}
	}
	if r.admitted != nil {
		if err := r.admitted(p.conf); err != nil {
			return p, err
		}
	}
	p.plan, err = rt.Plan(ctx, r.id, p.conf, o.storages, p.from)
	return p, err
}

// startable says why a guest that runs could not start again as it is configured now, as far as that can be known.
func (s *starter) startable(ctx context.Context, id model.VMID) error {
	if err := s.open(); err != nil {
		return err
	}
	rt, o, err := s.lookUp(ctx, id)
	if err != nil {
		return err
	}
	p, err := s.plan(ctx, rt, startRequest{id: id}, o)
	if err != nil {
		return err
	}
	admitted, err := s.memory.admit(id, p.plan.MemoryMiB())
	if err != nil {
		return err
	}
	admitted() // its start asks again
	return p.plan.Check()
}

// commit writes the file with what waited for this start, if anything did: from now on it says what the machine has. A configuration
// with which the guest cannot start never gets here, so that the change can still be reverted.
func (s *starter) commit(ctx context.Context, id model.VMID, conf *pveconf.Guest, file *store.KV) error {
	next := conf.Bytes()
	if bytes.Equal(next, file.Value) {
		return nil
	}
	rev, err := s.st.Txn(ctx, store.Txn{If: []store.Cond{{Key: file.Key, Revision: file.ModRevision}}, Then: []store.Op{store.Put(file.Key, next)}})
	if err != nil {
		return writeError("apply what waits for the start of guest "+id.String(), err)
	}
	file.Value, file.ModRevision = next, rev
	return nil
}

// launch protects the guest if it must be, and has the runtime start it. at is the lease from before o was read.
func (s *starter) launch(ctx context.Context, id model.VMID, p planned, o ownership, at term, say sayer) error {
	conf := p.conf
	mine := o.protected.Revision != 0 && o.protected.Value.Node == s.node
	protect := mine || o.state != "" && o.storages.localReason(needed(conf.Disks(), o.storages.all)) == ""
	if err := s.protector.prepareGroup(ctx, id, conf.Disks(), o.storages, protect, at); err != nil {
		return err
	}
	if protect && !mine {
		if _, err := s.protector.acknowledge(ctx, id, o.protected.Revision, o.conf); err != nil {
			s.protector.dropGroup(ctx, id, protect)
			return err
		}
	}
	started, err := p.plan.Start(ctx, sys.Cgroup(s.paths.cgroupOf(id.String())), say)
	if err != nil {
		s.protector.dropGroup(context.WithoutCancel(ctx), id, protect)
		if errors.Is(err, storage.ErrInUse) {
			return &lockedError{err}
		}
		return err
	}
	s.procs.add(id, started)
	return nil
}

// settleDisks ends what an operation on the guest's disks has left that broke off, and returns what the store says then. The caller of the
// start holds the guest's lock, so nobody works on it; a QEMU that a fenced node has frozen may still hold an image.
func (s *starter) settleDisks(ctx context.Context, r startRequest, o ownership) (ownership, error) {
	conf, err := pveconf.ParseGuest(o.conf.Value)
	if err != nil || !disks.Unsettled(conf, false) {
		return o, nil //nolint:nilerr // the start says it better
	}
	s.protector.writePills(ctx, conf, o.storages, r.pills)
	if err := s.disks.Settle(ctx, r.id, r.log); err != nil {
		if errors.Is(err, storage.ErrInUse) {
			return o, &lockedError{err}
		}
		return o, err
	}
	_, o, err = s.lookUp(ctx, r.id)
	return o, err
}

// startDeadline bounds a start from the first check to QEMU's answer.
const startDeadline = 40 * time.Second
