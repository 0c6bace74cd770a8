package lease_test

import (
	"math"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/lease"
)

func TestTakeoverWaitsForLeaseExpiry(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "")
	o.Record("n1", live(3, 0), 40, 100*sec)
	v := o.CheckTakeover("n1", 110*sec)
	want := lease.Verdict{
		Wait: 520 * ms, Reason: "unresponsive for 10s of the required 10.52s", Live: live(3, 0), Revision: 40,
		ConnectedFor: math.MaxInt64, Unresponsive: 10 * sec,
	}
	if diff := cmp.Diff(want, v); diff != "" {
		t.Error(diff)
	}
	if v := o.CheckTakeover("n1", 110*sec+520*ms); !v.TakeoverAllowed || v.Revision != 40 {
		t.Errorf("after the whole wait: %+v", v)
	}
}

func TestRepeatedRevisionIsNotARenewal(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	o.Record("n1", live(0, 0), 40, 100*sec)
	o.Record("n1", live(0, 0), 40, 105*sec)
	o.Record("n1", live(0, 0), 39, 106*sec)
	if got, _ := o.SinceRenewal("n1", 107*sec); got != 7*sec {
		t.Errorf("silence = %v, want 7s", got)
	}
	o.Record("n1", live(0, sec), 41, 107*sec)
	if got, _ := o.SinceRenewal("n1", 108*sec); got != sec {
		t.Errorf("silence after a renewal = %v, want 1s", got)
	}
}

func TestUnknownNodeIsNeverTakenOver(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	if v := o.CheckTakeover("n9", 1000*sec); v.TakeoverAllowed || v.Reason == "" {
		t.Errorf("verdict on an unknown node: %+v", v)
	}
	o.Record("n1", live(0, 0), 1, 0)
	o.Forget("n1")
	if v := o.CheckTakeover("n1", 1000*sec); v.TakeoverAllowed {
		t.Errorf("verdict on a forgotten node: %+v", v)
	}
}

func TestStoppedOrFencedNodeIsTakenOverAtOnce(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	l := live(0, 0)
	l.CleanShutdown = true
	o.Record("left", l, 1, sec)
	o.Record("cut", lease.Fence(live(0, 0), "n2"), 2, sec)
	for _, node := range []string{"left", "cut"} {
		if v := o.CheckTakeover(node, sec); !v.TakeoverAllowed {
			t.Errorf("%s: %+v", node, v)
		}
		if o.Online(node, sec) {
			t.Errorf("%s is online", node)
		}
	}
}

func TestMissedRenewalsMakeNodeSuspect(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	o.Record("n1", live(0, 0), 1, 0)
	for _, tt := range []struct {
		now  time.Duration
		want bool
	}{{2499 * ms, false}, {2500 * ms, true}} {
		if got := o.Suspect("n1", tt.now); got != tt.want || o.Online("n1", tt.now) == tt.want {
			t.Errorf("suspect after %v = %v, want %v", tt.now, got, tt.want)
		}
	}
	if !o.Suspect("n9", 0) {
		t.Error("an unknown node is not suspect")
	}
}

// The epoch is a counter that rises each time the node is fenced.
func TestFenceRaisesEpochAndRecordsFencer(t *testing.T) {
	l := live(3, 5*sec)
	l.CleanShutdown = true
	want := live(4, 5*sec)
	want.Fenced, want.By = true, "n2"
	if diff := cmp.Diff(want, lease.Fence(l, "n2")); diff != "" {
		t.Error(diff)
	}
}

func TestReconnectedObserverDelaysTakeover(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	o.Record("me", live(1, 0), 40, 100*sec)
	o.Record("n2", live(1, 0), 41, 100*sec)
	wantMayTake := func(now time.Duration, want bool, wait time.Duration, present time.Duration) {
		t.Helper()
		if v := o.CheckTakeover("n2", now); v.TakeoverAllowed != want || v.Wait != wait || v.Unresponsive > present {
			t.Errorf("at %v: %+v, want %v after %v", now, v, want, wait)
		}
		if got := o.ConnectedFor(now); got != present {
			t.Errorf("at %v: present for %v, want %v", now, got, present)
		}
	}
	wantMayTake(160*sec, false, 0, 0) // all networks were down for a minute, so no node renewed
	o.Record("me", live(1, sec), 50, 160*sec)
	wantMayTake(160*sec, false, 5*sec, 0)
	for s := range 4 {
		o.Record("me", live(1, sec), int64(51+s), time.Duration(161+s)*sec)
	}
	wantMayTake(164*sec, false, sec, 4*sec)
	o.Record("me", live(1, sec), 60, 165*sec)
	wantMayTake(165*sec, true, 0, 5*sec) // n2 is still down
	o.Record("n2", live(1, sec), 61, 165*sec)
	wantMayTake(165*sec, false, 10520*ms, 5*sec)
}

func TestShortGapInOwnRenewalsDoesNotDelayTakeover(t *testing.T) {
	o := lease.NewObserver(lease.DefaultParams(), "me")
	o.Record("n2", live(1, 0), 40, 100*sec)
	o.Record("me", live(1, 0), 41, 106*sec)
	o.Record("me", live(1, 0), 42, 110*sec) // the store changed its leader
	if v := o.CheckTakeover("n2", 111*sec); !v.TakeoverAllowed {
		t.Errorf("%+v", v)
	}
}
