package study

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

// recovery makes the guest's node fail, and measures the time until the guest responds from another one.
func (r *runner) recovery(ctx context.Context) error {
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	e := r.experiment
	return r.repeat(ctx, func(t *result.Trial) error {
		node, err := r.prepareFault(ctx, g)
		if err != nil {
			return err
		}
		if r.preset.LocalFilesGuest {
			if r.localFilesGuest, err = r.testbed.AddLocalFilesGuest(ctx, node, g); err != nil {
				return err
			}
			defer func() { r.localFilesGuest = nil }()
		}
		watch := r.testbed.Watch(g)
		defer watch.Stop()
		f, err := r.failover(ctx, g, e.Fault, node, t, nil)
		err = errors.Join(err, recordWriters(t, watch.Stop(), f.Fault))
		if err == nil && r.localFilesGuest != nil {
			err = r.localFilesGuest.Remove(ctx)
		}
		if err != nil {
			return err
		}
		return r.checkBystanders(ctx, g, t)
	})
}

// checkBystanders checks that the guests on the other nodes still respond, and have lost no write.
func (r *runner) checkBystanders(ctx context.Context, failed *testbed.Guest, t *result.Trial) error {
	for _, g := range r.testbed.Bystanders(failed) {
		var own result.Trial
		err := r.testbed.AwaitResponse(ctx, g)
		if err == nil {
			err = r.testbed.StartLedger(ctx, g)
		}
		if err == nil {
			err = r.checkLedger(ctx, g, &own)
		}
		// the verdict must count a bystander's lost writes, and must not treat an unchecked bystander as intact
		if err != nil {
			if t.Values[result.Lost] == 0 {
				delete(t.Values, result.Lost)
			}
			for name, v := range own.Values {
				t.Set(name, t.Values[name]+v)
			}
			return err
		}
	}
	return nil
}

// prepareFault places the guest, waits until it is time to inject the fault, and returns the node that is to fail.
func (r *runner) prepareFault(ctx context.Context, g *testbed.Guest) (string, error) {
	node, err := r.testbed.PrepareFault(ctx, g, r.experiment.Leader)
	if err != nil {
		return "", err
	}
	// The random delay puts the fault at any point between two renewals of the node's HA lease.
	delay := time.Second + rand.N(time.Second)
	// a sync has just finished; spread the trials evenly over the interval until the next one
	if g.Storage().Scheduled() {
		delay = testbed.SyncInterval * time.Duration(2*r.trialNumber()-1) / time.Duration(2*r.experiment.Runs)
	}
	wait.Sleep(ctx, delay)
	return node, ctx.Err()
}

// failover injects a fault, waits for the recovery, checks the data and repairs the fault. Of several failovers in
// one trial, the slowest is recorded.
func (r *runner) failover(
	ctx context.Context, g *testbed.Guest, fault result.Fault, node string, t *result.Trial,
	during func(time.Duration) error,
) (f journal.Failover, err error) {
	t.Node = node
	f, err = r.testbed.Failover(ctx, g, fault, node, during)
	if f.Fault > 0 {
		defer r.recorder.Edit(func(run *journal.Run) { run.Failovers = append(run.Failovers, f) })
	}
	if err != nil {
		t.SetIfExceeded(result.RecoveryS, r.testbed.LongestOutage(g, f.Fault).Seconds(), result.RecoveryLimitS)
		return f, err
	}
	if took := (f.Answered - f.Fault).Seconds(); took > t.Values[result.RecoveryS] {
		t.Target, t.FencedBy = f.To, string(f.FencedBy)
		t.Set(result.RecoveryS, took)
		t.Set(result.DetectionS, (f.Detected - f.Fault).Seconds())
		t.Set(result.FencingS, (f.Fenced - f.Detected).Seconds())
		t.Set(result.StartS, (f.Started - f.Fenced).Seconds())
		t.Set(result.BootS, (f.Answered - f.Started).Seconds())
	}
	if err := r.checkData(ctx, g, t); err != nil {
		return f, err
	}
	if r.localFilesGuest != nil { // check its recovery before the failed node returns
		to, err := r.localFilesGuest.AwaitRecovery(ctx)
		if err != nil {
			return f, err
		}
		r.testbed.Logf("guest %s, with an unused local disk, a local hook script and a local CD, was recovered on %s, "+
			"and its hook script ran there", r.localFilesGuest.ID, to)
	}
	f.PowerOn = r.testbed.Now()
	if err = r.repair(ctx, g, t); err == nil {
		f.Member = r.testbed.Now()
	}
	return f, err
}

// repair undoes the fault. It fails if the cluster has raised an HA alarm for the guest, which means that it ran on two
// nodes.
func (r *runner) repair(ctx context.Context, g *testbed.Guest, t *result.Trial) error {
	took, err := r.testbed.Repair(ctx)
	if err != nil {
		return err
	}
	t.Set(result.RejoinS, took.Seconds())
	st, err := r.testbed.API(r.testbed.Nodes()[0]).HAStatus(ctx)
	for _, alarm := range st.Alarms {
		if alarm.SID == g.SID() {
			return fmt.Errorf("the cluster raised an alarm: %s", alarm.Text)
		}
	}
	return err
}

