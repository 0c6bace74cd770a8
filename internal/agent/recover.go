package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"sauh.dev/sauh/internal/agent/guest"
	"sauh.dev/sauh/internal/agent/membership"
	"sauh.dev/sauh/internal/agent/nodeconfig"
	"sauh.dev/sauh/internal/agent/recovery"
	"sauh.dev/sauh/internal/agent/state"
	"sauh.dev/sauh/internal/agent/storages"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/dump"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// ConfigSnapshots implements api.Recovery.
func (a *Agent) ConfigSnapshots(context.Context) ([]api.ConfigSnapshot, error) {
	return recovery.SnapshotsIn(a.Opts.Paths).List()
}

// Backup implements api.Recovery.
func (a *Agent) Backup(ctx context.Context, snapshot string) (api.ConfigBackup, error) {
	if snapshot != "" {
		d, err := recovery.SnapshotsIn(a.Opts.Paths).Load(snapshot)
		if err != nil {
			return api.ConfigBackup{}, err
		}
		return recovery.Encode(d)
	}
	m, err := a.member()
	if err != nil {
		return api.ConfigBackup{}, err
	}
	if m.Store.Quorate() {
		if err := m.Membership.CatchUp(ctx); err != nil {
			return api.ConfigBackup{}, err
		}
	}
	return recovery.Encode(a.dumpOf(m))
}

func (a *Agent) dumpOf(m *Member) dump.Dump {
	return recovery.DumpOf(m.Mirror.Snapshot(), m.Name, a.Opts.Version.Version, time.Now())
}

// attempt prepares a new generation from d. m is the running member, or nil.
func (a *Agent) attempt(m *Member, d dump.Dump, survivors []string) (*recovery.Attempt, error) {
	source, err := recovery.NewSource(d)
	if err != nil {
		return nil, err
	}
	times, err := a.leaseOf(source.Cluster)
	at := &recovery.Attempt{Source: source, Survivors: survivors, Profile: times}
	if m != nil {
		at.Storages, at.Quorate = m.Storages, m.Store.Quorate
		at.Heartbeat = func(node string) bool {
			sign, ok := m.Heartbeats.LastSeen(node)
			return ok && sys.BootTime()-sign.At < times.SuspectAfter()
		}
	}
	return at, err
}

func (a *Agent) planRecovery(ctx context.Context, m *Member, survivors []string) (*recovery.Attempt, api.RecoveryPlan, error) {
	at, err := a.attempt(m, a.dumpOf(m), survivors)
	if err != nil {
		return nil, api.RecoveryPlan{}, err
	}
	var found bool
	if at.Self, found = at.Node(m.Name); !found {
		// It has deleted its record in order to leave. Its guests are gone, but it still has the configuration.
		ms, err := nodeconfig.LoadMembership(a.Opts.Paths.Membership())
		if err != nil || ms == nil {
			return nil, api.RecoveryPlan{}, cmp.Or(err, a.noMember())
		}
		at.Self = ms.Node
	}
	// The record may be older than the certificate or the addresses, which change without quorum.
	at.Self.Certificate, at.Self.PublicKey = certs.Fingerprint(m.Certs.Cert()), certs.KeyID(m.Certs.Cert())
	at.Self.Cluster, at.Self.Mgmt = m.addresses[0].String(), m.addresses[len(m.addresses)-1].String()
	plan, err := at.Plan(ctx)
	if m.Hybrid != nil && m.Hybrid.Damage() != "" {
		plan.Warnings = append(plan.Warnings, "this node's store is damaged, so the configuration comes from its last "+
			"saved copy and may lack recent changes; see `sauh cluster snapshots`")
	}
	return at, plan, err
}

// PlanRecovery implements api.Recovery.
func (a *Agent) PlanRecovery(ctx context.Context, survivors []string) (api.RecoveryPlan, error) {
	m, err := a.member()
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	_, plan, err := a.planRecovery(ctx, m, survivors)
	return plan, err
}

