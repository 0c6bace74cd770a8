package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/admin/recovery"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Leave implements api.Cluster. If the leave stalls, it returns the reason, and the agent keeps trying.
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
	a.joining.Lock()
	defer a.joining.Unlock()
	if now, err := a.member(); now != m { // the membership has ended meanwhile
		return err
	}
	if err := m.Membership.MarkLeaving(m.Ctx, destroy); err != nil {
		return err
	}
	return a.takeOut(m)
}

// takeOut completes the leaving of a node that is marked, or of which the records are gone.
func (a *Agent) takeOut(m *Member) error {
	how, err := m.Membership.CompleteLeave(m.Ctx)
	if err != nil {
		return err
	}
	a.dissolve(m, how)
	if how == membership.Removed {
		return nil
	}
	if err := recovery.DeleteCopies(a.Opts.Paths, m.Cluster.UUID); err != nil {
		a.Log.Error("cannot delete a copy of the cluster's configuration", "err", err)
	}
	return nil
}

// watchLeaving completes what an earlier agent, or another node's `cluster remove`, has begun.
func (a *Agent) watchLeaving(m *Member) {
	changed, stop := m.Mirror.Subscribe(model.NodePrefix + m.Name)
	defer stop()
	for m.Ctx.Err() == nil {
		if m.Membership.Writable() == nil {
			select {
			case <-changed:
			case <-m.Ctx.Done():
			}
			continue
		}
		a.joining.Lock() // nobody else takes it out meanwhile
		if a.Current.Load() == m {
			if err := a.takeOut(m); err != nil && !errors.Is(err, membership.ErrStays) && m.Ctx.Err() == nil {
				a.Log.Warn("this node has not left the cluster yet", "err", err)
			}
		}
		a.joining.Unlock()
		state.Sleep(m.Ctx, membership.LeaveRetry)
	}
}

// watchMembership notices that the cluster removed this node.
func (a *Agent) watchMembership(m *Member) {
	select {
	case <-m.Ctx.Done():
		return
	case <-m.Store.Done():
	}
	if err := m.Store.Err(); errors.Is(err, etcd.ErrRemoved) {
		a.joining.Lock()
		defer a.joining.Unlock()
		if a.Current.Load() == m {
			a.dissolve(m, membership.Removed)
		}
	} else if err != nil {
		// Without its store the node cannot renew: the guard does what is needed, and a restart begins anew.
		a.fail(fmt.Errorf("the configuration store stopped: %w", err))
	}
}

// dissolve ends a membership for good, unless the agent is ending it already: then the next one does.
func (a *Agent) dissolve(m *Member, how membership.Outcome) {
	if !a.Current.CompareAndSwap(m, nil) {
		return
	}
	m.Liveness.KillAll(context.WithoutCancel(m.Ctx))
	if how == membership.Removed { // after a recovery, watchGeneration has stopped the guests that could run twice
		m.stopOrphans()
	}
	m.endLease()
	m.Close()
	a.wipeMembership()
	a.noteEnd(how, m.Cluster.Name)
}

// noteEnd keeps how the last membership ended, for whoever wonders why this node has none.
func (a *Agent) noteEnd(how membership.Outcome, cluster string) {
	a.Log.Warn(fmt.Sprintf("this node %s %s", how, cluster))
	line := fmt.Sprintf("%s %s at %s\n", how, cluster, time.Now().UTC().Format("2006-01-02 15:04:05 UTC"))
	if err := sys.WriteFile(a.Opts.Paths.FormerMembership(), []byte(line)); err != nil {
		a.Log.Warn("cannot record the end of the cluster membership", "err", err)
	}
}

// former says how the last membership ended, "" if there was none.
func (a *Agent) former() membership.Outcome {
	line, err := os.ReadFile(a.Opts.Paths.FormerMembership())
	if err != nil {
		return ""
	}
	return membership.Outcome(strings.TrimSpace(string(line)))
}
