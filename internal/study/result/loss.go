package result

import "slices"

// The workloads by which data loss is judged.
const (
	LedgerWorkload    = "ledger"
	IntegrityWorkload = "integrity"
)

// Evidence is what one workload found.
type Evidence struct {
	Name         string `json:"name"`
	Acknowledged int    `json:"acknowledged"`
	Lost         int    `json:"lost"`
	// Corrupt counts the ledger's wrong records, or the blocks that fit no single instant of the disk.
	Corrupt int     `json:"corrupt"`
	Outcome Outcome `json:"outcome"`
}

// judgeLoss is met only if each workload of the study is.
func (s *Study) judgeLoss(all []*Experiment) Criterion {
	c := Criterion{Name: "data_loss", Target: "0", Unit: "writes", Outcome: Met}
	if c.Workloads = []Evidence{s.judgeLedger(all)}; s.BothWorkloads {
		c.Workloads = append(c.Workloads, judgeIntegrity(all))
	}
	damaged, measured := 0, Observed(RecoveryS, all...).N > 0
	for _, w := range c.Workloads {
		c.N, c.Outcome = c.N+w.Acknowledged, worse(c.Outcome, w.Outcome)
		damaged += w.Lost + w.Corrupt
		measured = measured && w.Acknowledged > 0 && w.Outcome != NotMeasured
	}
	if damaged > 0 || measured {
		c.Measured = new(float64(damaged))
	}
	return c
}

// judgeLedger needs a guest that lost its node: with only migrations, asynchronous replication would pass.
func (s *Study) judgeLedger(all []*Experiment) Evidence {
	w := Evidence{
		Name: LedgerWorkload, Acknowledged: sum(Acknowledged, all), Lost: sum(Lost, all), Corrupt: sum(Wrong, all),
	}
	// Results with only the ledger keep their released verdict, which ignores a migration that failed before its check.
	writes := func(e *Experiment) bool {
		return e.InjectsFaults() || s.BothWorkloads && e.Load != "" && e.Load != Idle
	}
	w.Outcome = outcome(w.Lost+w.Corrupt == 0, failedWithout(all, Lost, writes))
	if w.Acknowledged == 0 || Observed(RecoveryS, all...).N == 0 {
		w.Outcome = worse(w.Outcome, NotMeasured)
	}
	return w
}

// judgeIntegrity needs a recovery under this workload, and a check of each kind of guest whose ledger was checked. An
// experiment that has not run yet leaves the question open, and one that cannot run here does not.
func judgeIntegrity(all []*Experiment) Evidence {
	w := IntegrityOf(all...)
	checked := func(e *Experiment) bool { return Observed(IntegrityAcknowledged, e).Sum > 0 }
	recovered := func(e *Experiment) bool { return checked(e) && Observed(RecoveryS, e).N > 0 }
	open := func(e *Experiment) bool {
		if e.Load == Scattered {
			return !checked(e) && e.Skipped == ""
		}
		return Observed(Acknowledged, e).N > 0 && !slices.ContainsFunc(all, func(other *Experiment) bool {
			return other.Container == e.Container && checked(other) && (recovered(other) || !failsOver(e))
		})
	}
	if !slices.ContainsFunc(all, recovered) || slices.ContainsFunc(all, open) {
		w.Outcome = worse(w.Outcome, NotMeasured)
	}
	return w
}

// IntegrityOf is what the integrity workload found in these experiments, including their failed trials.
func IntegrityOf(all ...*Experiment) Evidence {
	w := Evidence{
		Name: IntegrityWorkload, Acknowledged: sum(IntegrityAcknowledged, all),
		Lost: sum(IntegrityLost, all), Corrupt: sum(IntegrityCorrupt, all),
	}
	gaps := failedWithout(all, IntegrityLost, func(e *Experiment) bool { return e.Load == Scattered })
	if w.Outcome = outcome(w.Lost+w.Corrupt == 0, gaps); w.Acknowledged == 0 {
		w.Outcome = worse(w.Outcome, NotMeasured)
	}
	return w
}

func sum(metric string, all []*Experiment) int { return int(Observed(metric, all...).Sum) }
