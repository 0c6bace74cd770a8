package load

import (
	"encoding/json"
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
)

const sec = time.Second

// node is a simulated machine and its meter.
type node struct {
	m   Meter
	now time.Duration
	r   Reading
}

func newNode() *node {
	return &node{
		now: 100 * sec, r: Reading{Node: Counter{CPU: time.Hour, MemoryMiB: 1000}, Guests: map[model.VMID]Counter{}},
	}
}

// advance advances time in steps of Interval, during which the host and the guests use the given numbers of CPUs.
func (n *node) advance(d time.Duration, host float64, guests map[model.VMID]float64) {
	for end := n.now + d; n.now < end; {
		n.now += Interval
		n.r.Node.CPU += time.Duration(host * float64(Interval))
		next := map[model.VMID]Counter{}
		for id, cpu := range guests {
			c := n.r.Guests[id]
			used := time.Duration(cpu * float64(Interval))
			next[id] = Counter{c.CPU + used, 256}
			n.r.Node.CPU += used
		}
		n.r.Guests = next
		n.m.Read(n.now, n.r)
	}
}

func (n *node) record(t *testing.T) Record {
	t.Helper()
	r, ok := n.m.Record("boot")
	if !ok {
		t.Fatal("nothing is known")
	}
	return r
}

// use maps guests to a constant CPU usage.
type use = map[model.VMID]float64

func TestSingleReadingProducesNoRecord(t *testing.T) {
	n := newNode()
	n.advance(Interval, 1, use{100: 1})
	if r, ok := n.m.Record("boot"); ok {
		t.Errorf("got %+v", r)
	}
}

func TestSteadyLoadIsKnownAfterTwoReadings(t *testing.T) {
	n := newNode()
	n.advance(2*Interval, 0.25, use{100: 1.5, 101: 0})
	want := Record{
		BootID: "boot", At: 110_000_000, Overhead: Use{0.25, 1000 - 512},
		Guests: map[model.VMID]Use{100: {1.5, 256}, 101: {0, 256}},
	}
	if diff := cmp.Diff(want, n.record(t)); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestChangeIsSmoothedOverMinutes(t *testing.T) {
	n := newNode()
	n.advance(10*Interval, 0, use{100: 0})
	for _, step := range []struct {
		after    time.Duration
		min, max float64
	}{{Interval, 0.05, 0.1}, {55 * sec, 0.6, 0.65}, {2 * time.Minute, 0.94, 0.96}} {
		n.advance(step.after, 0, use{100: 1})
		if got := n.record(t).Guests[100].CPU; got < step.min || got > step.max {
			t.Errorf("after %s more: %v, want %v to %v", step.after, got, step.min, step.max)
		}
	}
}

func TestSmoothingIsIndependentOfSampleRate(t *testing.T) {
	often, seldom := smoothed(0, true, sec, sec), smoothed(0, true, time.Minute, time.Minute)
	for range 59 {
		often = smoothed(often, true, sec, sec)
	}
	if math.Abs(often-seldom) > 1e-9 {
		t.Errorf("%v and %v", often, seldom)
	}
}

func TestNewGuestNeedsTwoReadings(t *testing.T) {
	n := newNode()
	n.advance(2*Interval, 0, use{})
	n.advance(Interval, 0, use{100: 1})
	if r := n.record(t); len(r.Guests) != 0 {
		t.Errorf("got %+v", r)
	}
	n.advance(Interval, 0, use{100: 1})
	if got := n.record(t).Guests[100].CPU; got != 1 {
		t.Errorf("got %v", got)
	}
	n.advance(Interval, 0, use{})
	if r := n.record(t); len(r.Guests) != 0 {
		t.Errorf("a stopped guest is still reported: %+v", r)
	}
}

func TestMigratedGuestKeepsItsAverage(t *testing.T) {
	n := newNode()
	n.advance(2*Interval, 0, use{})
	n.r.Previous = map[model.VMID]Use{100: {0.5, 300}}
	n.advance(Interval, 0, use{100: 2})
	if got, want := n.record(t).Guests[100], (Use{0.5, 256}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	n.advance(Interval, 0, use{100: 2})
	if got := n.record(t).Guests[100].CPU; got < 0.6 || got > 0.65 {
		t.Errorf("got %v", got)
	}
}

func TestCounterResetDoesNotDistortLoad(t *testing.T) {
	n := newNode()
	n.advance(3*Interval, 0.5, use{100: 1})
	n.r.Guests = map[model.VMID]Counter{100: {}}
	n.r.Node.CPU += 20 * sec
	n.m.Read(n.now+Interval, n.r)
	if got := n.record(t).Guests[100].CPU; got != 1 {
		t.Errorf("a restarted guest uses %v", got)
	}
	before := n.record(t)
	n.m.Read(n.now+2*Interval, Reading{})
	if diff := cmp.Diff(before.Overhead.CPU, n.record(t).Overhead.CPU); diff != "" {
		t.Error(diff)
	}
	n.m.Read(n.now+Interval, Reading{Node: Counter{CPU: time.Hour}}) // the clock went back
	if got := n.record(t).Overhead.CPU; math.IsInf(got, 0) || math.IsNaN(got) || got > 5 {
		t.Errorf("got %v", got)
	}
}

func TestNeedsUpdate(t *testing.T) {
	stored := Record{
		BootID: "b", At: 1_000_000_000, Overhead: Use{2, 1000},
		Guests: map[model.VMID]Use{100: {0.5, 500}, 101: {4, 8000}},
	}
	tests := map[string]struct {
		age    time.Duration
		change func(*Record)
		want   bool
	}{
		"nothing changed":                  {time.Minute, func(*Record) {}, false},
		"nothing changed for two minutes":  {2 * time.Minute, func(*Record) {}, true},
		"a tenth of a CPU":                 {time.Minute, func(r *Record) { r.Guests[100] = Use{0.6, 500} }, false},
		"more than a tenth of a CPU":       {time.Minute, func(r *Record) { r.Guests[100] = Use{0.61, 500} }, true},
		"less than a tenth of a high load": {time.Minute, func(r *Record) { r.Guests[101] = Use{4.39, 8700} }, false},
		"more than a tenth of a high load": {time.Minute, func(r *Record) { r.Guests[101] = Use{3.59, 8000} }, true},
		"64 MiB":                           {time.Minute, func(r *Record) { r.Guests[100] = Use{0.5, 564} }, false},
		"more memory":                      {time.Minute, func(r *Record) { r.Guests[100] = Use{0.5, 565} }, true},
		"much less memory":                 {time.Minute, func(r *Record) { r.Guests[101] = Use{4, 7000} }, true},
		"host load":                        {time.Minute, func(r *Record) { r.Overhead = Use{2.3, 1000} }, true},
		"a guest disappeared":              {time.Minute, func(r *Record) { delete(r.Guests, 100) }, true},
		"a guest appeared":                 {time.Minute, func(r *Record) { r.Guests[102] = Use{} }, true},
		"one guest replaced another": {time.Minute, func(r *Record) {
			delete(r.Guests, 100)
			r.Guests[102] = Use{0.5, 500}
		}, true},
		"large change within ten seconds": {10*sec - 1000, func(r *Record) { r.Overhead = Use{9, 9000} }, false},
		"large change after ten seconds":  {10 * sec, func(r *Record) { r.Overhead = Use{9, 9000} }, true},
		"another boot":                    {0, func(r *Record) { r.BootID = "c" }, true},
		"the clock jumped back":           {-sec, func(*Record) {}, true},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			current := Record{
				BootID: stored.BootID, At: uint64(int64(stored.At) + tc.age.Microseconds()), Overhead: stored.Overhead,
				Guests: map[model.VMID]Use{100: stored.Guests[100], 101: stored.Guests[101]},
			}
			tc.change(&current)
			if got := stored.NeedsUpdate(current); got != tc.want {
				t.Errorf("NeedsUpdate() = %v", got)
			}
		})
	}
	if !(Record{}).NeedsUpdate(stored) {
		t.Error("the first record is not published")
	}
}

