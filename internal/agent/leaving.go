package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/host/sys"
)

// Leave implements api.Cluster.
func (a *Agent) Leave(ctx context.Context, destroy string) error {
	a.joining.Lock()
	m, err := a.member()
	if err != nil {
		a.joining.Unlock()
		return err
	}
	done := make(chan error, 1)
	a.wg.Go(func() {
		defer a.joining.Unlock()
		err := m.membership.mark(m.ctx, destroy)
		if err == nil {
			err = a.takeOut(m)
		}
		done <- err
	})
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// takeOut completes the leaving of a node that is marked, or of which the records are gone.
func (a *Agent) takeOut(m *member) error {
	how, err := m.membership.takeOut(m.ctx)
	if err != nil {
		return err
	}
	a.dissolve(m, how)
	return nil
}

// watchLeaving completes what an earlier agent, or another node's `cluster remove`, has begun.
func (a *Agent) watchLeaving(m *member) {
	changed, stop := m.mirror.Subscribe()
	defer stop()
	for m.ctx.Err() == nil {
		if m.membership.standing() == nil {
			select {
			case <-changed:
			case <-m.ctx.Done():
			}
			continue
		}
		a.joining.Lock() // nobody else takes it out meanwhile
		if a.current.Load() == m {
			if err := a.takeOut(m); err != nil && !errors.Is(err, errStays) && m.ctx.Err() == nil {
				a.log.Warn("this node is not out of the cluster yet", "err", err)
			}
		}
		a.joining.Unlock()
		sleep(m.ctx, leaveAgain)
	}
}

// watchMembership notices that the cluster removed this node.
func (a *Agent) watchMembership(m *member) {
	select {
	case <-m.ctx.Done():
		return
	case <-m.st.Done():
	}
	if err := m.st.Err(); errors.Is(err, etcd.ErrRemoved) {
		a.joining.Lock()
		defer a.joining.Unlock()
		if a.current.Load() == m {
			a.dissolve(m, wasRemoved)
		}
	} else if err != nil {
		// Without its store the node cannot renew: the guard does what is needed, and a restart begins anew.
		select {
		case a.fatal <- fmt.Errorf("the store stopped: %w", err):
		default:
		}
	}
}

// dissolve ends a membership for good, unless the agent is ending it already: then the next one does.
func (a *Agent) dissolve(m *member, how outcome) {
	if !a.current.CompareAndSwap(m, nil) {
		return
	}
	m.live.KillAll(context.WithoutCancel(m.ctx))
	m.endLease()
	m.close()
	a.wipeMembership()
	a.noteEnd(how, m.cluster.Name)
}

// noteEnd keeps how the last membership ended, for whoever wonders why this node has none.
func (a *Agent) noteEnd(how outcome, cluster string) {
	a.log.Warn(fmt.Sprintf("this node %s %s", how, cluster))
	line := fmt.Sprintf("%s %s at %s\n", how, cluster, time.Now().UTC().Format("2006-01-02 15:04:05 UTC"))
	if err := sys.WriteFile(a.opts.Paths.former(), []byte(line)); err != nil {
		a.log.Warn("the end of the membership is not noted", "err", err)
	}
}

// former says how the last membership ended, "" if there was none.
func (a *Agent) former() string {
	line, err := os.ReadFile(a.opts.Paths.former())
	if err != nil {
		return ""
	}
	return " (it " + strings.TrimSpace(string(line)) + ")"
}
