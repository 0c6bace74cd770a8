package rrd

import (
	"maps"
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"pgregory.net/rapid"
)

// sample is one raw measurement.
type sample struct {
	at time.Time
	v  float64
}

// expectedRows computes the expected result of [Series.Rows] from all raw measurements.
func expectedRows(all []sample, now time.Time, f Frame, greatest bool) map[int64]float64 {
	sum, most, count := map[int64]float64{}, map[int64]float64{}, map[int64]float64{}
	end := now.Unix() - now.Unix()%f.Step
	for _, x := range all {
		at := x.at.Unix() - x.at.Unix()%f.Step
		if at >= end || at < end-int64(f.Rows)*f.Step {
			continue
		}
		if count[at] == 0 {
			most[at] = x.v
		}
		sum[at], most[at], count[at] = sum[at]+x.v, max(most[at], x.v), count[at]+1
	}
	if greatest {
		return most
	}
	for at, n := range count {
		sum[at] /= n
	}
	return sum
}

// valuesByTime returns the values of the non-empty rows by time.
func valuesByTime(rows []Row) map[int64]float64 {
	out := map[int64]float64{}
	for _, r := range rows {
		if v, ok := r.Values["v"]; ok {
			out[r.At] = v
		}
	}
	return out
}

// rounded rounds rows to the precision of a series.
func rounded(rows map[int64]float64) map[int64]float64 {
	out := map[int64]float64{}
	for at, v := range rows {
		out[at] = float64(float32(v))
	}
	return out
}

// drawSamples generates measurements starting at from, with gaps from seconds to weeks.
func drawSamples(t *rapid.T, from time.Time) (all []sample, end time.Time) {
	gaps := []time.Duration{
		time.Second, 10 * time.Second, 10 * time.Second, time.Minute, 20 * time.Minute, 7 * time.Hour,
		9 * 24 * time.Hour,
	}
	for range rapid.IntRange(1, 80).Draw(t, "measurements") {
		all = append(all, sample{from, float64(rapid.IntRange(-1000, 1000).Draw(t, "value"))})
		from = from.Add(rapid.SampledFrom(gaps).Draw(t, "gap"))
	}
	return all, from
}

func TestFramesShowAveragesMaximaAndGaps(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		all, now := drawSamples(t, noon.Add(time.Duration(rapid.IntRange(0, 1e6).Draw(t, "start"))*time.Second))
		readAt := rapid.IntRange(0, len(all)).Draw(t, "samples before the first read")
		var s Series
		for i, x := range all {
			s.Add(x.at, map[string]float64{"v": x.v})
			if i == readAt { // reading must not change the series
				s.Rows(x.at, Frames()["hour"], false)
			}
		}
		for name, f := range Frames() {
			for _, greatest := range []bool{false, true} {
				if diff := cmp.Diff(rounded(expectedRows(all, now, f, greatest)),
					valuesByTime(s.Rows(now, f, greatest))); diff != "" {
					t.Fatalf("%s, greatest %t (-want +got):\n%s", name, greatest, diff)
				}
			}
		}
	})
}

func TestPrependKeepsBothSeries(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		early, between := drawSamples(t, noon)
		late, now := drawSamples(t, between)
		if rapid.Bool().Draw(t, "nothing follows") {
			late = nil
		}
		var before, s Series
		for _, x := range early {
			before.Add(x.at, map[string]float64{"old": 1, "v": x.v})
		}
		for _, x := range late {
			s.Add(x.at, map[string]float64{"v": x.v, "new": 1})
		}
		s.Prepend(&before)
		for name, f := range Frames() {
			want := expectedRows(early, now, f, false)
			if len(late) > 0 { // the later series wins the step in which it began
				began := late[0].at.Unix() - late[0].at.Unix()%f.Step
				maps.DeleteFunc(want, func(at int64, _ float64) bool { return at >= began })
			}
			maps.Copy(want, expectedRows(late, now, f, false))
			if diff := cmp.Diff(rounded(want), valuesByTime(s.Rows(now, f, false))); diff != "" {
				t.Fatalf("%s (-want +got):\n%s", name, diff)
			}
		}
		for _, a := range s.archives {
			if !a.consistent(len(s.names)) {
				t.Fatalf("the rows of %d seconds are inconsistent", a.Step)
			}
		}
	})
}

// The average of a long step is that of the short ones in it, if each was measured as often.
func TestLongStepsAverageShortOnes(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s Series
		end := noon.Add(time.Hour)
		values := rapid.SliceOfN(rapid.IntRange(0, 1000), 60, 60).Draw(t, "values")
		measure(&s, noon, end, func(at time.Time) float64 { return float64(values[at.Minute()] + at.Second()) })
		sum := 0.0
		for _, v := range valuesByTime(s.Rows(end, Frames()["hour"], false)) {
			sum += v
		}
		long := 0.0
		for _, v := range valuesByTime(s.Rows(end, Frames()["week"], false)) {
			long += v
		}
		if math.Abs(sum/60-long/2) > 0.001 {
			t.Fatalf("60 minutes have an average of %g, 2 half hours one of %g", sum/60, long/2)
		}
	})
}

func TestClockJumpsKeepSpaceBoundedAndLaterRowsCorrect(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s Series
		for range rapid.IntRange(0, 10).Draw(t, "jumps") {
			at := time.Unix(int64(rapid.IntRange(0, 4e9).Draw(t, "clock")), 0)
			if rapid.Bool().Draw(t, "near") {
				at = noon.Add(time.Duration(rapid.IntRange(-7200, 7200).Draw(t, "seconds off")) * time.Second)
			}
			measure(&s, at, at.Add(time.Duration(rapid.IntRange(1, 600).Draw(t, "seconds"))*time.Second), always(9999))
		}
		var all []sample
		now := noon.Add(2 * time.Hour)
		values := rapid.SliceOfN(rapid.IntRange(0, 1000), 30, 30).Draw(t, "values")
		for at := noon; at.Before(now); at = at.Add(10 * time.Second) {
			all = append(all, sample{at, float64(values[len(all)%len(values)])})
			s.Add(at, map[string]float64{"v": all[len(all)-1].v})
		}
		for _, a := range s.archives {
			if int64(len(a.At)) > a.Keep {
				t.Fatalf("%d rows of %d seconds", len(a.At), a.Step)
			}
		}
		for _, name := range []string{"minute", "hour", "week"} {
			f := Frames()[name]
			got := valuesByTime(s.Rows(now, f, false))
			for at, want := range rounded(expectedRows(all, now, f, false)) {
				// The first two steps may share one with what was measured before.
				if at >= noon.Unix()+2*f.Step && got[at] != want {
					t.Fatalf("%s at %d: %g, want %g", name, at, got[at], want)
				}
			}
		}
	})
}

func BenchmarkAdd(b *testing.B) {
	values := map[string]float64{}
	for _, name := range []string{
		"cpu", "maxcpu", "mem", "maxmem", "memhost", "maxdisk", "netin", "netout", "diskread", "diskwrite",
	} {
		values[name] = 1
	}
	var s Series
	at := noon
	for b.Loop() {
		s.Add(at, values)
		at = at.Add(10 * time.Second)
	}
}