func TestRecordValidity(t *testing.T) {
	stored := Record{BootID: "b", At: 1_000_000_000}
	minutes := func(n float64) uint64 { return stored.At + uint64(n*60e6) }
	tests := map[string]struct {
		live model.Live
		want bool
	}{
		"the node renewed since":                          {model.Live{BootID: "b", Seq: minutes(4.9)}, true},
		"the node renewed for long without a measurement": {model.Live{BootID: "b", Seq: minutes(5)}, false},
		"the node has not renewed since":                  {model.Live{BootID: "b", Seq: stored.At - 1}, true},
		"the node was rebooted":                           {model.Live{BootID: "c", Seq: minutes(0.1)}, false},
		"the node was fenced": {
			model.Live{BootID: "b", Seq: minutes(0.1), Fenced: true}, false,
		},
		"it is not known": {model.Live{}, false},
	}
	for name, tc := range tests {
		if got := stored.Valid(tc.live); got != tc.want {
			t.Errorf("%s: counts %v", name, got)
		}
	}
	if (Record{}).Valid(model.Live{}) {
		t.Error("a missing record counts as valid")
	}
}

func TestGuestCountsOnCurrentOwner(t *testing.T) {
	records := map[string]Record{
		"n1": {Overhead: Use{0.1, 100}, Guests: map[model.VMID]Use{100: {1, 500}, 101: {2, 600}, 102: {3, 700}}},
		"n2": {Overhead: Use{0.2, 200}, Guests: map[model.VMID]Use{101: {2.5, 650}}},
		"n3": {Overhead: Use{0.3, 300}, Guests: map[model.VMID]Use{102: {9, 9000}}},
	}
	owner := map[model.VMID]string{
		100: "n2", // migrated, and not measured there yet
		101: "n2", // migrated and measured
		102: "n4", // on a node without a record
		103: "n1", // not measured
	}
	want := Measured{
		Nodes:  map[string]Use{"n1": {0.1, 100}, "n2": {3.7, 1350}, "n3": {0.3, 300}},
		Guests: map[model.VMID]Use{100: {1, 500}, 101: {2.5, 650}, 102: {3, 700}},
	}
	for range 20 { // for any map order
		if diff := cmp.Diff(want, Assign(records, owner)); diff != "" {
			t.Fatalf("(-want +got):\n%s", diff)
		}
	}
}

func TestRecordJSONIsCompactAndRoundTrips(t *testing.T) {
	r := Record{BootID: "b", At: 12, Overhead: Use{0.25, 488}, Guests: map[model.VMID]Use{100: {1.5, 256}}}
	data, err := json.Marshal(r)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := string(data),
		`{"boot_id":"b","at":12,"rest":{"cpu":0.25,"mem":488},"guests":{"100":{"cpu":1.5,"mem":256}}}`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	var back Record
	if err := json.Unmarshal(data, &back); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(r, back); diff != "" {
		t.Error(diff)
	}
}
