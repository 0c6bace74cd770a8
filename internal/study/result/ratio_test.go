package result

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"testing"

	"sauh.dev/sauh/internal/testutil"
)

// The ranks are those of the sign test's table of critical values, plus one. The last two are from exact binomial sums.
func TestIntervalRankMatchesSignTestTable(t *testing.T) {
	for n, want := range map[int]int{
		0: 0, 1: 0, MinPairs - 1: 0, MinPairs: 1, 8: 1, 9: 2, 11: 2, 12: 3, 16: 4, 17: 5, UsefulPairs: 6, 30: 10,
		50: 18, 100: 40, 1000: 469, 5000: 2431,
	} {
		if got := intervalRank(n); got != want {
			t.Errorf("%d pairs: rank %d, want %d", n, got, want)
		}
	}
}

// against100 pairs each value with a baseline of 100.
func against100(values ...float64) (pairs [][2]float64) {
	for _, v := range values {
		pairs = append(pairs, [2]float64{v, 100})
	}
	return pairs
}

func TestOutcomeDependsOnlyOnConfidenceInterval(t *testing.T) {
	for _, c := range []struct {
		name     string
		values   []float64
		interval string
		outcome  Outcome
	}{
		{"ends at the target", []float64{110, 90, 95, 100, 105, 100}, "0.90–1.10", Met},
		{"ends just above it", []float64{110.01, 90, 95, 100, 105, 100}, "0.90–1.11", Inconclusive},
		{"begins at it", []float64{110, 150, 150, 150, 150, 150}, "1.10–1.50", Inconclusive},
		{"begins above it", []float64{111, 150, 150, 150, 150, 150}, "1.11–1.50", Missed},
		{"five good pairs", []float64{50, 50, 50, 50, 50}, "too few pairs", Inconclusive},
		{"five bad pairs", []float64{300, 300, 300, 300, 300}, "too few pairs", Inconclusive},
		{"an outlier at each end", []float64{900, 101, 102, 103, 10, 104, 105, 106, 107}, "1.01–1.07", Met},
	} {
		if r := Compare(against100(c.values...)); r.Interval() != c.interval || r.Outcome != c.outcome {
			t.Errorf("%s: got %s, %s; want %s, %s", c.name, r.Interval(), r.Outcome, c.interval, c.outcome)
		}
	}
}

func TestTheIntervalCoversTheMedianOfSkewedRatios(t *testing.T) {
	const median, samples = 1.3, 2000
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	for name, ratio := range map[string]func() float64{
		"log-normal":  func() float64 { return median * math.Exp(0.5*random.NormFloat64()) },
		"exponential": func() float64 { return median * random.ExpFloat64() / math.Ln2 },
		"Pareto":      func() float64 { return median / 2 / (1 - random.Float64()) },
	} {
		// The exact coverage, from the binomial distribution.
		for n, want := range map[int]float64{MinPairs: 0.9688, 9: 0.9609, UsefulPairs: 0.9586} {
			covered := 0.0
			for range samples {
				pairs := make([][2]float64, n)
				for i := range pairs {
					baseline := 100 + 100*random.ExpFloat64()
					pairs[i] = [2]float64{baseline * ratio(), baseline}
				}
				if r := Compare(pairs); *r.Low <= median && median <= *r.High {
					covered++
				}
			}
			// That is over four standard errors, and less than the effect of a rank that is off by one.
			if got := covered / samples; math.Abs(got-want) > 0.02 {
				t.Errorf("%s, %d pairs: coverage %.3f, want %.3f", name, n, got, want)
			}
		}
	}
}

func TestRatioIsComputedPerTrial(t *testing.T) {
	e := &Experiment{}
	// The ratio of the medians would be 2.
	for _, v := range [][3]float64{{100, 100, 1}, {200, 50, 1}, {300, 300, 1}, {900, 0, 1}} {
		e.Trials = append(e.Trials, Trial{
			Values: map[string]float64{DowntimeMS: v[0], TunedDowntimeMS: v[1], QMPDowntimeMS: v[2], TotalMS: 1},
		})
	}
	summary := (&Study{Experiments: []*Experiment{e}}).Summary()
	got := string(testutil.Value(json.Marshal(summary.Experiments[0].Ratios))(t))
	want := `{"downtime_ms":{"pairs":3,"median":1,"min":1,"max":4,"low":null,"high":null,"outcome":"inconclusive"}}`
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestFailedTrialMakesPassingRatioInconclusive(t *testing.T) {
	for sauh, want := range map[float64][2]Outcome{100: {Met, Inconclusive}, 200: {Missed, Missed}} {
		e := &Experiment{}
		for range MinPairs + 1 {
			e.Trials = append(e.Trials, Trial{Values: map[string]float64{TotalMS: sauh, TunedTotalMS: 100}})
		}
		before := e.Ratio(TotalMS).Outcome
		e.Trials[0].Error = "x"
		if r := e.Ratio(TotalMS); [2]Outcome{before, r.Outcome} != want || r.Pairs != MinPairs {
			t.Errorf("%g ms: %s, then %+v; want %s", sauh, before, r, want)
		}
	}
}
