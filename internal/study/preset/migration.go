package preset

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
)

const (
	benchMemoryMiB = 512
	longMigrations = 100
	// After warmupMigrations migrations, the memory of the agents (Sauh's per-node daemons) must not grow by more than
	// the factor maxMemoryGrowth, which allows for noise.
	warmupMigrations = 20
	maxMemoryGrowth  = 1.1
	drainGuests      = 10
)

// migrationBenchmarks lists the experiments in their order. The drain is last, because its node stays in maintenance.
func migrationBenchmarks(runs int, insecure bool) []result.Spec {
	all := []result.Spec{
		{Name: "idle", Load: result.Idle},
		{Name: "transfers", Load: result.Transfers},
		{Name: "dirty-50", Load: result.Dirty, DirtyMiBPS: 50},
		{Name: "dirty-200", Load: result.Dirty, DirtyMiBPS: 200},
		{Name: "to-and-fro", Kind: result.Stress, Load: result.Writes, Runs: longMigrations},
		{Name: "drain", Kind: result.Drain, Guests: drainGuests, Runs: 1},
	}
	for i := range all {
		s := &all[i]
		s.Name, s.Storage, s.Insecure = "migration-"+s.Name, sharedDirectory, insecure
		if s.Kind == "" {
			s.Kind, s.Baseline, s.Runs = result.Migration, true, runs
		}
	}
	return all
}

func workloadOf(e *result.Experiment) string { return strings.TrimPrefix(e.Name, "migration-") }

// BenchNames are the benchmarks that BenchMigration can select.
func BenchNames() (names []string) {
	for _, s := range migrationBenchmarks(0, false) {
		names = append(names, workloadOf(&result.Experiment{Spec: s}))
	}
	return names
}

// BenchMigration compares live migration with bare QMP, o.Runs times for each workload that o.Only selects. What went
// wrong is in the result's Failures; an error means that there is no result.
func BenchMigration(ctx context.Context, o study.Options, insecure bool) (r BenchResult, err error) {
	for _, name := range o.Only {
		if !slices.Contains(BenchNames(), name) {
			return r, model.Invalidf("only", "unknown measurement %q: use %s", name, strings.Join(BenchNames(), ", "))
		}
	}
	if o.Runs < 1 {
		return r, model.Invalidf("runs", "at least one run is required, got %d", o.Runs)
	}
	o.MemoryMiB, o.Preset = benchMemoryMiB, &study.Preset{Name: "bench migration"}
	for i, s := range migrationBenchmarks(o.Runs, insecure) {
		if len(o.Only) == 0 || slices.Contains(o.Only, BenchNames()[i]) {
			o.Preset.Experiments = append(o.Preset.Experiments, s)
		}
	}
	out, err := run(ctx, o)
	if err != nil {
		return r, err
	}
	return BenchResult{Host: out.Journal.Host, Rows: benchRows(out.Study), Failures: out.Journal.Failures}, nil
}

func benchRows(s *result.Study) (rows []BenchRow) {
	for _, e := range s.Experiments {
		median := func(metric string) time.Duration {
			return time.Duration(e.Stats(metric).Median * float64(time.Millisecond))
		}
		switch {
		case len(e.Trials) == 0:
		case e.Kind == result.Migration:
			rows = append(rows,
				compareRuns(e, "longest gap", result.DowntimeMS, result.QMPDowntimeMS, result.TunedDowntimeMS),
				compareRuns(e, "total time", result.TotalMS, result.QMPTotalMS, result.TunedTotalMS))
		case e.Kind == result.Stress:
			rows = append(rows, judgeBackAndForth(e)...)
		case e.Status() == result.Done:
			rows = append(rows,
				judgeDrain(median(result.TotalMS), median(result.SingleMS), median(result.DowntimeMS))...)
		}
	}
	return rows
}

// BenchResult is what was measured.
type BenchResult struct {
	Host     journal.Host      `json:"host"`
	Rows     []BenchRow        `json:"rows"`
	Failures []journal.Failure `json:"failures,omitempty"`
}

// Passed reports whether something was measured, no target was missed and no step failed. An inconclusive ratio does
// not count as a miss.
func (r BenchResult) Passed() bool {
	return len(r.Rows) > 0 && len(r.Failures) == 0 &&
		!slices.ContainsFunc(r.Rows, func(r BenchRow) bool { return !r.Pass })
}

