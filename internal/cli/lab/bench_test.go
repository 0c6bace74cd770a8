package lab

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/study/preset"
	"sauh.dev/sauh/internal/study/result"
)

func TestBenchmarkReportsInconclusiveResult(t *testing.T) {
	row := func(workload string, pairs ...[2]float64) preset.BenchRow {
		r := result.Compare(pairs)
		return preset.BenchRow{Workload: workload, Ratio: new(0.5), Paired: r, Pass: r.Outcome != result.Missed}
	}
	six := func(sauh float64) [][2]float64 { return slices.Repeat([][2]float64{{sauh, 100}}, 6) }
	table := func(rows ...preset.BenchRow) string {
		var b strings.Builder
		printBench(&b, preset.BenchResult{Rows: rows}, true)
		return strings.Join(strings.Fields(b.String()), " ")
	}
	met, missed := row("idle", six(100)...), row("transfers", six(130)...)
	wide, few := row("dirty-50", append(six(130), [2]float64{90, 100})...), row("dirty-200", six(50)[:2]...)
	got := table(met, missed, wide, wide, few, preset.BenchRow{Workload: "drain", Pass: true})
	for _, want := range []string{
		"1.00 × 1.00–1.00 6 - pass", "1.30 × 1.30–1.30 6 - FAIL", "1.30 × 0.90–1.30 7 - inconclusive",
		"0.50 × too few pairs 2 - inconclusive", "1 met, 1 missed, 3 inconclusive.", "cannot tell",
		"sudo sauh bench migration --only dirty-50,dirty-200 --runs 28 --insecure",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("want %q in: %s", want, got)
		}
	}
	if got := table(met); !strings.HasSuffix(got, "equal priority: 1 met.") {
		t.Errorf("got %s", got)
	}
}
