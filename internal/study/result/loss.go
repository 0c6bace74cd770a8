package result

import "slices"

// The two write verification workloads by which data loss is judged. The ledger appends numbered records to a small
// disk. The integrity workload writes in parallel to random places of a disk that already holds data.
const (
	LedgerWorkload    = "ledger"
	IntegrityWorkload = "integrity"
)

// Evidence is what one workload found.
type Evidence struct {
	Name         string `json:"name"`
	Acknowledged int    `json:"acknowledged"`
	Lost         int    `json:"lost"`
	// Corrupt counts the ledger's wrong records, or the blocks that are inconsistent with the point in time that best
	// matches the disk.
	Corrupt int     `json:"corrupt"`
	Outcome Outcome `json:"outcome"`
}

// judgeLoss judges the data loss criterion. It is met only if every write verification workload of the study meets it.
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

// judgeLedger judges the ledger workload. It requires at least one recovery, because asynchronous replication would
// pass if only migrations were checked.
func (s *Study) judgeLedger(all []*Experiment) Evidence {
	w := Evidence{
		Name: LedgerWorkload, Acknowledged: sum(Acknowledged, all), Lost: sum(Lost, all), Corrupt: sum(Wrong, all),
	}
	// Results that have only the ledger keep the verdict of the release that wrote them, which ignores a migration that
	// failed before its check.
	writes := func(e *Experiment) bool {
		return e.InjectsFaults() || s.BothWorkloads && e.Load != "" && e.Load != Idle
	}
	w.Outcome = outcome(w.Lost+w.Corrupt == 0, failedWithout(all, Lost, writes))
	if w.Acknowledged == 0 || Observed(RecoveryS, all...).N == 0 {
		w.Outcome = worse(w.Outcome, NotMeasured)
	}
	return w
}

// judgeIntegrity judges the integrity workload. It requires a recovery under that workload, and a check for each kind
// of guest whose ledger was checked. The outcome is NotMeasured while an integrity experiment has not run yet; one that
// is skipped on this site is ignored.
func judgeIntegrity(all []*Experiment) Evidence {
	w := IntegrityOf(all...)
	checked := func(e *Experiment) bool { return Observed(IntegrityAcknowledged, e).Sum > 0 }
	recovered := func(e *Experiment) bool { return checked(e) && Observed(RecoveryS, e).N > 0 }
	unverified := func(e *Experiment) bool {
		if e.Load == ParallelWrites {
			return !checked(e) && e.Skipped == ""
		}
		return Observed(Acknowledged, e).N > 0 && !slices.ContainsFunc(all, func(other *Experiment) bool {
			return other.Container == e.Container && checked(other) && (recovered(other) || !failsOver(e))
		})
	}
	if !slices.ContainsFunc(all, recovered) || slices.ContainsFunc(all, unverified) {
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
	incomplete := failedWithout(all, IntegrityLost, func(e *Experiment) bool { return e.Load == ParallelWrites })
	if w.Outcome = outcome(w.Lost+w.Corrupt == 0, incomplete); w.Acknowledged == 0 {
		w.Outcome = worse(w.Outcome, NotMeasured)
	}
	return w
}

func sum(metric string, all []*Experiment) int { return int(Observed(metric, all...).Sum) }
