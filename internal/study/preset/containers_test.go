package preset

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/study/result"
)

func TestEachContainerTargetChecksItsOwnMetric(t *testing.T) {
	set := func(name, metric string, values ...float64) func(*result.Study) {
		return func(s *result.Study) {
			for i, v := range values {
				s.Find(name).Trials[i].Values[metric] = v
			}
		}
	}
	for name, c := range map[string]struct {
		change func(*result.Study)
		missed []string
	}{
		"at the limits":   {func(*result.Study) {}, nil},
		"one slow start":  {set("container-start", result.StartMS, 9000), nil},
		"slow starts":     {set("container-start", result.StartMS, 601, 601), []string{"request to first ping"}},
		"too much memory": {set("container-memory", result.OverheadMiB, 21, 21), []string{"overhead per container"}},
		"one slow recovery": {
			set("container-recovery", result.RecoveryS, 5.1), []string{"power cut to first ping, slowest"},
		},
		"a failed start": {func(s *result.Study) {
			s.Find("container-start").Trials[0].Error = "x"
		}, []string{"request to first ping"}},
		"no recovery": {
			func(s *result.Study) { s.Find("container-recovery").Trials = nil },
			[]string{"power cut to first ping, median", "power cut to first ping, slowest"},
		},
	} {
		s := &result.Study{}
		for _, spec := range containerBenchmarks(3) {
			e := &result.Experiment{Spec: spec}
			for range spec.Runs {
				e.Trials = append(e.Trials, result.Trial{Values: map[string]float64{
					result.StartMS: 600, result.Bare(result.StartMS): 100, result.RecoveryS: 5,
					result.OverheadMiB: 20, result.HelpersMiB: 18, result.ServicesMiB: 0, result.KernelMiB: 2,
					result.WriteMiBPS: 1, result.ReadMiBPS: 1, result.SyncWriteMS: 1, result.RandomReadMS: 1,
					result.ReadsPerS: 1, result.WritesPerS: 1,
				}})
			}
			s.Experiments = append(s.Experiments, e)
		}
		c.change(s)
		var missed []string
		for _, r := range containerRows(s) {
			if !r.Pass {
				missed = append(missed, r.What)
			}
		}
		if !slices.Equal(missed, c.missed) {
			t.Errorf("%s: missed %q, want %q", name, missed, c.missed)
		}
	}
}