// BenchRow is one measured value with its target.
type BenchRow struct {
	Workload string   `json:"workload"`
	What     string   `json:"what"`
	Unit     string   `json:"unit"`
	Sauh     *float64 `json:"sauh,omitempty"` // the median of SauhRuns, if there are several
	Bare     *float64 `json:"hand,omitempty"` // the same by bare QMP, or for a container by bare LXC
	Ratio    *float64 `json:"ratio,omitempty"`
	Target   string   `json:"target"`
	Pass     bool     `json:"pass"`
	SauhRuns []int64  `json:"sauh_runs,omitempty"`
	BareRuns []int64  `json:"hand_runs,omitempty"`
	// Tuned is Bare with the CPU priority that Sauh gives to its guests. Ratio and TunedRatio divide the medians.
	Tuned      *float64 `json:"tuned,omitempty"`
	TunedRatio *float64 `json:"tuned_ratio,omitempty"`
	TunedRuns  []int64  `json:"tuned_runs,omitempty"`
	// Paired compares SauhRuns with TunedRuns pair by pair. The target applies to its interval.
	Paired *result.Ratio `json:"paired,omitempty"`
	// Stats describes the trials of a container benchmark.
	Stats *result.Stats `json:"stats,omitempty"`
}

// compareRuns compares a metric with bare QMP. The row fails if the interval lies above the target, or a trial failed.
func compareRuns(e *result.Experiment, what, metric, plain, tuned string) BenchRow {
	r := BenchRow{
		Workload: workloadOf(e), What: what, Unit: "ms",
		Target: fmt.Sprintf("≤ %g × with equal priority", result.BaselineRatio),
	}
	of := func(metric string) (median *float64, runs []int64) {
		for _, v := range e.Values(metric) {
			runs = append(runs, int64(v))
		}
		if runs != nil {
			median = number(e.Stats(metric).Median)
		}
		return median, runs
	}
	r.Sauh, r.SauhRuns = of(metric)
	r.Bare, r.BareRuns = of(plain)
	r.Tuned, r.TunedRuns = of(tuned)
	if r.Paired = e.Ratio(metric); r.Paired != nil && r.Bare != nil {
		r.Ratio, r.TunedRatio = number(*r.Sauh / *r.Bare), number(*r.Sauh / *r.Tuned)
		r.Pass = e.Status() == result.Done && r.Paired.Outcome != result.Missed
	}
	return r
}

func judgeBackAndForth(e *result.Experiment) []BenchRow {
	const workload = "to-and-fro"
	failed, checks := len(e.Errors()), result.Observed(result.Lost, e)
	lost := checks.Sum + result.Observed(result.Wrong, e).Sum
	var before, after float64
	if memory := e.Values(result.AgentsMiB); len(memory) >= warmupMigrations {
		before, after = memory[warmupMigrations-1], memory[len(memory)-1]
	}
	rows := []BenchRow{
		{
			Workload: workload, What: "moves that failed", Sauh: number(float64(failed)), Target: "0",
			Pass: e.Status() == result.Done,
		},
		{
			Workload: workload, What: "acknowledged records missing or wrong", Sauh: number(lost), Target: "0",
			Pass: lost == 0 && checks.N > 0,
		},
		{
			Workload: workload, What: "memory of all agents", Unit: "MiB", Sauh: number(math.Floor(after)),
			Target: fmt.Sprintf("%.0f MiB after %d migrations, no growth", before, warmupMigrations),
			Pass:   before > 0 && after <= maxMemoryGrowth*before,
		},
	}
	if gaps := e.Stats(result.DowntimeMS); gaps.N > 0 {
		rows = append(rows, BenchRow{
			Workload: workload, What: "longest gap", Unit: "ms", Sauh: &gaps.Max, Target: "< 1000 ms",
			Pass: gaps.Max < result.DowntimeLimitMS,
		})
	}
	return rows
}

// judgeDrain compares the duration of a drain with that of as many consecutive migrations.
func judgeDrain(took, single, gap time.Duration) []BenchRow {
	workload := fmt.Sprintf("drain of %d guests", drainGuests)
	return []BenchRow{
		{
			Workload: workload, What: "total time", Unit: "ms", Sauh: ms(took),
			Target: fmt.Sprintf("≤ %d ms, the sum of the individual migrations", single.Milliseconds()),
			Pass:   took <= single,
		},
		{
			Workload: workload, What: "longest gap", Unit: "ms", Sauh: ms(gap), Target: "< 1000 ms",
			Pass: gap < downtimeLimit,
		},
	}
}
