package rrd

import (
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
)

// noon is at the beginning of a step of every frame but the decade's.
var noon = time.Date(2026, 1, 2, 12, 0, 0, 0, time.UTC)

// measure adds one value every ten seconds from the first until before the second time.
func measure(s *Series, from, until time.Time, value func(time.Time) float64) {
	for t := from; t.Before(until); t = t.Add(10 * time.Second) {
		s.Add(t, map[string]float64{"v": value(t)})
	}
}

func always(v float64) func(time.Time) float64 { return func(time.Time) float64 { return v } }

// measured are the rows that have values.
func measured(rows []Row) (out []Row) {
	for _, r := range rows {
		if len(r.Values) > 0 {
			out = append(out, r)
		}
	}
	return out
}

func row(at time.Time, v float64) Row {
	return Row{At: at.Unix(), Values: map[string]float64{"v": v}}
}

func same(t *testing.T, what string, got, want []Row) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("%s (-want +got):\n%s", what, diff)
	}
}

func TestStepHasAverageAndMaximum(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(2*time.Minute), func(at time.Time) float64 { return float64(at.Second() / 10) })
	for _, tc := range []struct {
		greatest bool
		want     float64
	}{{false, 2.5}, {true, 5}} {
		same(t, "the last hour", measured(s.Rows(noon.Add(2*time.Minute), Frames()["hour"], tc.greatest)), []Row{
			row(noon, tc.want), row(noon.Add(time.Minute), tc.want),
		})
	}
}

func TestMaximumOfNegativeValues(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(time.Minute), always(-3))
	same(t, "the last hour", measured(s.Rows(noon.Add(time.Minute), Frames()["hour"], true)), []Row{row(noon, -3)})
}

func TestStepCountsOnlyWhenComplete(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(time.Minute), always(1))
	if got := measured(s.Rows(noon.Add(59*time.Second), Frames()["hour"], false)); len(got) != 0 {
		t.Errorf("before its end: %v", got)
	}
	same(t, "at its end", measured(s.Rows(noon.Add(time.Minute), Frames()["hour"], false)), []Row{row(noon, 1)})
}

func TestFrameAlwaysHasAllSteps(t *testing.T) {
	for name, f := range Frames() {
		var s Series
		rows := s.Rows(noon, f, false)
		if len(rows) != f.Rows || rows[len(rows)-1].At+f.Step > noon.Unix() ||
			rows[len(rows)-1].At+2*f.Step <= noon.Unix() {
			t.Errorf("%s: %d rows, the last at %d", name, len(rows), rows[len(rows)-1].At)
		}
		for i, r := range rows[1:] {
			if r.At != rows[i].At+f.Step {
				t.Fatalf("%s: %d follows %d", name, r.At, rows[i].At)
			}
		}
	}
}

func TestUnmeasuredValuesAreMissing(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(time.Minute), always(1))
	s.Add(noon.Add(5*time.Minute), map[string]float64{"v": math.NaN(), "later": 7})
	got := measured(s.Rows(noon.Add(6*time.Minute), Frames()["hour"], false))
	same(t, "the last hour", got, []Row{
		row(noon, 1), {At: noon.Add(5 * time.Minute).Unix(), Values: map[string]float64{"later": 7}},
	})
}

func TestSpaceIsBoundedAndKeepsNewestRows(t *testing.T) {
	var s Series
	end := noon.Add(26 * time.Hour)
	measure(&s, noon, end, func(at time.Time) float64 { return float64(at.Hour()) })
	for _, a := range s.archives {
		if len(a.At) > int(a.Keep) || len(a.Mean) != len(a.At) || len(a.Most) != len(a.At) {
			t.Errorf("step %d: %d rows, %d averages", a.Step, len(a.At), len(a.Mean))
		}
	}
	day := s.Rows(end, Frames()["day"], false)
	if first, last := day[0], day[len(day)-1]; first.Values["v"] != 14 || last.Values["v"] != 13 ||
		len(measured(day)) != 1440 {
		t.Errorf("%d rows from %v to %v", len(measured(day)), first, last)
	}
	same(t, "the last year", measured(s.Rows(end, Frames()["year"], true)), []Row{
		row(noon, 17), row(noon.Add(6*time.Hour), 23), row(noon.Add(12*time.Hour), 5), row(noon.Add(18*time.Hour), 11),
	})
}

