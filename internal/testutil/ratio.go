package testutil

import (
	"testing"
	"time"

	"sauh.dev/sauh/internal/testutil/figure"
)

// Ratio benchmarks work and fails if it takes more than limit times as long as baseline. The two run alternately and
// the fastest run of each counts, so the result depends little on the machine's speed and load. The figure has
// the benchmark's name.
func Ratio(b *testing.B, limit float64, baseline, work func()) {
	b.Helper()
	timed := func(f func()) time.Duration {
		start := time.Now()
		f()
		return time.Since(start)
	}
	base, took := timed(baseline), []time.Duration{timed(work)}
	for b.Loop() {
		b.StopTimer()
		base = min(base, timed(baseline))
		b.StartTimer()
		took = append(took, timed(work))
	}
	figure.Times(b.Name(), took).Lowest().Against(figure.MS(base)).AtMost(limit).Report(b)
}
