package demo

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/lab/report"
)

// The targets of the bench.
const (
	gapRatio   = 1.2
	totalRatio = 1.15
	// growth of the agents' memory that is noise.
	growth = 1.1
)

// BenchResult is what was measured.
type BenchResult struct {
	Host     report.Host      `json:"host"`
	Rows     []BenchRow       `json:"rows"`
	Failures []report.Failure `json:"failures,omitempty"`
}

// Passed says that something was measured, everything met its target and nothing went wrong.
func (r BenchResult) Passed() bool {
	return len(r.Rows) > 0 && len(r.Failures) == 0 && !slices.ContainsFunc(r.Rows, func(r BenchRow) bool { return !r.Pass })
}

// BenchRow is one number beside its target.
type BenchRow struct {
	Workload string   `json:"workload"`
	What     string   `json:"what"`
	Unit     string   `json:"unit"`
	Sauh     *float64 `json:"sauh,omitempty"` // the median of SauhRuns, if there are several
	Hand     *float64 `json:"hand,omitempty"` // the same by bare QMP
	Ratio    *float64 `json:"ratio,omitempty"`
	Target   string   `json:"target"`
	Pass     bool     `json:"pass"`
	SauhRuns []int64  `json:"sauh_runs,omitempty"`
	HandRuns []int64  `json:"hand_runs,omitempty"`
}

func compareGaps(workload string, pairs []report.Migration) BenchRow {
	return compareRuns(workload, "longest gap", gapRatio, pairs, func(m report.Move) time.Duration { return m.Gap })
}

func compareTotals(workload string, pairs []report.Migration) BenchRow {
	return compareRuns(workload, "total time", totalRatio, pairs, report.Move.Total)
}

// compareRuns compares medians. A move by Sauh that failed fails the row; one by hand that never ended is left out.
func compareRuns(workload, what string, limit float64, pairs []report.Migration, of func(report.Move) time.Duration) BenchRow {
	r := BenchRow{Workload: workload, What: what, Unit: "ms", Target: fmt.Sprintf("≤ %g × bare QMP", limit)}
	var sauh, hand []time.Duration
	whole := true
	for _, p := range pairs {
		if p.Sauh.Made() {
			sauh = append(sauh, of(p.Sauh))
			r.SauhRuns = append(r.SauhRuns, of(p.Sauh).Milliseconds())
		} else {
			whole = false
		}
		if p.Hand.Made() {
			hand = append(hand, of(p.Hand))
			r.HandRuns = append(r.HandRuns, of(p.Hand).Milliseconds())
		}
	}
	if len(sauh) > 0 {
		r.Sauh = ms(middle(sauh))
	}
	if len(hand) > 0 {
		r.Hand = ms(middle(hand))
	}
	if r.Sauh == nil {
		return r
	}
	if r.Hand == nil { // by hand it never arrived, so any arrival is better
		r.Pass = whole
		return r
	}
	r.Ratio = number(*r.Sauh / *r.Hand)
	r.Pass = whole && *r.Ratio <= limit
	return r
}

// judgeToAndFro: before and after are the agents' memory after the first part of the moves and after all, in bytes.
func judgeToAndFro(gaps []time.Duration, failed int, checks []report.LedgerCheck, before, after int64) []BenchRow {
	const workload = "to-and-fro"
	_, lost, wrong := report.Totals(checks)
	rows := []BenchRow{
		{Workload: workload, What: "moves that failed", Sauh: number(float64(failed)), Target: "0", Pass: failed == 0 && len(gaps) == longMoves},
		{Workload: workload, What: "acknowledged records missing or wrong", Sauh: number(float64(lost + wrong)), Target: "0", Pass: lost+wrong == 0 && len(checks) > 0},
		{Workload: workload, What: "memory of all agents", Unit: "MiB", Sauh: number(float64(after >> 20)), Target: fmt.Sprintf("%d MiB after %d migrations, no growth", before>>20, ledgerAfter)},
	}
	rows[2].Pass = before > 0 && float64(after) <= growth*float64(before)
	if len(gaps) > 0 {
		rows = append(rows, BenchRow{
			Workload: workload, What: "longest gap", Unit: "ms", Sauh: ms(slices.Max(gaps)), Target: "< 1000 ms", Pass: slices.Max(gaps) < longestGap,
		})
	}
	return rows
}
