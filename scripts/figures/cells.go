package main

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/figure"
)

const missed = " **missed**"

func row(cells ...string) string {
	return strings.ReplaceAll("| "+strings.Join(cells, " | ")+" |", "|  |", "| |")
}

func header(cells ...string) []string {
	return []string{row(cells...), strings.Repeat("|---", len(cells)) + "|"}
}

// list is a table of rows with a label, a result and a target.
func list(title string, rows ...string) []string {
	return append(header(title, "Result", "Target"), rows...)
}

func marked(f figure.Figure) string {
	switch {
	case f.Name == kept:
		return kept
	case f.Missed:
		return f.Result() + missed
	default:
		return f.Result()
	}
}

func listed(label string, f figure.Figure) string { return row(label, marked(f), f.Target) }

// in returns a function that makes the row of a list from a figure of that area.
func (r *results) in(area string) func(label, name string) string {
	return func(label, name string) string { return listed(label, r.figure(area, name)) }
}

// metricUnit is the unit that the name of a metric ends with.
func metricUnit(metric string) string {
	for _, u := range [][2]string{{"_mib_per_s", "MiB/s"}, {"_ms", "ms"}, {"_s", "s"}, {"_mib", "MiB"}, {"_pct", "%"}} {
		if strings.HasSuffix(metric, u[0]) {
			return u[1]
		}
	}
	return ""
}

func (r *results) stats(from source, experiment, metric string) result.Stats {
	return r.experiment(from, experiment, metric).Stats(metric)
}

func (r *results) medianFigure(from source, experiment, metric string) figure.Figure {
	if r.omits(from.area) {
		return figure.Figure{Name: kept}
	}
	return figure.Of(metric, r.stats(from, experiment, metric).Median, metricUnit(metric))
}

func (r *results) medianIn(from source, experiment, metric string) string {
	return marked(r.medianFigure(from, experiment, metric))
}

func (r *results) median(experiment, metric string) string {
	return r.medianIn(fullStudy(), experiment, metric)
}

// spread is the median with the range.
func (r *results) spread(experiment, metric string) string {
	if r.omits(fullStudy().area) {
		return kept
	}
	s := r.stats(fullStudy(), experiment, metric)
	return fmt.Sprintf("%s %s (%s–%s)",
		figure.Number(s.Median), metricUnit(metric), figure.Number(s.Min), figure.Number(s.Max))
}

func outcome(o result.Outcome) string {
	switch o {
	case result.Met:
		return ""
	case result.Missed:
		return missed
	default:
		return " " + string(o)
	}
}

// ratio compares a metric with bare QMP.
func (r *results) ratio(from source, experiment, metric string) string {
	baseline := map[string]string{result.DowntimeMS: result.TunedDowntimeMS, result.TotalMS: result.TunedTotalMS}[metric]
	e := r.experiment(from, experiment, baseline)
	if e == nil {
		return kept
	}
	ratio := e.Ratio(metric)
	if ratio == nil {
		r.problem("The experiment %s has no pair of %s and %s: %s.", experiment, metric, baseline, from.remedy)
		return ""
	}
	return fmt.Sprintf("%.2f (%s)%s", ratio.Median, ratio.Interval(), outcome(ratio.Outcome))
}

// criteria are the cells of a storage's verdict.
func (r *results) criteria(storage string) (cells []string) {
	s := r.study(fullStudy())
	if s == nil {
		return []string{kept}
	}
	for _, v := range s.Verdicts() {
		for _, c := range v.Criteria {
			if v.Storage != storage || c.Measured == nil || c.Outcome == result.NotMeasured {
				continue
			}
			text, n := figure.Format(*c.Measured, c.Unit), figure.Number(float64(c.N))
			switch c.Unit {
			case "%": // not rounded up to 100
				text = fmt.Sprint(*c.Measured, " %")
			case "writes":
				text = figure.Number(*c.Measured) + " of " + n
			default:
				text += " (" + n + ")"
			}
			cells = append(cells, text+outcome(c.Outcome))
		}
	}
	if len(cells) < 4 {
		r.problem("The study has not measured all four criteria on the storage %s: %s.", storage, fullStudy().remedy)
	}
	return cells
}
