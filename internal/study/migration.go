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
	// ledgerCheckInterval is the number of migrations between two checks of the ledger. The ledger is the write
	// verification workload: a client writes numbered records to the guest's disk, and a check reads the acknowledged
	// ones back. That disturbs the guest, so it is not done after every migration.
	ledgerCheckInterval = 20
)

// migration migrates a guest back and forth under a workload. A VM is migrated live, and a container is restarted on
// the target. If the experiment has a baseline, an identical VM is also migrated with bare QMP commands, without Sauh.
func (r *runner) migration(ctx context.Context) error {
	e := r.experiment
	g, err := r.guest(ctx)
	if err != nil {
		return err
	}
	if err := r.testbed.Replicate(ctx, g, true); err != nil {
		return err
	}
	baselineLoad, err := r.startBaselineVM(ctx, g)
	if err != nil {
		return err
	}
	defer baselineLoad.abort(ctx)
	load, err := r.startWorkload(ctx, g)
	if err != nil {
		return err
	}
	defer load.abort(ctx)
	return r.repeat(ctx, func(t *result.Trial) error {
		if e.Load != result.Idle {
			if err := r.testbed.StartLedger(ctx, g); err != nil {
				return err
			}
		}
		if e.Load == result.ParallelWrites {
			return r.migrateWithParallelWrites(ctx, g, load, t)
		}
		if err := r.migrateAll(ctx, g, load, t); err != nil {
			return err
		}
		if e.Kind == result.Stress && r.Cluster == nil {
			t.Set(result.AgentsMiB, mib(r.testbed.AgentMemory()))
		}
		var errs []error
		if r.isLastTrial() {
			errs = append(errs, load.stop(ctx), r.baselineError(ctx, baselineLoad.stop(ctx)))
		}
		if e.Load != result.Idle &&
			(r.isLastTrial() || r.trialNumber()%ledgerCheckInterval == 0 || e.Load == result.Transfers) {
			errs = append(errs, r.checkLedger(ctx, g, t))
		}
		return errors.Join(errs...)
	})
}

// startBaselineVM starts the baseline VM and the experiment's workload in it. It returns a nil workload if the
// experiment has no baseline.
func (r *runner) startBaselineVM(ctx context.Context, g *testbed.Guest) (*workload, error) {
	if !r.experiment.Baseline || r.baselineDisabled {
		return nil, nil
	}
	var load *workload
	baselineVM, err := r.testbed.BaselineVM(ctx, g)
	if err == nil && r.experiment.Load != result.Idle {
		err = r.testbed.StartLedger(ctx, baselineVM)
	}
	if err == nil {
		load, err = r.startWorkload(ctx, baselineVM)
	}
	return load, r.baselineError(ctx, err)
}

// baselineError handles a failure of the baseline VM. If the preset makes the baseline optional, it records a warning,
// disables the baseline for the rest of the run and returns nil.
func (r *runner) baselineError(ctx context.Context, err error) error {
	switch {
	case err == nil:
		return nil
	case !r.preset.OptionalBaseline || ctx.Err() != nil:
		return fmt.Errorf("%s: %w", baselineStep, err)
	}
	r.baselineDisabled = true
	r.recorder.Warn(baselineStep, err)
	return nil
}

// migrationMethod is one of the ways in which a trial migrates a VM.
type migrationMethod int

const (
	bySauh           migrationMethod = iota
	byPrioritizedQMP                 // the baseline VM, with the CPU priority that Sauh gives to a migration target
	byPlainQMP                       // the baseline VM, with the default CPU priority
)

// trialOrder returns the order of the three migrations in a trial with a baseline. sameNode means that the guest and
// the baseline VM are on the same node.
//
// The report compares Sauh's migration with the prioritized QMP migration, so those two run back to back and in the
// same direction. The plain QMP migration comes first only if it is needed to bring the baseline VM to the guest's
// node. The direction alternates with every trial, and the order of the compared pair with every second trial, so four
// consecutive trials cover each order in each direction.
func trialOrder(number int, sameNode bool) []migrationMethod {
	pair := []migrationMethod{bySauh, byPrioritizedQMP}
	if number/2%2 == 1 {
		slices.Reverse(pair)
	}
	if sameNode {
		return append(pair, byPlainQMP)
	}
	return append([]migrationMethod{byPlainQMP}, pair...)
}

