package study

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

const (
	// faultDuration is longer than a node's default HA lease, so a wrong failover or a second writer has time to
	// appear.
	faultDuration = 15 * time.Second
	// watchMargin is how long the cluster is watched before the fault and after its repair.
	watchMargin = 2 * time.Second
)

// quorum injects a fault while a guest writes to its disk, and checks which nodes keep quorum and accept changes.
func (r *runner) quorum(ctx context.Context) error {
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	return r.repeat(ctx, func(t *result.Trial) error {
		node, err := r.prepareFault(ctx, g)
		if err != nil {
			return err
		}
		watch, begin := r.testbed.Watch(g), r.testbed.Now()
		defer watch.Stop()
		if !wait.Sleep(ctx, watchMargin) {
			return ctx.Err()
		}
		q := quorumTrial{runner: r, guest: g, trial: t, node: node}
		if err := q.run(ctx); err != nil {
			return err
		}
		if !wait.Sleep(ctx, watchMargin) {
			return ctx.Err()
		}
		end, series := r.testbed.Now(), watch.Stop()
		if err := r.testbed.AwaitResponse(ctx, g); err != nil {
			return err
		}
		t.Events = []result.Event{
			{What: string(r.experiment.Fault)},
			{At: result.Round((q.repairedAt - q.faultAt).Seconds()), What: result.EventRepair},
		}
		recordOutages(t, g.Echoes(begin, end), begin, end, q.faultAt)
		return errors.Join(q.recordQuorum(series), recordWriters(t, series, q.faultAt))
	})
}

// quorumTrial is one fault of a quorum experiment.
type quorumTrial struct {
	*runner
	guest *testbed.Guest
	trial *result.Trial
	node  string // the guest's node
	// majority are the nodes that must keep quorum from faultAt until repairedAt.
	majority            []string
	faultAt, repairedAt time.Duration
}

func (q *quorumTrial) run(ctx context.Context) (err error) {
	fault, victims := q.experiment.Fault, []string{q.node}
	switch fault {
	case result.LinkCut:
		q.majority = q.testbed.Nodes()
	case result.MajorityOff:
		victims = q.testbed.Others(q.node)
	default:
		q.majority = q.testbed.Others(q.node)
		f, err := q.failover(ctx, q.guest, fault, q.node, q.trial, func(at time.Duration) error {
			// on the user's cluster, the study cannot reach an isolated node either
			if q.faultAt = at; q.Cluster != nil {
				return q.checkMajority(ctx)
			}
			return cmp.Or(q.checkMinority(ctx), q.checkMajority(ctx))
		})
		q.repairedAt = f.PowerOn
		return err
	}
	q.trial.Node = strings.Join(victims, " ")
	if q.faultAt, err = q.testbed.Inject(ctx, fault, q.guest, victims...); err != nil {
		return err
	}
	if fault == result.MajorityOff {
		err = q.checkMinority(ctx)
	}
	wait.Sleep(ctx, q.faultAt+faultDuration-q.testbed.Now())
	if err = cmp.Or(err, ctx.Err(), q.checkMajority(ctx)); err != nil {
		return err
	}
	q.repairedAt = q.testbed.Now()
	if err := q.repair(ctx, q.guest, q.trial); err != nil {
		return err
	}
	if err := q.testbed.AwaitResponse(ctx, q.guest); err != nil {
		return err
	}
	return q.checkLedger(ctx, q.guest, q.trial)
}

// write attempts a configuration change on node. It sets the comment of the guest's HA resource, because a node writes
// that to etcd directly instead of forwarding the request.
func (q *quorumTrial) write(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	comment := fmt.Sprintf("written on %s at %s", node, q.testbed.Now().Round(time.Millisecond))
	return q.testbed.API(node).HASet(ctx, q.guest.ID.SID(), api.Edit{Set: map[string]string{"comment": comment}})
}

// checkMinority checks that the guest's node refuses changes as soon as the fault begins, reports that it has no
// quorum, and still serves reads of the configuration.
func (q *quorumTrial) checkMinority(ctx context.Context) error {
	c, accepted := q.testbed.API(q.node), 0
	err := testbed.Await(ctx, q.node+" to report that it has no quorum", time.Minute, func(ctx context.Context) error {
		if q.write(ctx, q.node) == nil {
			accepted++
		}
		st, err := c.ClusterStatus(ctx)
		if err == nil && st.Quorate {
			err = errors.New("it is quorate")
		}
		return err
	})
	if q.write(ctx, q.node) == nil {
		accepted++
	}
	q.trial.Set(result.MinorityWrites, float64(accepted))
	if accepted > 0 {
		return fmt.Errorf("%s accepted %d configuration changes without a majority", q.node, accepted)
	} else if err != nil {
		return err
	}
	if _, err := c.GuestConfig(ctx, q.node, q.guest.ID, false); err != nil {
		return fmt.Errorf("read the configuration on %s without quorum: %w", q.node, err)
	}
	return nil
}

// checkMajority checks that every node of the majority accepts a change. It retries, to allow for a leader election.
func (q *quorumTrial) checkMajority(ctx context.Context) error {
	for _, n := range q.majority {
		if err := testbed.Await(ctx, n+" to accept a change", faultDuration,
			func(ctx context.Context) error { return q.write(ctx, n) }); err != nil {
			return err
		}
	}
	return nil
}

func (q *quorumTrial) recordQuorum(series map[string][]testbed.Sample) error {
	polls, quorate := 0, 0
	for _, n := range q.testbed.Nodes() {
		samples := series[result.QuorumSeries+n]
		q.trial.SetSeries(result.QuorumSeries+n, changes(samples, q.faultAt))
		for _, s := range samples {
			_, noticed := q.trial.Values[result.ReadOnlyS]
			switch {
			case s.At < q.faultAt || s.At > q.repairedAt:
			case slices.Contains(q.majority, n):
				if polls++; s.Value == 1 {
					quorate++
				}
			case n == q.node && s.Value == 0 && !noticed:
				q.trial.Set(result.ReadOnlyS, (s.At - q.faultAt).Seconds())
			}
		}
	}
	q.trial.Set(result.MajorityPct, 100*float64(quorate)/float64(polls))
	if q.experiment.Fault == result.LinkCut && quorate < polls {
		return fmt.Errorf("only %d of %d polls reported quorum, although the second network was up", quorate, polls)
	}
	return nil
}
