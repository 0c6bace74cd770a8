package result

import "testing"

// withIntegrity adds a migration (index 2) and a recovery (index 3) under the integrity workload, the second of the two
// write verification workloads.
func withIntegrity() *Study {
	s := passing()
	s.BothWorkloads = true
	for _, kind := range []Kind{Migration, Recovery} {
		v := values{Acknowledged: 1, Lost: 0, IntegrityAcknowledged: 50, IntegrityLost: 0, IntegrityCorrupt: 0}
		v[map[Kind]string{Migration: DowntimeMS, Recovery: RecoveryS}[kind]] = 100
		s.Experiments = append(s.Experiments, &Experiment{
			Name: string(kind) + "-integrity", Kind: kind, Storage: "a", Load: ParallelWrites, Runs: 1,
			Trials: []Trial{{Values: v}},
		})
	}
	return s
}

func TestDataLossCriterionRequiresBothWorkloads(t *testing.T) {
	set := func(i int, metric string, v float64) func(*Study) {
		return func(s *Study) { s.Experiments[i].Trials[0].Values[metric] = v }
	}
	for name, c := range map[string]struct {
		change func(*Study)
		want   Outcome
	}{
		"both are intact":          {func(*Study) {}, Met},
		"the ledger lost a write":  {set(1, Lost, 1), Missed},
		"the last write is lost":   {set(3, IntegrityLost, 1), Missed},
		"a block is corrupt":       {set(2, IntegrityCorrupt, 1), Missed},
		"nothing was written":      {set(3, IntegrityAcknowledged, 0), NotMeasured},
		"it was not selected":      {func(s *Study) { s.Experiments = s.Experiments[:2] }, NotMeasured},
		"it had no recovery":       {func(s *Study) { s.Experiments = s.Experiments[:3] }, NotMeasured},
		"its migration is pending": {func(s *Study) { s.Experiments[2].Trials = nil }, NotMeasured},
		"no container had it":      {func(s *Study) { s.Experiments[1].Container = true }, NotMeasured},
		"containers cannot run": {func(s *Study) {
			spec := Spec{Storage: "a", Load: ParallelWrites, Container: true}
			s.Experiments = append(s.Experiments, &Experiment{Spec: spec, Skipped: "x"})
		}, Met},
		"a disk was unreadable": {func(s *Study) {
			s.Experiments[2].Trials = append(s.Experiments[2].Trials, Trial{Error: "x", Values: values{Lost: 0}})
		}, Inconclusive},
		"a released result with a failed migration": {func(s *Study) {
			s.BothWorkloads, s.Experiments = false, s.Experiments[:2]
			s.Experiments[0].Load, s.Experiments[0].Trials = Writes, []Trial{{Error: "x"}}
		}, Met},
		"a ledger was unreadable after a migration": {func(s *Study) {
			s.Experiments[0].Load, s.Experiments[0].Trials = Writes, []Trial{{Error: "x"}}
		}, Inconclusive},
	} {
		s := withIntegrity()
		c.change(s)
		if got := s.Verdicts()[0].Loss(); got.Outcome != c.want || c.want == NotMeasured && got.Measured != nil {
			t.Errorf("%s: got %+v, want %s", name, got, c.want)
		}
	}
}

func TestDowntimeUnderTheIntegrityWorkloadCountsOnlyIfItMissesTheLimit(t *testing.T) {
	for downtime, want := range map[float64]float64{900: 200, 1000: 1000} {
		s := withIntegrity()
		s.Experiments[0].Trials[0].Values[DowntimeMS], s.Experiments[2].Trials[0].Values[DowntimeMS] = 200, downtime
		if got := s.Verdicts()[0].Criteria[1]; *got.Measured != want || (got.Outcome == Met) != (want < 1000) {
			t.Errorf("%v ms: got %v ms, %s", downtime, *got.Measured, got.Outcome)
		}
	}
}
