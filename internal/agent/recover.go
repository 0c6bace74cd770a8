package agent

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/core/joinkey"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

func (a *Agent) newRecovery() *recovery.Service {
	return recovery.New(recovery.Deps{
		Paths: a.Opts.Paths, Log: a.Log, Tasks: a.Tasks, Profile: a.leaseParamsOf, Replace: a.replaceMember,
		Self: func(ctx context.Context, name string) (model.Node, error) { return a.selfNode(ctx, name, "", "") },
		Member: func() (*recovery.Member, error) {
			m, err := a.member()
			if err != nil {
				return nil, err
			}
			return a.forRecovery(m), nil
		},
	})
}

func (a *Agent) forRecovery(m *Member) *recovery.Member {
	return &recovery.Member{
		Watcher: m.Generation, Release: a.Opts.Version.Version, Certs: m.Certs, Addresses: m.addresses,
		Liveness: m.Liveness, Heartbeats: m.Heartbeats, Locks: m.Tasks.Locks, CatchUp: m.Membership.CatchUp,
		Damaged: m.Hybrid != nil && m.Hybrid.Damage() != "",
	}
}

// replaceMember implements recovery.Deps.Replace for `sauh cluster recover` and `sauh cluster restore`. It stops the
// running or starting Member, and starts a new one on the rebuilt etcd store that p describes.
func (a *Agent) replaceMember(ctx context.Context, old *recovery.Member, p *recovery.Pending, logf guest.Logf) error {
	stopped := false
	if old == nil {
		stopped = a.Recovery.Startup.Interrupt()
	} else if m := a.Current.Load(); m != nil && m.Generation == old.Watcher && a.Current.CompareAndSwap(m, nil) {
		m.Close() // before taking a.membershipMu, which a pending Leave holds until the node has quorum or m is closed
		stopped = true
	}
	a.membershipMu.Lock()
	if !stopped && (old != nil || a.refuseIfMember() != nil) {
		a.membershipMu.Unlock()
		return recovery.ErrChanged
	}
	m, err := a.switchTo(ctx, p, logf)
	a.membershipMu.Unlock()
	if err != nil {
		// Only a restart of the agent can determine whether the old or the recovered store is installed.
		a.fail(fmt.Errorf("recover the cluster: %w", err))
		return fmt.Errorf("%w; the agent restarts, and continues the recovery if it can (see `sauh cluster status`)",
			err)
	}
	return m.Generation.AwaitStorages(m.Ctx, logf)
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
	if err := a.forRecovery(m).Complete(ctx, logf); err != nil {
		m.Close()
		return nil, err
	}
	return m, a.activate(m)
}

// openStoredMembership calls openMember for the membership that is on disk when the agent starts, and completes an
// interrupted cluster recovery. `sauh cluster restore` can interrupt the call.
func (a *Agent) openStoredMembership(ctx context.Context, ms *nodeconfig.Membership) (m *Member, err error) {
	err = a.Recovery.Startup.Run(ctx, func(ctx context.Context) (err error) {
		m, err = a.openMember(ctx, ms)
		return err
	})
	if err != nil {
		return nil, err
	}
	logf := func(format string, args ...any) { a.Log.Info(fmt.Sprintf(format, args...)) }
	if err := a.forRecovery(m).Complete(ctx, logf); err != nil {
		m.Close()
		return nil, err
	}
	return m, nil
}

// runRecovery takes periodic snapshots of the configuration, and watches for a later generation of the cluster, until
// the member is closed. A generation is the cluster with one particular etcd store; each `sauh cluster recover` or
// `sauh cluster restore` begins a new one.
func (a *Agent) runRecovery(m *Member) {
	m.Routines.Go(func() { m.Generation.Run(m.Ctx) })
	m.Routines.Go(func() { a.forRecovery(m).KeepSnapshots(m.Ctx) })
}

// watchGeneration ends this node's membership when another node has recovered the cluster as a later generation.
func (a *Agent) watchGeneration(m *Member) {
	select {
	case <-m.Ctx.Done():
		return
	case <-m.Generation.Superseded():
	}
	m.Starter.RefuseStarts(true)
	a.forRecovery(m).Retire(m.Ctx, m.stopLease)
	m.Cancel() // before taking a.membershipMu, which a pending Leave holds until the node has quorum or m is cancelled
	a.membershipMu.Lock()
	defer a.membershipMu.Unlock()
	successor := m.Generation.Successor()
	at := time.Unix(cmp.Or(successor.Started, successor.Number), 0).UTC().Format(time.DateTime)
	a.endMembership(m,
		membership.Outcome(fmt.Sprintf("%s, because node %s recovered cluster %s at %s UTC; it left the old cluster",
			membership.Superseded, successor.Node, m.Cluster.Name, at)))
}

// leaveIfKeySupersedes ends the current membership if the join key belongs to a later generation of this cluster, which
// the node has not discovered by itself. It returns when the membership has ended, or at once for any other key.
func (a *Agent) leaveIfKeySupersedes(ctx context.Context, text string) {
	m := a.Current.Load()
	key, err := joinkey.Parse(text)
	if m == nil || err != nil || !m.Generation.YieldTo(ctx, key.Addresses) {
		return
	}
	for a.Current.Load() == m && ctx.Err() == nil {
		wait.Sleep(ctx, QuorumPollInterval)
	}
}