var errRecovering = model.Errorf(model.ErrBusy, "a recovery or restore is already in progress on this node; wait for it to finish")

// Recover implements api.Recovery.
func (a *Agent) Recover(ctx context.Context, cluster string, survivors []string) (upid string, err error) {
	if !a.recovering.TryLock() {
		return "", errRecovering
	}
	defer func() {
		if err != nil {
			a.recovering.Unlock()
		}
	}()
	m, err := a.member()
	if err != nil {
		return "", err
	}
	if cluster != m.Cluster.Name {
		return "", model.Invalidf("clustername", "this node is in cluster %s, not %q", m.Cluster.Name, cluster)
	}
	at, plan, err := a.planRecovery(ctx, m, survivors)
	if err != nil {
		return "", err
	}
	if plan.Refusal != "" {
		return "", model.Errorf(model.ErrBusy, "%s", plan.Refusal)
	}
	return a.Tasks.Start(ctx, "clusterrecover", cluster, func(ctx context.Context, t *task.Task) error {
		defer a.recovering.Unlock()
		return a.startGeneration(ctx, m, at, t.Logf)
	})
}

// Restore implements api.Recovery.
func (a *Agent) Restore(ctx context.Context, r api.RestoreRequest, backup io.Reader) (api.RecoveryPlan, error) {
	if !a.recovering.TryLock() {
		return api.RecoveryPlan{}, errRecovering
	}
	defer a.recovering.Unlock()
	d, err := dump.Read(backup)
	if err != nil {
		return api.RecoveryPlan{}, model.Errorf(model.ErrInvalid, "cannot restore this file: %v", err)
	}
	m := a.Current.Load()
	at, err := a.attempt(m, d, r.Survivors)
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	name, err := a.restorable(m, at.Cluster)
	if err != nil {
		return api.RecoveryPlan{}, err
	}
	if at.Self, err = a.selfNode(ctx, cmp.Or(r.NodeName, name), "", ""); err != nil {
		return api.RecoveryPlan{}, err
	}
	at.Restore = true
	at.Storages = storages.New(storages.Deps{Node: at.Self.Name, Profile: at.Profile, Mounts: a.Opts.Paths.Mounts()})
	plan, err := at.Plan(ctx)
	if err != nil || r.DryRun {
		return plan, err
	}
	if plan.Refusal != "" {
		return plan, model.Errorf(model.ErrBusy, "%s", plan.Refusal)
	}
	// A task, so that the agent's end waits for it. Its ID would be of no use to the caller: the node's name may change.
	upid, err := a.Tasks.Start(ctx, "clusterrestore", at.Cluster.Name, func(ctx context.Context, t *task.Task) error {
		return a.startGeneration(ctx, m, at, t.Logf)
	})
	if err != nil {
		return plan, err
	}
	return plan, a.Tasks.Wait(context.WithoutCancel(ctx), upid)
}

// restorable refuses a restore on a member whose own store works. It returns the node's name in the cluster, if it has one.
func (a *Agent) restorable(m *Member, backup model.Cluster) (string, error) {
	ms, err := nodeconfig.LoadMembership(a.Opts.Paths.Membership())
	switch {
	case err != nil || ms == nil:
		return "", err
	case ms.Cluster.UUID != backup.UUID:
		return "", model.Errorf(model.ErrExists, "this node is a member of cluster %s, and the backup is of another cluster; "+
			"run `sauh cluster leave` first", ms.Cluster.Name)
	case m == nil && a.opening.Load() == nil:
		return "", a.refuseWhileStarting()
	case m != nil && m.Store.Quorate():
		return "", model.Errorf(model.ErrExists, "this node is a member of cluster %s, which has quorum; "+
			"a backup can only replace a cluster that is lost", ms.Cluster.Name)
	case m != nil && (m.Hybrid == nil || m.Hybrid.Damage() == ""):
		return "", model.Errorf(model.ErrExists, "this node still has the current configuration of cluster %s; "+
			"run `sauh cluster recover` instead", ms.Cluster.Name)
	}
	return ms.Node.Name, nil
}

