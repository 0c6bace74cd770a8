package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

// The roles of a failing node, as the journal names them.
const (
	Worker           = "worker"
	ManagerAndLeader = "manager and leader"
)

const cephFencing = pveconf.FenceCeph

// SetFencing leaves the cluster with one fence method besides waiting for the node's HA lease, and waits until it is
// tested.
func (b *Testbed) SetFencing(ctx context.Context, method string) error {
	if method == b.fencing {
		return nil
	}
	b.fencing = ""
	if err := b.Site.setFencing(ctx, method); err != nil {
		return fmt.Errorf("configure the fence method %s: %w", method, err)
	}
	b.fencing = method
	return nil
}

// PrepareFault makes g HA-managed, migrates it to the node that is to fail, starts its write verification workloads,
// moves the study's other guests away, and returns that node. In the lab, the node is both HA manager and etcd leader
// if leader is set, and otherwise neither.
func (b *Testbed) PrepareFault(ctx context.Context, g *Guest, leader bool) (string, error) {
	if err := b.awaitHealthy(ctx, stepTimeout); err != nil {
		return "", err
	}
	if err := b.awaitRedundancy(ctx); err != nil {
		return "", err
	}
	node, err := b.faultNode(ctx, g, leader)
	if err != nil {
		return "", err
	}
	for _, other := range b.guests {
		if at, err := b.Owner(ctx, other); err != nil {
			return "", err
		} else if other != g && at == node {
			if err := b.MigrateTo(ctx, other, b.Others(node)[0]); err != nil {
				return "", err
			}
		}
	}
	// The order matters: HA refuses a guest on local storage that has no replica, and refuses to migrate a guest that
	// it is still recovering.
	for _, step := range []func() error{
		func() error { return b.Replicate(ctx, g, false) },
		func() error { return b.EnableHA(ctx, g) },
		func() error { return b.MigrateTo(ctx, g, node) },
		func() error { return b.EnableHA(ctx, g) },
		func() error { return b.StartLedger(ctx, g) },
		func() error {
			if err := b.RunIntegrityWorkload(ctx, g); err != nil || !g.spec.Integrity {
				return err
			}
			// sync again, so that the replica is from a time when the writers were running
			return b.Replicate(ctx, g, false)
		},
		func() error { return b.Replicate(ctx, g, true) },
	} {
		if err := step(); err != nil {
			return "", err
		}
	}
	return node, nil
}

func (b *Testbed) faultNode(ctx context.Context, g *Guest, leader bool) (string, error) {
	if b.lab == nil || g.volume.Replicated {
		return g.home, nil
	}
	if leader {
		return b.lab.colocateRoles(ctx)
	}
	st, err := b.status(ctx, g.away)
	if err != nil {
		return "", err
	}
	at, err := b.Owner(ctx, g)
	if at == st.Leader || at == st.Manager {
		at, _ = b.lab.guestNodes(st)
	}
	return at, err
}

// Inject applies a fault to nodes and returns when it took effect. The fault lasts until Repair.
func (b *Testbed) Inject(ctx context.Context, fault result.Fault, g *Guest, nodes ...string) (time.Duration, error) {
	b.Recorder.openWindow(fmt.Sprintf("%s fault on %s", fault, strings.Join(nodes, " and ")))
	at, err := b.Site.inject(ctx, fault, g, nodes)
	if err != nil {
		return 0, fmt.Errorf("inject the %s fault on %s: %w", fault, strings.Join(nodes, " and "), err)
	}
	return at, nil
}

// Repair undoes all faults, and returns how long it took until the cluster was healthy.
func (b *Testbed) Repair(ctx context.Context) (time.Duration, error) {
	begin, timeout := b.Now(), longTimeout
	if b.lab != nil {
		timeout = stepTimeout
	}
	if err := b.Site.repair(ctx); err != nil {
		return 0, fmt.Errorf("undo the fault: %w", err)
	}
	if err := b.awaitHealthy(ctx, timeout); err != nil {
		return 0, err
	}
	b.Recorder.closeWindow()
	return b.Now() - begin, nil
}

