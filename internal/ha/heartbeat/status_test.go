package heartbeat

import (
	"net/netip"
	"testing"
	"time"
)

func TestRejectionsAreReportedOnlyWhileTheyPersist(t *testing.T) {
	var r Rejections
	now := time.Hour
	reject := func(times int, every time.Duration) {
		for range times {
			now += every
			r.add(now, netip.Addr{}, "malformed")
		}
	}
	want := func(what string, persist bool) {
		t.Helper()
		if r.persist(now) != persist {
			t.Errorf("%s: got %t for %+v", what, !persist, r)
		}
	}
	want("none", false)
	reject(8, time.Second/2)
	want("key rotation", false)
	reject(20, time.Minute)
	want("occasional rejections", false)
	reject(20, time.Second/2)
	want("persistent rejections", true)
	now += rejectionGap + 1
	want("after it has stopped", false)
}
