package preset

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/study"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil"
)

func TestDrainMustBeatSerialMigrationsWithDowntimeBelowASecond(t *testing.T) {
	for _, c := range []struct {
		name              string
		took, single, gap time.Duration
		total, longest    bool
	}{
		{"faster together", 8 * time.Second, 12 * time.Second, milli(400), true, true},
		{"slower together", 13 * time.Second, 12 * time.Second, milli(400), false, true},
		{"a guest stalled", 8 * time.Second, 12 * time.Second, time.Second, true, false},
	} {
		rows := judgeDrain(c.took, c.single, c.gap)
		if rows[0].Pass != c.total || rows[1].Pass != c.longest {
			t.Errorf("%s: total %v, gap %v", c.name, rows[0].Pass, rows[1].Pass)
		}
	}
}

func TestBenchmarkComparesAgainstEqualPriorityBaseline(t *testing.T) {
	e := &result.Experiment{
		Name: "migration-idle", Kind: result.Migration, Runs: 1, Trials: []result.Trial{{Values: map[string]float64{
			result.DowntimeMS: 110, result.QMPDowntimeMS: 50, result.TunedDowntimeMS: 100,
			result.TotalMS: 120, result.QMPTotalMS: 240, result.TunedTotalMS: 100,
		}}},
	}
	rows := benchRows(&result.Study{Experiments: []*result.Experiment{e}})
	const want = `{"workload":"idle","what":"longest gap","unit":"ms","sauh":110,"hand":50,"ratio":2.2,"target":"≤ ` +
		`1.1 × with equal priority",` +
		`"pass":true,"sauh_runs":[110],"hand_runs":[50],"tuned":100,"tuned_ratio":1.1,"tuned_runs":[100],` +
		`"paired":{"pairs":1,"median":1.1,"min":1.1,"max":1.1,"low":null,"high":null,"outcome":"inconclusive"}}`
	if got := string(testutil.Value(json.Marshal(rows[0]))(t)); got != want || rows[1].Paired.Median != 1.2 {
		t.Errorf("got %s, and %+v", got, rows[1].Paired)
	}
}

func TestBenchmarkFailsOnlyIfConfidenceIntervalExceedsTarget(t *testing.T) {
	for name, c := range map[string]struct {
		sauh    []float64 // against 100 ms; 0 is a failed trial
		outcome result.Outcome
		passed  bool
	}{
		"below":          {[]float64{90, 95, 100, 100, 105, 110}, result.Met, true},
		"around":         {[]float64{100, 130, 130, 130, 130, 130}, result.Inconclusive, true},
		"above":          {[]float64{111, 130, 130, 130, 130, 130}, result.Missed, false},
		"too few pairs":  {[]float64{130, 130}, result.Inconclusive, true},
		"a failed trial": {[]float64{90, 90, 90, 90, 90, 90, 0}, result.Inconclusive, false},
	} {
		e := &result.Experiment{Kind: result.Migration, Runs: len(c.sauh)}
		for _, v := range c.sauh {
			trial := result.Trial{Values: map[string]float64{
				result.DowntimeMS: 100, result.QMPDowntimeMS: 500, result.TunedDowntimeMS: 100,
				result.TotalMS: v, result.QMPTotalMS: 500, result.TunedTotalMS: 100,
			}}
			if v == 0 {
				trial.Error = "x"
			}
			e.Trials = append(e.Trials, trial)
		}
		r := BenchResult{Rows: benchRows(&result.Study{Experiments: []*result.Experiment{e}})}
		if got := r.Rows[1].Paired.Outcome; got != c.outcome || r.Passed() != c.passed {
			t.Errorf("%s: %s, passed %v", name, got, r.Passed())
		}
	}
}

func TestABenchmarkThatDoesNotExistIsRefused(t *testing.T) {
	o := study.Options{Only: []string{"tape"}, Runs: 1}
	_, storageErr := BenchStorage(t.Context(), o)
	_, migrationErr := BenchMigration(t.Context(), o, false)
	if !errors.Is(storageErr, model.ErrInvalid) || !errors.Is(migrationErr, model.ErrInvalid) {
		t.Errorf("got %v and %v", storageErr, migrationErr)
	}
}
