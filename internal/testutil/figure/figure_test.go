package figure

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

type fakeTest struct {
	testing.TB
	logged string
	failed bool
}

func (*fakeTest) Helper()                 {}
func (f *fakeTest) Log(args ...any)       { f.logged = fmt.Sprint(args...) }
func (f *fakeTest) Fail()                 { f.failed = true }
func (f *fakeTest) Errorf(string, ...any) { f.failed = true }

func TestReportRecordsMeasurementAndFailsOnMissedTarget(t *testing.T) {
	path := filepath.Join(t.TempDir(), "figures")
	t.Setenv(FileVariable, path)
	all := map[string]Figure{
		"a: 0.0441 ms":                               Time("a", 44123*time.Nanosecond),
		"a: 1,234,568/s":                             Of("a", 1234567.8, "1/s"),
		"a: 1 s; target ≤ 1 s":                       Time("a", time.Second).Within(time.Second),
		"a: 1.2 s; target ≤ 60 ms; MISSED":           Time("a", 1200*time.Millisecond).Within(60 * time.Millisecond),
		"a: 5.6 s = 1.14 × 4.9 s; target ≤ 1.3 ×":    Of("a", 5600, "ms").Against(4900).AtMost(1.3),
		"a: 70 MiB = 0.7 × 100 MiB; target ≥ 0.7 ×":  Of("a", 70, "MiB").Against(100).AtLeast(0.7),
		"a: 70 = 0.7 × 100; target ≥ 0.8 ×; MISSED":  Of("a", 70, "").Against(100).AtLeast(0.8),
		"a: 0.5 = 2 × 0.25; target ≤ 1.5 ×; MISSED":  Of("a", 0.5, "").Against(0.25).AtMost(1.5),
		"a: 3 elections; target none at all; MISSED": Of("a", 3, "elections").Want("none at all", false),

		"a: 1.1 s (0.9–2, median of 4)": Median("a", []float64{2000, 900, 1200, 1000}, "ms"),
		"a: 900 ms (900–2,000, lowest of 2) = 3 × 300 ms": Median("a", []float64{2000, 900},
			"ms").Lowest().Against(300),
		"a: 7 (5–7, highest of 2); target ≤ 6; MISSED": Median("a", []float64{5, 7}, "").Highest().AtMost(6),
		"a: 3 s (1–4, p75 of 4)":                       Percentile("a", []time.Duration{4e9, 1e9, 3e9, 2e9}, 75),
		"a: 1 s (one run)":                             Times("a", []time.Duration{time.Second}),
		"a: not measured; target ≤ 1 s; MISSED":        Times("a", nil).Within(time.Second),
	}
	for want, f := range all {
		var test fakeTest
		if f.Report(&test); test.logged != want || test.failed != strings.HasSuffix(want, "MISSED") {
			t.Errorf("got %q, failed: %v; want %q", test.logged, test.failed, want)
		}
	}
	for _, f := range []Figure{Of("a", math.NaN(), ""), Of("a", math.Inf(1), ""), Of("a", 1, "").Against(0).AtMost(2)} {
		var test fakeTest
		if f.Report(&test); !test.failed {
			t.Errorf("%v passes", f)
		}
	}
	if text, err := os.ReadFile(path); err != nil || strings.Count(string(text), "\n") != len(all) {
		t.Errorf("got %v and these lines, want %d:\n%s", err, len(all), text)
	}
}
