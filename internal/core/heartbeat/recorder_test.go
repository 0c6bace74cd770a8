package heartbeat_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/heartbeat"
)

func TestClaimCoversOnlyObservedRunTime(t *testing.T) {
	g := heartbeat.Guest{VMID: 100, Epoch: 1, Revision: 5, Since: 10*sec + 1}
	moved := g
	moved.Revision = 6
	run := func(since, until time.Duration, ended bool) heartbeat.Claim {
		return heartbeat.Claim{VMID: 100, Epoch: 1, Revision: 5, Since: since, Until: until, Ended: ended}
	}
	type sample struct {
		at      time.Duration
		running []heartbeat.Guest
	}
	for name, tt := range map[string]struct {
		samples []sample
		want    []heartbeat.Claim
	}{
		"the first sample has no history": {
			[]sample{{20 * sec, []heartbeat.Guest{g}}}, []heartbeat.Claim{run(20*sec, 20*sec, false)},
		},
		"a start between two samples, rounded up": {
			[]sample{{9900 * ms, nil}, {10150 * ms, []heartbeat.Guest{g}}, {10400 * ms, []heartbeat.Guest{g}}},
			[]heartbeat.Claim{run(10*sec+ms, 10400*ms, false)},
		},
		"an end between two samples": {
			[]sample{{9900 * ms, nil}, {10150 * ms, []heartbeat.Guest{g}}, {10400 * ms, nil}},
			[]heartbeat.Claim{run(10*sec+ms, 10150*ms, true)},
		},
		"a start time before a sample that lacked the guest is not trusted": {
			[]sample{{20 * sec, nil}, {20250 * ms, []heartbeat.Guest{g}}},
			[]heartbeat.Claim{run(20*sec, 20250*ms, false)},
		},
		"a start after the query is deferred": {
			[]sample{{9 * sec, nil}, {10 * sec, []heartbeat.Guest{g}}}, []heartbeat.Claim{},
		},
		"an unknown start time defaults to now": {
			[]sample{{20 * sec, nil}, {20250 * ms, []heartbeat.Guest{{VMID: 100, Epoch: 1, Revision: 5}}}},
			[]heartbeat.Claim{run(20250*ms, 20250*ms, false)},
		},
		"a suspend ends all runs and begins new ones": {
			[]sample{{20 * sec, []heartbeat.Guest{g}}, {22*sec + 1*ms, []heartbeat.Guest{g}}},
			[]heartbeat.Claim{run(20*sec, 20*sec, true), run(22*sec+ms, 22*sec+ms, false)},
		},
		"a new revision is a new run": {
			[]sample{{20 * sec, []heartbeat.Guest{g}}, {20250 * ms, []heartbeat.Guest{moved}}},
			[]heartbeat.Claim{
				run(20*sec, 20*sec, true), {VMID: 100, Epoch: 1, Revision: 6, Since: 20 * sec, Until: 20250 * ms},
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := &heartbeat.Recorder{}
			for _, l := range tt.samples {
				r.Sample(l.at, l.running)
			}
			if diff := cmp.Diff(tt.want, r.All()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestEndedRunIsAnnouncedForTwentySeconds(t *testing.T) {
	r := &heartbeat.Recorder{}
	r.Sample(100*sec, guests(1, sec))
	for at := 101 * sec; at <= 120*sec; at += sec {
		r.Sample(at, nil)
		if n := len(r.NextClaims()); n != 1 {
			t.Fatalf("%v after the end: reported %d times", at-100*sec, n)
		}
	}
	r.Sample(121*sec, nil)
	if n := len(r.All()); n != 0 {
		t.Errorf("kept for longer: %d", n)
	}
}