// startGeneration replaces the member old, or none, by the only voter of a new generation. Guests run on.
func (a *Agent) startGeneration(ctx context.Context, old *Member, at *recovery.Attempt, logf guest.Logf) error {
	paths := a.Opts.Paths
	if err := at.Observe(ctx, logf); err != nil {
		return err
	}
	if old != nil {
		if err := recovery.SnapshotsIn(paths).SaveBeforeRecovery(a.dumpOf(old)); err != nil {
			return err
		}
	}
	logf("building a new store from %d records", len(at.Dump.KVs))
	pending, err := at.Stage(ctx, paths, a.Log.With("part", "store"))
	if err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	if err := a.stopForRecovery(old, at); err != nil {
		return errors.Join(err, recovery.Discard(paths))
	}
	m, err := a.switchTo(ctx, pending, logf)
	a.joining.Unlock()
	if err != nil {
		// Only a new start knows which store is in force.
		a.fail(fmt.Errorf("recover the cluster: %w", err))
		return fmt.Errorf("%w; the agent restarts, and continues the recovery if it can (see `sauh cluster status`)", err)
	}
	if err := m.Generation.AwaitStorages(m.Ctx, logf); err != nil {
		return err
	}
	logf("cluster %s has quorum, and node %s is its only voter", m.Cluster.Name, m.Name)
	return nil
}

// stopForRecovery stops the node's store, unless the node's situation has changed. On success it holds a.joining.
func (a *Agent) stopForRecovery(old *Member, at *recovery.Attempt) error {
	changed := model.Errorf(model.ErrConflict, "this node has regained quorum or changed its membership, and was left "+
		"as it is; see `sauh cluster status`")
	if old != nil {
		if old.Store.Quorate() || !at.Restore && old.Mirror.Snapshot().Revision() != at.Dump.Revision ||
			!a.Current.CompareAndSwap(old, nil) {
			return changed
		}
		old.Close() // before the lock, which a node that is leaving holds until it has quorum
		a.joining.Lock()
		return nil
	}
	interrupted := false
	if interrupt := a.opening.Load(); interrupt != nil {
		interrupted = (*interrupt)()
	}
	a.joining.Lock()
	if !interrupted && a.refuseIfMember() != nil {
		a.joining.Unlock()
		return changed
	}
	return nil
}

func (a *Agent) switchTo(ctx context.Context, p *recovery.Pending, logf guest.Logf) (*Member, error) {
	if err := p.Commit(a.Opts.Paths); err != nil {
		return nil, err
	}
	if err := recovery.Install(a.Opts.Paths); err != nil {
		return nil, err
	}
	m, err := a.openMember(ctx, &p.Membership)
	if err != nil {
		return nil, err
	}
	if err := a.takeOver(ctx, m, logf); err != nil {
		return nil, err
	}
	return m, a.activate(m)
}

// takeOver completes a committed recovery, if there is one, on a member that is not active yet. It closes m on failure.
func (a *Agent) takeOver(ctx context.Context, m *Member, logf guest.Logf) error {
	p, err := recovery.Committed(a.Opts.Paths)
	if p != nil {
		// Without its answer, any guest may be frozen.
		guarded := recovery.Guarded{Has: func(model.VMID) bool { return true }}
		if m.Liveness.Refresh(ctx) == nil {
			status, _ := m.Liveness.Status()
			groups := m.Liveness.Guarded()
			guarded = recovery.Guarded{Epoch: status.Epoch, Has: func(id model.VMID) bool { return groups[id.String()] }}
		}
		err = m.Generation.TakeOver(ctx, p, guarded, logf)
		if m.Generation.Successor() != nil { // another node was recovered at the same time
			m.Liveness.KillAll(ctx)
		}
		if err == nil {
			err = recovery.Finish(a.Opts.Paths)
		}
	}
	if err != nil {
		m.Close()
	}
	return err
}