// migrateAll migrates the guest with Sauh. If the experiment has a baseline, it also migrates the baseline VM twice:
// with and without raised CPU priority.
func (r *runner) migrateAll(ctx context.Context, g *testbed.Guest, load *workload, t *result.Trial) error {
	var results journal.Migration
	defer r.recorder.Edit(func(run *journal.Run) { run.Migrations = append(run.Migrations, results) })
	var baselineErr error // after a failed migration, the baseline VM cannot migrate again
	migrateBaseline := func(m *journal.MigrationResult, prioritized bool, downtime, total string) error {
		if r.baselineDisabled || baselineErr != nil {
			return nil
		}
		if *m, baselineErr = r.testbed.MigrateBaselineVM(ctx, r.experiment.Insecure, prioritized); baselineErr == nil {
			t.SetMS(downtime, m.LongestPingGap)
			t.SetMS(total, m.Total())
		}
		return r.baselineError(ctx, baselineErr)
	}
	order := []migrationMethod{bySauh}
	if r.experiment.Baseline && !r.baselineDisabled {
		node, err := r.testbed.Owner(ctx, g)
		if err != nil {
			return err
		}
		order = trialOrder(r.trialNumber(), node == r.testbed.BaselineVMNode())
	}
	errs := make([]error, len(order))
	for i, m := range order {
		switch m {
		case bySauh:
			results.Sauh, errs[i] = r.migrateOnce(ctx, g, load, t)
		case byPrioritizedQMP:
			errs[i] = migrateBaseline(&results.Tuned, true, result.TunedDowntimeMS, result.TunedTotalMS)
		case byPlainQMP:
			errs[i] = migrateBaseline(&results.Bare, false, result.QMPDowntimeMS, result.QMPTotalMS)
		}
	}
	return errors.Join(errs...)
}

// migrateOnce migrates the guest with Sauh, and records the downtime, the duration and the effect on the workload.
func (r *runner) migrateOnce(
	ctx context.Context, g *testbed.Guest, load *workload, t *result.Trial,
) (m journal.MigrationResult, err error) {
	e := r.experiment
	if err := r.testbed.AwaitInSync(ctx, g); err != nil {
		return m, err
	}
	if t.Node, t.Target, err = r.testbed.MigrationNodes(ctx, g); err != nil {
		return m, err
	}
	// Sampling the nodes' CPU and memory usage would slow Sauh's migration but not the baseline's. It also needs an
	// idle period before the migration, which a stress test does not have.
	sampleUsage := !e.Baseline && e.Kind != result.Stress && !e.Container && e.Load != result.ParallelWrites
	recordWorkload := load.watch(t)
	var stopSourceSampling, stopTargetSampling func() []testbed.Usage
	if sampleUsage {
		stopSourceSampling, stopTargetSampling = r.testbed.WatchUsage(t.Node), r.testbed.WatchUsage(t.Target)
		defer stopSourceSampling()
		defer stopTargetSampling()
		wait.Sleep(ctx, testbed.ObserveBefore)
		err = ctx.Err()
	}
	if err == nil {
		m, err = r.testbed.Migrate(ctx, g, t.Node, t.Target, e.Insecure)
	}
	if err != nil {
		r.recordFailedDowntime(g, m, t)
		return m, errors.Join(err, recordWorkload(ctx, m))
	}
	if e.Container {
		t.SetMS(result.RestartDowntimeMS, m.LongestPingGap)
		t.SetMS(result.TotalMS, m.Total())
	} else {
		recordMigration(t, m)
	}
	if sampleUsage {
		recordPing(t, m)
		recordUsage(t, m, stopSourceSampling(), result.SourceCPUPct, result.SourceMiB)
		recordUsage(t, m, stopTargetSampling(), result.TargetCPUPct, result.TargetMiB)
	}
	return m, recordWorkload(ctx, m)
}

// recordFailedDowntime records the downtime of a failed live migration, but only if it already exceeds the downtime
// limit.
func (r *runner) recordFailedDowntime(g *testbed.Guest, m journal.MigrationResult, t *result.Trial) {
	if !r.experiment.Container {
		t.SetIfExceeded(result.DowntimeMS, r.testbed.LongestOutage(g, m.Begin).Seconds()*1000, result.DowntimeLimitMS)
	}
}

// recordMigration records the downtime and ping loss of a live migration, and splits its total time into the first
// memory pass, the iterative passes, stop-and-copy, and the overhead outside QEMU's migration.
func recordMigration(t *result.Trial, m journal.MigrationResult) {
	t.SetMS(result.DowntimeMS, m.LongestPingGap)
	t.SetMS(result.TotalMS, m.Total())
	t.Set(result.PingLossPct, 100*float64(m.Lost)/float64(m.Sent))
	if t.Rounds = m.Rounds; len(m.Rounds) == 0 || m.CopyTime == 0 {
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
		if round.DirtyBytesPerSec > 0 { // QEMU updates the dirty rate only once a second
			t.Set(result.DirtyMiBPS, max(t.Values[result.DirtyMiBPS], mib(round.DirtyBytesPerSec)))
		}
	}
	t.Set(result.SentMiB, mib(sent))
	precopy := max(0, m.CopyTime-m.Downtime)
	t.SetMS(result.FirstCopyMS, max(0, precopy-iterative))
	t.SetMS(result.IterativeMS, min(precopy, iterative))
	t.SetMS(result.StopCopyMS, m.Downtime)
	t.SetMS(result.OverheadMS, max(0, m.Total()-m.CopyTime))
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