// Failover injects a fault on the guest's node and waits until the guest responds after its restart. Meanwhile it calls
// during, unless that is nil, with the time of the fault. Even after an error, the result has the times of the steps
// that were reached. The fault lasts until Repair.
func (b *Testbed) Failover(
	ctx context.Context, g *Guest, fault result.Fault, node string, during func(at time.Duration) error,
) (f journal.Failover, err error) {
	observer := b.Others(node)[0]
	before, err := b.status(ctx, observer)
	if err != nil {
		return f, err
	}
	f = journal.Failover{Kind: Worker, Node: node, Guest: g.Name()}
	f.Roles = fmt.Sprintf("store leader %s, HA manager %s, %s on %s", before.Leader, before.Manager, g.Name(), node)
	if before.Leader == node && before.Manager == node {
		f.Kind = ManagerAndLeader
	}
	// Polling starts before the injection, because on real hardware the fault is confirmed only seconds after it has
	// happened.
	var seen journal.Failover
	started, since := make(chan struct{}), b.Now()
	stop := b.every(pollInterval, func(ctx context.Context) {
		if seen.Started == 0 && b.observe(ctx, g, observer, node, since, &seen) {
			close(started)
		}
	})
	defer stop()
	g.integrity.faultActive.Store(true)
	if f.Fault, err = b.Inject(ctx, fault, g, node); err != nil {
		return f, err
	}
	b.Recorder.setLocation(g, "", f.Fault)
	if g.volume.Replicated { // new write verification records would overwrite the slots of lost ones, and hide the loss
		err = g.StopLedger()
	}
	if err == nil && during != nil {
		err = during(f.Fault)
	}
	if err == nil {
		err = b.awaitRestart(ctx, g, observer, started)
	}
	stop()
	if err != nil {
		return f, err
	}
	// Polls lag, and with a fast fence device no poll sees the node offline but not yet fenced. Keep the times in order
	// anyway.
	f.To, f.Started = seen.To, seen.Started
	f.Fenced = min(max(cmp.Or(seen.Fenced, f.Started), f.Fault), f.Started)
	f.Detected = min(max(cmp.Or(seen.Detected, f.Fenced), f.Fault), f.Fenced)
	b.Recorder.setLocation(g, f.To, f.Started)
	if f.Answered, err = g.awaitReply(ctx, f.Started, g.bootTimeout()); err != nil {
		return f, err
	}
	f.Echo = g.Echoes(f.Fault-3*time.Second, f.Answered)
	for _, other := range b.Bystanders(g) {
		f.Bystanders = append(f.Bystanders, journal.Bystander{
			Guest: other.Name(), Gap: other.Gaps(f.Fault, f.Answered).Longest,
		})
	}
	// The history is written in the background, and a container can respond before that.
	err = Await(ctx, "the failover history", quorumTimeout, func(ctx context.Context) (err error) {
		f.FencedBy, err = b.fencedBy(ctx, observer, node, before)
		return err
	})
	b.Recorder.Warn("identify the fence method", err)
	return f, nil
}

// Bystanders are the Testbed's guests other than g.
func (b *Testbed) Bystanders(g *Guest) (all []*Guest) {
	for _, other := range b.guests {
		if other != g {
			all = append(all, other)
		}
	}
	return all
}

// observe records when each step of a recovery is first seen, and reports whether the guest has been started.
func (b *Testbed) observe(
	ctx context.Context, g *Guest, observer, node string, since time.Duration, f *journal.Failover,
) bool {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if f.Fenced == 0 {
		st, _ := b.API(observer).ClusterStatus(ctx) // a failed poll is repeated
		for _, n := range st.Nodes {
			if n.Name == node && !n.Online {
				f.Detected = cmp.Or(f.Detected, b.Now())
			}
			if n.Name == node && n.Fenced {
				f.Fenced = b.Now()
			}
		}
	}
	var ok bool
	f.To, f.Started, ok = b.Site.restarted(ctx, g, node, since)
	return ok
}

// awaitRestart waits until started is closed, for at most twice the recovery limit. After a timeout, the error includes
// the guest's HA status.
func (b *Testbed) awaitRestart(ctx context.Context, g *Guest, observer string, started <-chan struct{}) error {
	const timeout = 2 * result.RecoveryLimitS * time.Second
	select {
	case <-started:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(timeout):
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	st, err := b.API(observer).HAStatus(ctx)
	for _, s := range st.Services {
		if s.SID == g.SID() {
			err = fmt.Errorf("its HA status is %s %s", s.Status, s.Reason)
		}
	}
	return errors.Join(fmt.Errorf("%s was not restarted within %s", g.Name(), timeout), err)
}

// fencedBy reads the method from the failover history. before is the cluster's status before the fault.
func (b *Testbed) fencedBy(
	ctx context.Context, observer, node string, before api.ClusterStatus,
) (journal.FenceMethod, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	all, err := b.API(observer).HAFailovers(ctx)
	old := before.Nodes[slices.IndexFunc(before.Nodes, func(n api.NodeStatus) bool { return n.Name == node })]
	i := slices.IndexFunc(all, func(f api.HAFailover) bool { return f.Node == node && f.Epoch > old.Epoch })
	switch {
	case i < 0:
		return "", cmp.Or(err, fmt.Errorf("the failover history has no entry for %s", node))
	case all[i].Method == "":
		return journal.FencedByLease, nil
	case strings.HasPrefix(all[i].Method, cephFencing):
		return journal.FencedByCeph, nil
	}
	return journal.FencedByBMC, nil
}