func TestRepeatedStepUsesLatestMeasurements(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(10*time.Minute), always(9))
	measure(&s, noon.Add(2*time.Minute), noon.Add(4*time.Minute), always(2))
	same(t, "the last hour", measured(s.Rows(noon.Add(4*time.Minute), Frames()["hour"], false)), []Row{
		row(noon, 9), row(noon.Add(time.Minute), 9), row(noon.Add(2*time.Minute), 2), row(noon.Add(3*time.Minute), 2),
	})
}

func TestBriefClockJumpLosesNoHistory(t *testing.T) {
	for _, off := range []int{-50, 10} {
		var s Series
		measure(&s, noon, noon.Add(2*time.Minute), always(1))
		wrong := noon.AddDate(off, 0, 0)
		measure(&s, wrong, wrong.Add(time.Minute), always(9))
		measure(&s, noon.Add(3*time.Minute), noon.Add(4*time.Minute), always(2))
		got := measured(s.Rows(noon.Add(4*time.Minute), Frames()["hour"], false))
		same(t, "the last hour", got, []Row{
			row(noon, 1), row(noon.Add(time.Minute), 1), row(noon.Add(3*time.Minute), 2),
		})
	}
}

func TestSmallClockStepBackDoesNotRestartStep(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(6*time.Hour), always(4))
	s.Add(noon.Add(6*time.Hour), map[string]float64{"v": 1})
	s.Add(noon.Add(6*time.Hour-time.Second), map[string]float64{"v": 1})
	same(t, "the last year", measured(s.Rows(noon.Add(12*time.Hour), Frames()["year"], false)), []Row{
		row(noon, 4), row(noon.Add(6*time.Hour), 1),
	})
}

func TestSeriesContinuesAfterUnmarshal(t *testing.T) {
	var s, back Series
	measure(&s, noon, noon.Add(90*time.Second), always(1))
	data, err := s.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	if err := back.UnmarshalBinary(data); err != nil {
		t.Fatal(err)
	}
	measure(&back, noon.Add(90*time.Second), noon.Add(2*time.Minute), always(3))
	same(t, "the last hour", measured(back.Rows(noon.Add(2*time.Minute), Frames()["hour"], false)), []Row{
		row(noon, 1), row(noon.Add(time.Minute), 2),
	})
	for name, bad := range map[string][]byte{
		"cut": data[:len(data)/2], "empty": nil, "text": []byte("hello, this is no series"),
	} {
		if err := back.UnmarshalBinary(bad); err == nil {
			t.Errorf("%s data was read", name)
		}
	}
	if got := measured(back.Rows(noon.Add(2*time.Minute), Frames()["hour"], false)); len(got) != 2 {
		t.Errorf("after rejected data: %v", got)
	}
}

func TestColumnsThatDoNotFitAreRefused(t *testing.T) {
	var s Series
	measure(&s, noon, noon.Add(2*time.Minute), always(1))
	s.archives[1].Mean = s.archives[1].Mean[:0]
	data, err := s.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	if err := new(Series).UnmarshalBinary(data); err == nil {
		t.Error("a row without its average was read")
	}
}

func TestACounterHasARateFromItsSecondReading(t *testing.T) {
	var r Rates
	for i, step := range []struct{ counters, want map[string]float64 }{
		{map[string]float64{"in": 1000}, map[string]float64{}},
		{map[string]float64{"in": 3000, "out": 5}, map[string]float64{"in": 200}},
		{map[string]float64{"in": 100, "out": 5}, map[string]float64{"out": 0}}, // its process was restarted
		{map[string]float64{"in": 110}, map[string]float64{"in": 1}},
	} {
		if diff := cmp.Diff(step.want, r.Next(time.Duration(i+1)*10*time.Second, step.counters)); diff != "" {
			t.Errorf("reading %d (-want +got):\n%s", i+1, diff)
		}
	}
}
