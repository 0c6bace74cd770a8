package main

import (
	"fmt"
	"strings"

	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/testutil/figure"
)

const (
	missed      = " **missed**"
	failedTrial = " **a trial failed**"
)

// cell is a result with its origin, or a fixed text.
type cell struct {
	text    string
	from    origin
	missing bool
}

type table struct {
	columns []string
	rows    [][]cell
}

func newTable(columns ...string) table { return table{columns: columns} }

func (t table) with(rows ...[]cell) table {
	t.rows = append(t.rows, rows...)
	return t
}

func row(label string, cells ...cell) []cell { return append([]cell{{text: label}}, cells...) }

// list is a table of rows with a label, a result and a target.
func list(title string, rows ...[]cell) table {
	return newTable(title, "Result", "Target").with(rows...)
}

func (m measurement) cell() cell {
	c := cell{text: m.Result(), from: m.from, missing: m.from == origin{}}
	if m.Missed {
		c.text += missed
	}
	return c
}

func listRow(label string, m measurement) []cell { return row(label, m.cell(), cell{text: m.Target}) }

// figureRow returns the row of a list for the named figure (a benchmark result).
func (r *results) figureRow(label, name string) []cell { return listRow(label, r.figure(name)) }

// metricUnit is the unit that the name of a metric ends with.
func metricUnit(metric string) string {
	for _, u := range [][2]string{{"_mib_per_s", "MiB/s"}, {"_ms", "ms"}, {"_s", "s"}, {"_mib", "MiB"}, {"_pct", "%"}} {
		if strings.HasSuffix(metric, u[0]) {
			return u[1]
		}
	}
	return ""
}

func (r *results) metric(dir, experiment, metric string) measurement {
	e, from := r.experiment(dir, experiment, metric)
	if e == nil {
		return measurement{}
	}
	return measurement{Figure: figure.Median(metric, e.Values(metric), metricUnit(metric)), from: from}
}

func (r *results) medianIn(dir, experiment, metric string) cell {
	c := r.metric(dir, experiment, metric).cell()
	if !c.missing && r.studies[dir].Find(experiment).Status() == result.Failed {
		c.text += failedTrial
	}
	return c
}

func (r *results) median(experiment, metric string) cell {
	return r.medianIn(fullStudy, experiment, metric)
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

// ratio compares a metric of Sauh's migrations with that of the same migrations driven by plain QMP commands.
func (r *results) ratio(dir, experiment, metric string) cell {
	baseline := map[string]string{
		result.DowntimeMS: result.TunedDowntimeMS, result.TotalMS: result.TunedTotalMS,
	}[metric]
	e, from := r.experiment(dir, experiment, baseline)
	if e == nil || e.Ratio(metric) == nil {
		return cell{missing: true}
	}
	ratio := e.Ratio(metric)
	text := fmt.Sprintf("%.2f (%s, %d pairs)%s", ratio.Median, ratio.Interval(), ratio.Pairs, outcome(ratio.Outcome))
	if e.Status() == result.Failed {
		text += failedTrial
	}
	return cell{text: text, from: from}
}

// criteria returns a storage's four cells in the study's verdict: quorum, downtime, recovery and lost writes.
func (r *results) criteria(storage string) (cells []cell) {
	s, from := r.study(fullStudy)
	if s == nil {
		return []cell{{missing: true}}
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
			cells = append(cells, cell{text: text + outcome(c.Outcome), from: from})
		}
	}
	if len(cells) < 4 {
		return []cell{{missing: true}}
	}
	return cells
}
