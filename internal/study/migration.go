package study

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

const (
	baselineStep = "comparison with bare QMP"
	// ledgerCheckInterval is the number of migrations between two checks of the ledger, which disturb the guest.
	ledgerCheckInterval = 20
)

// migration migrates a guest back and forth under a workload: a VM live, and a container with a restart.
func (r *runner) migration(ctx context.Context) error {
	e := r.experiment
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	if err := r.bed.Replicate(ctx, g, true); err != nil {
		return err
	}
	twinLoad, err := r.startTwin(ctx, g)
	if err != nil {
		return err
	}
	defer twinLoad.abort(ctx)
	load, err := r.startWorkload(ctx, g)
	if err != nil {
		return err
	}
	defer load.abort(ctx)
	return r.repeat(ctx, func(t *result.Trial) error {
		if e.Load != result.Idle {
			if err := r.bed.StartLedger(ctx, g); err != nil {
				return err
			}
		}
		if e.Load == result.Scattered {
			return r.migrateScattered(ctx, g, load, t)
		}
		if err := r.migrateAll(ctx, g, load, t); err != nil {
			return err
		}
		if e.Kind == result.Stress && r.Cluster == nil {
			t.Set(result.AgentsMiB, mib(r.bed.AgentMemory()))
		}
		var errs []error
		if r.lastTrial() {
			errs = append(errs, load.stop(ctx), r.baselineError(ctx, twinLoad.stop(ctx)))
		}
		if e.Load != result.Idle &&
			(r.lastTrial() || r.number()%ledgerCheckInterval == 0 || e.Load == result.Transfers) {
			errs = append(errs, r.checkLedger(ctx, g, t))
		}
		return errors.Join(errs...)
	})
}

// startTwin starts the bare-QMP guest with the experiment's workload. The workload is nil if there is no twin.
func (r *runner) startTwin(ctx context.Context, g *testbed.Guest) (*workload, error) {
	if !r.experiment.Baseline || r.noBaseline {
		return nil, nil
	}
	var load *workload
	twin, err := r.bed.Twin(ctx, g)
	if err == nil && r.experiment.Load != result.Idle {
		err = r.bed.StartLedger(ctx, twin)
	}
	if err == nil {
		load, err = r.startWorkload(ctx, twin)
	}
	return load, r.baselineError(ctx, err)
}

// baselineError turns a failure of the bare-QMP guest into a warning, if the preset allows that, and ends the
// comparison.
func (r *runner) baselineError(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case !r.preset.OptionalBaseline || ctx.Err() != nil:
		return fmt.Errorf("%s: %w", baselineStep, err)
	}
	r.noBaseline = true
	r.recorder.Warn(baselineStep, err)
	return nil
}

// method is one of the ways in which a trial migrates.
type method int

const (
	bySauh  method = iota
	byTuned        // the twin, with Sauh's CPU priority
	byPlain        // the twin, without it
)

// trialOrder returns the migrations of a trial with a baseline. together means that both guests are on one node.
//
// Sauh's migration and the tuned one are the pair. They follow each other in the same direction: the plain migration
// comes first only if it must bring the twin to the guest. The direction alternates with each trial, so the order
// within the pair changes with every second one. Four consecutive trials then have each order in each direction.
func trialOrder(number int, together bool) []method {
	pair := []method{bySauh, byTuned}
	if number/2%2 == 1 {
		slices.Reverse(pair)
	}
	if together {
		return append(pair, byPlain)
	}
	return append([]method{byPlain}, pair...)
}

// migrateAll migrates the guest and, for a baseline, its twin with and without priority.
func (r *runner) migrateAll(ctx context.Context, g *testbed.Guest, load *workload, t *result.Trial) error {
	var pair journal.Migration
	defer r.recorder.Edit(func(run *journal.Run) { run.Migrations = append(run.Migrations, pair) })
	var twinErr error // a failed migration leaves the twin unable to migrate again
	bare := func(m *journal.MigrationResult, prioritized bool, downtime, total string) error {
		if r.noBaseline || twinErr != nil {
			return nil
		}
		if *m, twinErr = r.bed.MigrateTwin(ctx, r.experiment.Insecure, prioritized); twinErr == nil {
			t.SetMS(downtime, m.Gap)
			t.SetMS(total, m.Total())
		}
		return r.baselineError(ctx, twinErr)
	}
	order := []method{bySauh}
	if r.experiment.Baseline && !r.noBaseline {
		node, err := r.bed.Where(ctx, g)
		if err != nil {
			return err
		}
		order = trialOrder(r.number(), node == r.bed.TwinNode())
	}
	errs := make([]error, len(order))
	for i, m := range order {
		switch m {
		case bySauh:
			pair.Sauh, errs[i] = r.migrateOnce(ctx, g, load, t)
		case byTuned:
			errs[i] = bare(&pair.Tuned, true, result.TunedDowntimeMS, result.TunedTotalMS)
		case byPlain:
			errs[i] = bare(&pair.Bare, false, result.QMPDowntimeMS, result.QMPTotalMS)
		}
	}
	return errors.Join(errs...)
}

