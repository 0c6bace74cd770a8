package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// Leave implements api.Cluster. If leaving stalls, it returns the reason, and the agent keeps trying in the background.
func (a *Agent) Leave(ctx context.Context, destroy string) error {
	m, err := a.member()
	if err == nil {
		err = m.Membership.Stalled()
	}
	if err != nil {
		return err
	}
	done := make(chan error, 1)
	a.wg.Go(func() { done <- a.leave(m, destroy) })
	for {
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(membership.LeaveRetry / 4):
			if err := m.Membership.Stalled(); err != nil {
				return err
			}
		}
	}
}

func (a *Agent) leave(m *Member, destroy string) error {
	a.membershipMu.Lock()
	defer a.membershipMu.Unlock()
	if now, err := a.member(); now != m { // the membership has ended meanwhile
		return err
	}
	if err := m.Membership.MarkLeaving(m.Ctx, destroy); err != nil {
		return err
	}
	return a.completeLeave(m)
}

// completeLeave finishes leaving the cluster, for a node that is marked as leaving or whose records have been deleted.
func (a *Agent) completeLeave(m *Member) error {
	outcome, err := m.Membership.CompleteLeave(m.Ctx)
	if err != nil {
		return err
	}
	a.endMembership(m, outcome)
	if outcome == membership.Removed {
		return nil
	}
	if err := recovery.DeleteCopies(a.Opts.Paths, m.Cluster.UUID); err != nil {
		a.Log.Error("cannot delete a copy of the cluster's configuration", "err", err)
	}
	return nil
}

// watchLeaving completes a departure that began before the agent restarted, or that `cluster remove` began on another
// node.
func (a *Agent) watchLeaving(m *Member) {
	changed, stop := m.Cache.Subscribe(model.NodePrefix + m.Name)
	defer stop()
	for m.Ctx.Err() == nil {
		if m.Membership.Writable() == nil {
			select {
			case <-changed:
			case <-m.Ctx.Done():
			}
			continue
		}
		a.membershipMu.Lock() // excludes a concurrent leave
		if a.Current.Load() == m {
			if err := a.completeLeave(m); err != nil && !errors.Is(err, membership.ErrStays) && m.Ctx.Err() == nil {
				a.Log.Warn("this node has not left the cluster yet", "err", err)
			}
		}
		a.membershipMu.Unlock()
		wait.Sleep(m.Ctx, membership.LeaveRetry)
	}
}

// watchMembership waits for the store to stop, and ends the membership if the cluster has removed this node.
func (a *Agent) watchMembership(m *Member) {
	select {
	case <-m.Ctx.Done():
		return
	case <-m.Store.Done():
	}
	if err := m.Store.Err(); errors.Is(err, etcd.ErrRemoved) {
		a.membershipMu.Lock()
		defer a.membershipMu.Unlock()
		if a.Current.Load() == m {
			a.endMembership(m, membership.Removed)
		}
	} else if err != nil {
		// Without its etcd store, the node cannot renew its lease. Exit for a restart; meanwhile the guard (the node's
		// self-fencing daemon) freezes HA-managed guests if the lease expires.
		a.fail(fmt.Errorf("the configuration store stopped: %w", err))
	}
}

// endMembership ends a membership permanently. If the agent is already stopping, it does nothing, and the restarted
// agent ends the membership.
func (a *Agent) endMembership(m *Member, outcome membership.Outcome) {
	if !a.Current.CompareAndSwap(m, nil) {
		return
	}
	m.Liveness.KillAll(context.WithoutCancel(m.Ctx))
	// If `sauh cluster recover` has rebuilt the cluster without this node, watchGeneration has already stopped the
	// guests that could run twice.
	if outcome == membership.Removed {
		m.stopOrphans()
	}
	m.stopLease()
	m.Close()
	a.wipeMembership()
	a.recordOutcome(outcome, m.Cluster.Name)
}

// stopGrace is how long QEMU may take to flush its disks when its node has been removed.
const stopGrace = 5 * time.Second

// stopOrphans stops the guests that still run on a node that was removed while it was isolated. The cluster may restore
// them elsewhere, and this node is about to lose the means to manage them.
func (m *Member) stopOrphans() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.Ctx), 2*stopGrace)
	defer cancel()
	var wg sync.WaitGroup
	for id, p := range m.Processes.List() {
		wg.Go(func() {
			m.Log.Warn("stopping a guest because this node was removed from the cluster", "vmid", id)
			if err := p.Stop(ctx, stopGrace); err != nil {
				m.Log.Error("cannot stop the guest; power off this machine", "vmid", id, "err", err)
			} else if err := p.WaitCleaned(ctx); err != nil {
				m.Log.Warn("cannot clean up after the guest", "vmid", id, "err", err)
			}
		})
	}
	wg.Wait()
}

// recordOutcome saves how the last membership ended, so that later errors can explain why the node has none.
func (a *Agent) recordOutcome(outcome membership.Outcome, cluster string) {
	a.Log.Warn(fmt.Sprintf("this node %s %s", outcome, cluster))
	line := fmt.Sprintf("%s %s at %s\n", outcome, cluster, time.Now().UTC().Format("2006-01-02 15:04:05 UTC"))
	if err := sys.WriteFile(a.Opts.Paths.FormerMembership(), []byte(line)); err != nil {
		a.Log.Warn("cannot record the end of the cluster membership", "err", err)
	}
}

// formerOutcome returns how the last membership ended, or "" if there was none.
func (a *Agent) formerOutcome() membership.Outcome {
	line, err := os.ReadFile(a.Opts.Paths.FormerMembership())
	if err != nil {
		return ""
	}
	return membership.Outcome(strings.TrimSpace(string(line)))
}