// recordWriters records the number of processes that could write to the disk, and fails if there were two.
func recordWriters(t *result.Trial, series map[string][]testbed.Sample, zero time.Duration) error {
	samples := series[result.WritersSeries]
	for _, s := range samples {
		t.Set(result.Writers, max(t.Values[result.Writers], s.Value))
	}
	t.SetSeries(result.WritersSeries, changes(samples, zero))
	if n := t.Values[result.Writers]; n > 1 {
		return fmt.Errorf("%.0f processes could write to the guest's disk at the same time", n)
	}
	return nil
}

// changes keeps the first sample, each one that differs from its predecessor, and the last.
func changes(samples []testbed.Sample, zero time.Duration) (points []result.Point) {
	for i, s := range samples {
		if i == 0 || i == len(samples)-1 || s.Value != samples[i-1].Value {
			points = append(points, point(s.At-zero, s.Value))
		}
	}
	return points
}

// outageThreshold separates an outage from the jitter of a busy machine.
const outageThreshold = 100 * time.Millisecond

// recordOutages records when the guest responded in a period, and for how long it did not.
func recordOutages(t *result.Trial, echoes []journal.Echo, from, to, zero time.Duration) (outage time.Duration) {
	replies := []time.Duration{from, to}
	for _, e := range echoes {
		if e.Trip >= 0 && e.At+e.Trip < to {
			replies = append(replies, e.At+e.Trip)
		}
	}
	slices.Sort(replies)
	series := []result.Point{point(from-zero, 1)}
	for i, at := range replies[1:] {
		if gap := at - replies[i]; gap > outageThreshold {
			outage += gap
			series = append(series, point(replies[i]-zero, 0), point(at-zero, 1))
		}
	}
	t.SetSeries(result.GuestSeries, append(series, point(to-zero, 1)))
	t.Set(result.OutageS, outage.Seconds())
	return outage
}

// scheduledEvent is a fault of the availability experiment, or a migration if fault is empty.
type scheduledEvent struct {
	at    time.Duration
	fault result.Fault
}

// schedule returns the events that this site can inject and that leave time for a recovery before the experiment ends.
func (r *runner) schedule() []scheduledEvent {
	all := []scheduledEvent{
		{5 * time.Second, ""},
		{15 * time.Second, result.PowerCut},
		{105 * time.Second, result.CablePull},
		{195 * time.Second, result.Hang},
	}
	return slices.DeleteFunc(all, func(s scheduledEvent) bool {
		spec := r.experiment.Spec
		spec.Fault = cmp.Or(s.fault, spec.Fault)
		return s.at+45*time.Second > time.Duration(spec.Seconds)*time.Second || r.site.Check(spec) != nil
	})
}

// availability measures the share of a period in which the guest responds, under a schedule of faults. An event is
// delayed until the previous one has finished, and the period is extended until the last one has.
func (r *runner) availability(ctx context.Context) error {
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	return r.repeat(ctx, func(t *result.Trial) error {
		if _, err := r.testbed.PrepareFault(ctx, g, false); err != nil {
			return err
		}
		watch, begin := r.testbed.Watch(g), r.testbed.Now()
		defer watch.Stop()
		for _, s := range r.schedule() {
			if err := r.runEvent(ctx, g, s, begin, t); err != nil {
				return err
			}
		}
		if !wait.Sleep(ctx, begin+time.Duration(r.experiment.Seconds)*time.Second-r.testbed.Now()) {
			return ctx.Err()
		}
		end := r.testbed.Now()
		if err := r.testbed.AwaitResponse(ctx, g); err != nil {
			return err
		}
		outage := recordOutages(t, g.Echoes(begin, end), begin, end, begin)
		t.Set(result.UptimePct, 100*(1-float64(outage)/float64(end-begin)))
		return recordWriters(t, watch.Stop(), begin)
	})
}

func (r *runner) runEvent(
	ctx context.Context, g *testbed.Guest, s scheduledEvent, begin time.Duration, t *result.Trial,
) error {
	event := func(at time.Duration, what string) {
		t.Events = append(t.Events, result.Event{At: result.Round((at - begin).Seconds()), What: what})
	}
	if s.fault == "" {
		from, to, err := r.testbed.MigrationNodes(ctx, g)
		wait.Sleep(ctx, begin+s.at-r.testbed.Now())
		if err = cmp.Or(err, ctx.Err()); err != nil {
			return err
		}
		m, err := r.testbed.Migrate(ctx, g, from, to, false)
		if event(m.Begin, result.EventMigration); err == nil {
			t.SetMS(r.experiment.DowntimeMetric(), m.LongestPingGap)
		} else {
			r.recordFailedDowntime(g, m, t)
		}
		return err
	}
	node, err := r.testbed.PrepareFault(ctx, g, false)
	wait.Sleep(ctx, begin+s.at-r.testbed.Now())
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	f, err := r.failover(ctx, g, s.fault, node, t, nil)
	event(f.Fault, string(s.fault))
	return err
}