var errInterrupted = errors.New("a restore replaces the node's store")

// openRecorded is openMember at the agent's start. A node without any copy of the configuration waits here for quorum, so
// a restore can interrupt it.
func (a *Agent) openRecorded(ctx context.Context, ms *nodeconfig.Membership) (*Member, error) {
	opening, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var interrupted bool
	done := make(chan struct{})
	interrupt := func() bool { cancel(errInterrupted); <-done; return interrupted }
	a.opening.Store(&interrupt)
	m, err := a.openMember(opening, ms)
	a.opening.Store(nil)
	interrupted = err != nil && errors.Is(context.Cause(opening), errInterrupted)
	close(done)
	switch {
	case interrupted:
		return nil, errInterrupted
	case err != nil:
		return nil, err
	}
	return m, a.takeOver(ctx, m, func(format string, args ...any) { a.Log.Info(fmt.Sprintf(format, args...)) })
}

// fail ends the agent with an error, unless it is ending already.
func (a *Agent) fail(err error) {
	select {
	case a.fatal <- err:
	default:
	}
}

// startsInProgress is how long a superseded node waits for starts that had passed their last check.
const startsInProgress = 45 * time.Second

// watchGeneration ends the membership of a node that a later generation has superseded. The node keeps its disks, its
// configuration as a snapshot, and the guests that cannot run twice.
func (a *Agent) watchGeneration(m *Member) {
	select {
	case <-m.Ctx.Done():
		return
	case <-m.Generation.Superseded():
	}
	m.Starter.RefuseStarts(true)
	m.Generation.StopSharedGuests()
	m.Liveness.KillAll(m.Ctx)
	m.endLease()
	for end := time.Now().Add(startsInProgress); len(m.Tasks.Locks.Holders()) > 0 && time.Now().Before(end) && m.Ctx.Err() == nil; {
		state.Sleep(m.Ctx, AblePace)
		m.Generation.StopSharedGuests()
	}
	m.Generation.StopSharedGuests()
	if err := recovery.SnapshotsIn(a.Opts.Paths).SaveBeforeRecovery(a.dumpOf(m)); err != nil {
		a.Log.Error("cannot keep this node's last configuration", "err", err)
	}
	m.Cancel() // before the lock, which a node that is leaving holds until it has quorum
	a.joining.Lock()
	defer a.joining.Unlock()
	a.dissolve(m, membership.Outcome("must join again, because node "+m.Generation.Successor().Node+" recovered cluster"))
}

// yieldToKey lets a member join a later generation of its own cluster that it has not found by itself. It returns when
// the old membership has ended, or at once if the key is for anything else.
func (a *Agent) yieldToKey(ctx context.Context, text string) {
	m := a.Current.Load()
	key, err := membership.ParseJoinKey(text)
	if m == nil || err != nil || !m.Generation.YieldTo(ctx, key.Addresses) {
		return
	}
	for a.Current.Load() == m && ctx.Err() == nil {
		state.Sleep(ctx, AblePace)
	}
}

// deleteSnapshots removes the cluster's secrets from a node that has left of its own accord.
func (a *Agent) deleteSnapshots() {
	for _, dir := range []string{string(recovery.SnapshotsIn(a.Opts.Paths)), recovery.OldStore(a.Opts.Paths)} {
		if err := os.RemoveAll(dir); err != nil {
			a.Log.Error("cannot delete a copy of the cluster's configuration", "path", dir, "err", err)
		}
	}
}

// runRecovery keeps the snapshots and watches for a later generation until the member is closed.
func (a *Agent) runRecovery(m *Member) {
	m.Routines.Go(func() { m.Generation.Run(m.Ctx) })
	m.Routines.Go(func() {
		recovery.SnapshotsIn(a.Opts.Paths).Run(m.Ctx, func() dump.Dump { return a.dumpOf(m) }, m.Log)
	})
}
