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
	// holdFault is longer than the default lease, so a wrong failover or a second writer has time to appear.
	holdFault = 15 * time.Second
	// margin is how long the cluster is watched before the fault and after its repair.
	margin = 2 * time.Second
)

// quorum injects a fault under a guest that writes, and checks which nodes keep quorum and accept changes.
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
		watch, begin := r.bed.Watch(g), r.bed.Now()
		defer watch.Stop()
		if !wait.Sleep(ctx, margin) {
			return ctx.Err()
		}
		q := quorumTrial{runner: r, guest: g, trial: t, node: node}
		if err := q.run(ctx); err != nil {
			return err
		}
		if !wait.Sleep(ctx, margin) {
			return ctx.Err()
		}
		end, series := r.bed.Now(), watch.Stop()
		if err := r.bed.AwaitResponse(ctx, g); err != nil {
			return err
		}
		t.Events = []result.Event{
			{What: string(r.experiment.Fault)},
			{At: result.Round((q.repaired - q.at).Seconds()), What: result.EventRepair},
		}
		recordOutages(t, g.Echoes(begin, end), begin, end, q.at)
		return errors.Join(q.recordQuorum(series), recordWriters(t, series, q.at))
	})
}

// quorumTrial is one fault of a quorum experiment.
type quorumTrial struct {
	*runner
	guest *testbed.Guest
	trial *result.Trial
	node  string // the guest's node
	// majority are the nodes that must keep quorum, from the moment at until repaired.
	majority     []string
	at, repaired time.Duration
}

func (q *quorumTrial) run(ctx context.Context) (err error) {
	fault, victims := q.experiment.Fault, []string{q.node}
	switch fault {
	case result.LinkCut:
		q.majority = q.bed.Nodes()
	case result.MajorityOff:
		victims = q.bed.Others(q.node)
	default:
		q.majority = q.bed.Others(q.node)
		f, err := q.failover(ctx, q.guest, fault, q.node, q.trial, func(at time.Duration) error {
			if q.at = at; q.Cluster != nil { // an isolated node is out of the study's reach, too
				return q.checkMajority(ctx)
			}
			return cmp.Or(q.checkMinority(ctx), q.checkMajority(ctx))
		})
		q.repaired = f.PowerOn
		return err
	}
	q.trial.Node = strings.Join(victims, " ")
	if q.at, err = q.bed.Inject(ctx, fault, q.guest, victims...); err != nil {
		return err
	}
	if fault == result.MajorityOff {
		err = q.checkMinority(ctx)
	}
	wait.Sleep(ctx, q.at+holdFault-q.bed.Now())
	if err = cmp.Or(err, ctx.Err(), q.checkMajority(ctx)); err != nil {
		return err
	}
	q.repaired = q.bed.Now()
	if err := q.repair(ctx, q.guest, q.trial); err != nil {
		return err
	}
	if err := q.bed.AwaitResponse(ctx, q.guest); err != nil {
		return err
	}
	return q.checkLedger(ctx, q.guest, q.trial)
}

// write changes the comment of the guest's HA resource, which every node does by itself through the store.
func (q *quorumTrial) write(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	comment := fmt.Sprintf("written on %s at %s", node, q.bed.Now().Round(time.Millisecond))
	return q.bed.API(node).HASet(ctx, q.guest.ID.SID(), api.Edit{Set: map[string]string{"comment": comment}})
}

// checkMinority checks that the guest's node refuses a change from the first moment, notices that it has no quorum,
// and still serves its configuration.
func (q *quorumTrial) checkMinority(ctx context.Context) error {
	c, accepted := q.bed.API(q.node), 0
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

// checkMajority allows for the election of a new leader.
func (q *quorumTrial) checkMajority(ctx context.Context) error {
	for _, n := range q.majority {
		if err := testbed.Await(ctx, n+" to accept a change", holdFault,
			func(ctx context.Context) error { return q.write(ctx, n) }); err != nil {
			return err
		}
	}
	return nil
}

func (q *quorumTrial) recordQuorum(series map[string][]testbed.Sample) error {
	polls, quorate := 0, 0
	for _, n := range q.bed.Nodes() {
		samples := series[result.QuorumSeries+n]
		q.trial.SetSeries(result.QuorumSeries+n, changes(samples, q.at))
		for _, s := range samples {
			_, noticed := q.trial.Values[result.ReadOnlyS]
			switch {
			case s.At < q.at || s.At > q.repaired:
			case slices.Contains(q.majority, n):
				if polls++; s.Value == 1 {
					quorate++
				}
			case n == q.node && s.Value == 0 && !noticed:
				q.trial.Set(result.ReadOnlyS, (s.At - q.at).Seconds())
			}
		}
	}
	q.trial.Set(result.MajorityPct, 100*float64(quorate)/float64(polls))
	if q.experiment.Fault == result.LinkCut && quorate < polls {
		return fmt.Errorf("only %d of %d polls reported quorum, although the second network was up", quorate, polls)
	}
	return nil
}