// migrateOnce migrates the guest with Sauh and records what that cost.
func (r *runner) migrateOnce(
	ctx context.Context, g *testbed.Guest, load *workload, t *result.Trial,
) (m journal.MigrationResult, err error) {
	e := r.experiment
	if err := r.bed.AwaitInSync(ctx, g); err != nil {
		return m, err
	}
	if t.Node, t.Target, err = r.bed.MigrationNodes(ctx, g); err != nil {
		return m, err
	}
	// The sampling would put Sauh at a disadvantage against the baseline, and a stress test has no pauses.
	detailed := !e.Baseline && e.Kind != result.Stress && !e.Container && e.Load != result.Scattered
	measureLoad := load.watch(t)
	var source, target func() []testbed.Usage
	if detailed {
		source, target = r.bed.WatchUsage(t.Node), r.bed.WatchUsage(t.Target)
		defer source()
		defer target()
		wait.Sleep(ctx, testbed.Lead)
		err = ctx.Err()
	}
	if err == nil {
		m, err = r.bed.Migrate(ctx, g, t.Node, t.Target, e.Insecure)
	}
	if err != nil {
		r.recordFailedDowntime(g, m, t)
		return m, errors.Join(err, measureLoad(ctx, m))
	}
	if e.Container {
		t.SetMS(result.RestartDowntimeMS, m.Gap)
		t.SetMS(result.TotalMS, m.Total())
	} else {
		recordMigration(t, m)
	}
	if detailed {
		recordPing(t, m)
		recordUsage(t, m, source(), result.SourceCPUPct, result.SourceMiB)
		recordUsage(t, m, target(), result.TargetCPUPct, result.TargetMiB)
	}
	return m, measureLoad(ctx, m)
}

// recordFailedDowntime records the downtime of a live migration that has failed, if it already misses the criterion.
func (r *runner) recordFailedDowntime(g *testbed.Guest, m journal.MigrationResult, t *result.Trial) {
	if !r.experiment.Container {
		t.SetIfExceeded(result.DowntimeMS, r.bed.LongestOutage(g, m.Begin).Seconds()*1000, result.DowntimeLimitMS)
	}
}

// recordMigration splits the total time into the three phases of pre-copy and the rest.
func recordMigration(t *result.Trial, m journal.MigrationResult) {
	t.SetMS(result.DowntimeMS, m.Gap)
	t.SetMS(result.TotalMS, m.Total())
	t.Set(result.PingLossPct, 100*float64(m.Lost)/float64(m.Sent))
	if t.Rounds = m.Rounds; len(m.Rounds) == 0 || m.Copy == 0 {
		return
	}
	var sent int64
	var iterative time.Duration
	for i, round := range m.Rounds {
		sent += round.Bytes
		if i > 0 && round.Phase == string(migrate.PhasePrecopy) {
			iterative += time.Duration(round.MS) * time.Millisecond
		}
		t.Set(result.Rounds, float64(max(round.Round, round.LastRound)))
		if round.DirtyBytesPerSec > 0 { // QEMU counts it only once a second
			t.Set(result.DirtyMiBPS, max(t.Values[result.DirtyMiBPS], mib(round.DirtyBytesPerSec)))
		}
	}
	t.Set(result.SentMiB, mib(sent))
	live := max(0, m.Copy-m.Downtime)
	t.SetMS(result.FirstCopyMS, max(0, live-iterative))
	t.SetMS(result.IterativeMS, min(live, iterative))
	t.SetMS(result.StopCopyMS, m.Downtime)
	t.SetMS(result.OverheadMS, max(0, m.Total()-m.Copy))
}

func recordPing(t *result.Trial, m journal.MigrationResult) {
	var before, during, all []float64
	var series []result.Point
	for _, e := range m.Echo {
		ms := e.Trip.Seconds() * 1000
		switch {
		case e.Trip < 0:
			ms = -1
		case e.At < m.Begin:
			before = append(before, ms)
		case e.At <= m.End:
			during = append(during, ms)
		}
		if e.Trip >= 0 && e.At >= m.Begin {
			all = append(all, ms)
		}
		series = append(series, point(e.At-m.Begin, ms))
	}
	t.SetSeries(result.PingSeries, series)
	if len(before) > 0 && len(during) > 0 {
		t.Set(result.PingBeforeMS, result.Describe(before).Median)
		t.Set(result.PingDuringMS, result.Describe(during).Median)
		t.Set(result.PingMaxMS, slices.Max(all))
	}
}

// recordUsage records a node's CPU load in percent of one core, and its peak memory, as values and as series.
func recordUsage(t *result.Trial, m journal.MigrationResult, samples []testbed.Usage, cpuName, memoryName string) {
	var cpu, memory []result.Point
	var busy, span time.Duration
	for i := 1; i < len(samples); i++ {
		last, now := samples[i-1], samples[i]
		cpu = append(cpu, point(now.At-m.Begin, 100*float64(now.CPU-last.CPU)/float64(now.At-last.At)))
		memory = append(memory, point(now.At-m.Begin, mib(now.MemoryBytes)))
		if now.At > m.Begin && last.At < m.End {
			busy, span = busy+now.CPU-last.CPU, span+now.At-last.At
			t.Set(memoryName, max(t.Values[memoryName], mib(now.MemoryBytes)))
		}
	}
	t.Set(cpuName, 100*float64(busy)/float64(span))
	t.SetSeries(cpuName, cpu)
	t.SetSeries(memoryName, memory)
}

func point(at time.Duration, value float64) result.Point {
	return result.Point{result.Round(at.Seconds()), result.Round(value)}
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }
