package result

import (
	"slices"
)

// The limits of the success criteria for downtime and recovery time.
const (
	DowntimeLimitMS = 1000
	RecoveryLimitS  = 120
)

// The targets for a container: its additional start time compared with bare LXC, the node's memory overhead per
// container, and the time from a power cut to its first reply if the node has a BMC.
const (
	ContainerStartLimitMS     = 500
	ContainerOverheadLimitMiB = 20
	ContainerRecoveryLimitS   = 5
)

// Outcome is the judgment of a criterion.
type Outcome string

// The outcomes. Inconclusive means that a trial failed before it had measured the criterion, or that a [Ratio] is too
// uncertain.
const (
	Met          Outcome = "met"
	NotMeasured  Outcome = "not measured"
	Inconclusive Outcome = "inconclusive"
	Missed       Outcome = "missed"
)

// Criterion is the result of one success criterion (quorum, downtime, recovery or data loss) for one storage.
type Criterion struct {
	Name   string `json:"name"`
	Target string `json:"target"`
	Unit   string `json:"unit"`
	// Measured is the share of quorate polls, the longest downtime, the slowest recovery, or the number of
	// acknowledged writes that were lost or wrong, where a corrupt block counts as one.
	// N counts the polls, migrations, recoveries or writes.
	Measured *float64 `json:"measured"`
	N        int      `json:"n"`
	Outcome  Outcome  `json:"outcome"`
	// Workloads are the results of the write verification workloads, for the data loss criterion: first the ledger
	// (sequential numbered records), then the integrity workload (parallel random writes) if the study has it.
	Workloads []Evidence `json:"workloads,omitempty"`
}

// Verdict judges one storage.
type Verdict struct {
	Storage string `json:"storage"`
	Type    string `json:"type"`
	// Outcome is the worst of the criteria.
	Outcome Outcome `json:"outcome"`
	// Criteria are quorum, downtime, recovery and data loss, in this order.
	Criteria []Criterion `json:"criteria"`
}

// Loss is the criterion on data loss.
func (v Verdict) Loss() Criterion { return v.Criteria[3] }

// Verdicts judges each storage that has an experiment.
func (s *Study) Verdicts() []Verdict {
	all := []Verdict{}
	for _, storage := range s.Environment.Storages {
		on := s.Select(func(e *Experiment) bool { return e.Storage == storage.Name })
		if len(on) == 0 {
			continue
		}
		v := Verdict{Storage: storage.Name, Type: storage.Type, Outcome: Met, Criteria: []Criterion{
			judgeQuorum(on),
			judgeLongest(Criterion{Name: "downtime", Target: "< 1000", Unit: "ms"}, on, DowntimeMS, DowntimeLimitMS,
				migrates),
			judgeLongest(Criterion{Name: "recovery", Target: "< 120", Unit: "s"}, on, RecoveryS, RecoveryLimitS,
				failsOver),
			s.judgeLoss(on),
		}}
		for _, c := range v.Criteria {
			v.Outcome = worse(v.Outcome, c.Outcome)
		}
		all = append(all, v)
	}
	return all
}

func judgeQuorum(all []*Experiment) Criterion {
	c := Criterion{Name: "quorum", Target: "100", Unit: "%", Outcome: NotMeasured}
	quorate := 0
	for _, e := range all {
		c.N, quorate = c.N+e.Polls, quorate+e.Quorate
	}
	if c.N > 0 {
		c.Measured, c.Outcome = new(Round(100*float64(quorate)/float64(c.N))), outcome(quorate == c.N, false)
	}
	return c
}

// migrates reports whether the experiment has live migrations.
func migrates(e *Experiment) bool {
	return !e.Container && slices.Contains([]Kind{Migration, Stress, Drain, Availability}, e.Kind)
}

func failsOver(e *Experiment) bool {
	return e.InjectsFaults() && e.Fault != LinkCut && e.Fault != MajorityOff
}

// judgeLongest compares the largest value of a metric with its limit. Every trial of a relevant experiment must yield
// it.
func judgeLongest(
	c Criterion, all []*Experiment, metric string, limit float64, relevant func(*Experiment) bool,
) Criterion {
	stats := Observed(metric, all...)
	// The integrity experiments load the disk on purpose, so their times are reported only if they exceed the limit or
	// there are no others.
	timed := slices.DeleteFunc(slices.Clone(all), func(e *Experiment) bool { return e.Topic() == IntegrityWorkload })
	if own := Observed(metric, timed...); own.N > 0 && stats.Max < limit {
		stats = own
	}
	incomplete := failedWithout(all, metric, relevant)
	c.N, c.Outcome = stats.N, outcome(stats.Max < limit, incomplete)
	if stats.N > 0 {
		c.Measured = &stats.Max
	} else if !incomplete {
		c.Outcome = NotMeasured
	}
	return c
}

// failedWithout reports whether a trial of a relevant experiment failed before it had measured a metric.
func failedWithout(all []*Experiment, metric string, relevant func(*Experiment) bool) bool {
	return slices.ContainsFunc(all, func(e *Experiment) bool {
		return relevant(e) && slices.ContainsFunc(e.Trials, func(t Trial) bool {
			_, measured := t.Values[metric]
			// An availability trial has several failovers, and can fail after the first.
			return t.Error != "" && (!measured || e.Kind == Availability && metric != DowntimeMS)
		})
	})
}

func outcome(withinLimit, incomplete bool) Outcome {
	switch {
	case !withinLimit:
		return Missed
	case incomplete:
		return Inconclusive
	}
	return Met
}

func worse(a, b Outcome) Outcome {
	order := []Outcome{Met, NotMeasured, Inconclusive, Missed}
	return order[max(slices.Index(order, a), slices.Index(order, b))]
}
