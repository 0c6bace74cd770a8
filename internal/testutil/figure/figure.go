// Package figure lets a benchmark report a result with its target. `make bench` collects these results, and
// scripts/figures puts them on the performance page.
//
// Invariant: a figure that misses its target fails its benchmark. Start reading with [Figure.Report].
package figure

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// FileVariable is the environment variable that names the file to which figures are appended, as lines of JSON.
const FileVariable = "SAUH_FIGURES"

// Figure is one benchmark result, with its baseline and target.
type Figure struct {
	// Name consists of parts that are separated by slashes. Write each as a literal, so that scripts/figures can check
	// that the figure exists without running its benchmark.
	Name  string  `json:"name"`
	Value float64 `json:"value"`
	Unit  string  `json:"unit,omitempty"`
	// Baseline has the same unit, and is 0 if there is none.
	Baseline float64 `json:"baseline,omitempty"`
	Target   string  `json:"target,omitempty"`
	Missed   bool    `json:"missed,omitempty"`
	// Statistic says how Value was chosen from N repetitions, which lie between Min and Max. N is 0 for a figure that
	// is not repeated.
	Statistic string  `json:"statistic,omitempty"`
	N         int     `json:"n,omitempty"`
	Min       float64 `json:"min,omitempty"`
	Max       float64 `json:"max,omitempty"`
	// Unmeasured marks a figure that has no value.
	Unmeasured bool `json:"unmeasured,omitempty"`
}

// Runs returns how often to repeat a measurement: usual, unless the environment variable SAUH_BENCH_RUNS is larger.
func Runs(usual int) int {
	asked, err := strconv.Atoi(cmp.Or(os.Getenv("SAUH_BENCH_RUNS"), "0"))
	if err != nil {
		log.Fatal("SAUH_BENCH_RUNS must be a whole number: ", err)
	}
	return max(usual, asked)
}

// Of returns a figure without a target.
func Of(name string, value float64, unit string) Figure {
	return Figure{Name: name, Value: value, Unit: unit}
}

// MS converts a duration to the unit of [Time].
func MS(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// Time returns a figure in milliseconds.
func Time(name string, d time.Duration) Figure { return Of(name, MS(d), "ms") }

// Median returns the median of repetitions, with their minimum and maximum. Without any, the figure is unmeasured.
func Median(name string, values []float64, unit string) Figure {
	s, n := slices.Sorted(slices.Values(values)), len(values)
	if n == 0 {
		return Figure{Name: name, Unit: unit, Unmeasured: true}
	}
	f := Of(name, (s[(n-1)/2]+s[n/2])/2, unit)
	f.Statistic, f.N, f.Min, f.Max = "median", n, s[0], s[n-1]
	return f
}

// Times is [Median] for durations.
func Times(name string, times []time.Duration) Figure {
	values := make([]float64, len(times))
	for i, d := range times {
		values[i] = MS(d)
	}
	return Median(name, values, "ms")
}

// Percentile returns the duration that percent of the times do not exceed, with their minimum and maximum.
func Percentile(name string, times []time.Duration, percent int) Figure {
	f := Times(name, times)
	if f.N > 0 {
		rank := (f.N*percent + 99) / 100
		f.Value, f.Statistic = MS(slices.Sorted(slices.Values(times))[rank-1]), fmt.Sprint("p", percent)
	}
	return f
}

// Lowest replaces a median by the minimum.
func (f Figure) Lowest() Figure {
	f.Value, f.Statistic = f.Min, "lowest"
	return f
}

// Highest replaces a median by the maximum.
func (f Figure) Highest() Figure {
	f.Value, f.Statistic = f.Max, "highest"
	return f
}

// Against sets the baseline. The limit of a later AtMost or AtLeast is a multiple of it.
func (f Figure) Against(baseline float64) Figure {
	f.Baseline = baseline
	if baseline <= 0 { // Report refuses it
		f.Baseline = math.NaN()
	}
	return f
}

// Want sets a target that the caller has checked.
func (f Figure) Want(target string, met bool) Figure {
	f.Target, f.Missed = target, !met || f.Unmeasured
	return f
}

// AtMost sets an upper limit.
func (f Figure) AtMost(limit float64) Figure {
	value, unit := f.comparedValue()
	return f.Want("≤ "+Format(limit, unit), value <= limit)
}

// AtLeast sets a lower limit.
func (f Figure) AtLeast(limit float64) Figure {
	value, unit := f.comparedValue()
	return f.Want("≥ "+Format(limit, unit), value >= limit)
}

// Within sets an upper limit for a Time without a baseline.
func (f Figure) Within(limit time.Duration) Figure { return f.AtMost(MS(limit)) }

func (f Figure) comparedValue() (value float64, unit string) {
	if f.Baseline != 0 {
		return f.Value / f.Baseline, "×"
	}
	return f.Value, f.Unit
}

// Report logs and records the figure, and fails the test if it misses its target or is not a finite number.
func (f Figure) Report(t testing.TB) {
	t.Helper()
	if t.Log(f); f.Missed {
		t.Fail()
	}
	if err := Append(os.Getenv(FileVariable), f); err != nil {
		t.Errorf("record %s: %v", f.Name, err)
	}
}

// Append adds v to a file as a line of JSON. Without a path, it only checks that v can be encoded.
func Append(path string, v any) error {
	line, err := json.Marshal(v)
	if err != nil || path == "" {
		return err
	}
	file, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = file.Write(append(line, '\n'))
	return errors.Join(err, file.Close())
}

// Result is the value with its interval and baseline, as in "5.6 s (5.1–6, median of 3) = 1.14 × 4.9 s".
func (f Figure) Result() string {
	if f.Unmeasured {
		return "not measured"
	}
	text := Format(f.Value, f.Unit)
	if f.N == 1 {
		text += " (one run)"
	} else if f.N > 1 {
		scale := 1.0 // the interval has the unit of the value
		if inSeconds(f.Value, f.Unit) {
			scale = 1000
		}
		text += fmt.Sprintf(" (%s–%s, %s of %s)", Number(f.Min/scale), Number(f.Max/scale), f.Statistic,
			Number(float64(f.N)))
	}
	if f.Baseline != 0 {
		text += fmt.Sprintf(" = %s %s", Format(f.comparedValue()), Format(f.Baseline, f.Unit))
	}
	return text
}

func inSeconds(value float64, unit string) bool { return unit == "ms" && value >= 1000 }

func (f Figure) String() string {
	text := f.Name + ": " + f.Result()
	if f.Target != "" {
		text += "; target " + f.Target
	}
	if f.Missed {
		text += "; MISSED"
	}
	return text
}

// Format prints a value with its unit. It changes 1000 ms or more to seconds.
func Format(value float64, unit string) string {
	if inSeconds(value, unit) {
		value, unit = value/1000, "s"
	}
	if unit == "1/s" {
		return Number(value) + "/s"
	}
	return strings.TrimSpace(Number(value) + " " + unit)
}

// Number rounds to three significant digits, but keeps all digits before the decimal point.
func Number(v float64) string {
	if math.Abs(v) < 100 {
		rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.3g", v), 64) // it parses whatever %g prints
		return strconv.FormatFloat(rounded, 'f', -1, 64)
	}
	text := fmt.Sprintf("%.0f", v)
	for i := len(text) - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}
