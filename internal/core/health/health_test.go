package health

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/testutil"
)

// fixture is a Storage and the simulated time.
type fixture struct {
	s   *Storage
	now time.Time
}

func newFixture() *fixture {
	st := &fixture{NewStorage(DefaultParams()), time.Unix(1_700_000_000, 0)}
	st.s.Evaluate(st.now)
	return st
}

// pass advances time second by second and returns the last verdict.
func (st *fixture) pass(d time.Duration) Verdict {
	v := st.s.Evaluate(st.now)
	for ; d > 0; d -= time.Second {
		st.now = st.now.Add(min(d, time.Second))
		v = st.s.Evaluate(st.now)
	}
	return v
}

// probe runs a probe that ends at once, then waits for the next one.
func (st *fixture) probe(failure string) Verdict {
	st.s.BeginProbe()
	st.s.EndProbe(failure)
	st.pass(0)
	return st.pass(st.s.p.ProbeEvery)
}

func wantVerdict(t *testing.T, got, want Verdict) {
	t.Helper()
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestUnresponsiveStorageIsLostAfterTwelveSeconds(t *testing.T) {
	st := newFixture()
	st.probe("")
	st.s.BeginProbe()
	wantVerdict(t, st.pass(12*time.Second-1), Verdict{})
	wantVerdict(t, st.pass(1), Verdict{true, "no response for 12s"})
}

func TestSlowStorageIsNotLost(t *testing.T) {
	st := newFixture()
	for range 10 {
		st.s.BeginProbe()
		wantVerdict(t, st.pass(11*time.Second), Verdict{})
		st.s.EndProbe("")
	}
}

func TestFailingStorageIsLostAsFastAsHungStorage(t *testing.T) {
	st := newFixture()
	for range 3 {
		wantVerdict(t, st.probe("input/output error"), Verdict{})
	}
	st.probe("")
	for range 3 {
		wantVerdict(t, st.probe("input/output error"), Verdict{})
	}
	wantVerdict(t, st.probe("read-only file system"), Verdict{
		true, "4 consecutive probes failed: read-only file system",
	})
}

func TestHangAfterFailureCountsFromFailure(t *testing.T) {
	st := newFixture()
	st.probe("input/output error")
	st.probe("input/output error")
	st.s.BeginProbe()
	wantVerdict(t, st.pass(6*time.Second-1), Verdict{})
	wantVerdict(t, st.pass(1), Verdict{true, "2 consecutive probes failed: input/output error"})
}

// This holds however the nodes detect the shared fault, with or without guests.
func TestNodesDetectFaultWithinBoundedSpread(t *testing.T) {
	p := DefaultParams()
	found := func(late time.Duration, fails bool, guests int) time.Duration {
		st := newFixture()
		var at time.Duration
		for id := range guests {
			st.s.GuestError(fmt.Sprint(100+id), "Input/output error")
		}
		begun := false
		for v := (Verdict{}); !v.Lost; at += p.Tick {
			if (at-late)%p.ProbeEvery == 0 && at >= late && (fails || !begun) {
				st.s.BeginProbe()
				begun = true
				if fails {
					st.s.EndProbe("input/output error")
				}
			}
			v = st.pass(p.Tick)
		}
		return at
	}
	first, last := time.Hour, time.Duration(0)
	for late := range p.ProbeEvery / p.Tick {
		for _, fails := range []bool{false, true} {
			for guests := range 5 {
				at := found(late*p.Tick, fails, guests)
				first, last = min(first, at), max(last, at)
			}
		}
	}
	if first < p.LostAfter || last-first > p.Spread()-2*p.Tick || last+p.Spread() > 24*time.Second {
		t.Errorf("detected after %s to %s", first, last)
	}
}

func TestPreviouslyLostStorageStaysLostUntilConfirmed(t *testing.T) {
	st := &fixture{LostStorage(DefaultParams()), time.Unix(1_700_000_000, 0)}
	for range 9 {
		if v := st.probe(""); !v.Lost || v.Reason == "" {
			t.Fatalf("%+v", v)
		}
	}
	wantVerdict(t, st.probe(""), Verdict{})
}

func TestLostStorageRecoversAfterTenConsecutiveGoodProbes(t *testing.T) {
	st := newFixture()
	st.s.BeginProbe()
	lost := st.pass(20 * time.Second)
	st.s.EndProbe("")
	for range 8 {
		wantVerdict(t, st.probe(""), lost)
	}
	wantVerdict(t, st.probe("again"), lost)
	for range 9 {
		wantVerdict(t, st.probe(""), lost)
	}
	wantVerdict(t, st.probe(""), Verdict{})
}

func TestErrorsOfThreeGuestsOverrideGoodProbes(t *testing.T) {
	st := newFixture()
	st.s.GuestError("100", "Input/output error")
	st.probe("")
	for range 5 {
		st.s.GuestError("101", "Input/output error") // one guest, however often
	}
	wantVerdict(t, st.probe(""), Verdict{})
	st.s.GuestError("102", "Input/output error")
	lost := Verdict{true, "I/O errors in guests 100, 101, 102: Input/output error"}
	wantVerdict(t, st.probe(""), Verdict{})
	wantVerdict(t, st.probe(""), lost)
	wantVerdict(t, st.probe(""), lost)
	for range 10 { // too few guests report errors now, so the ten good probes count from here
		wantVerdict(t, st.probe(""), lost)
	}
	wantVerdict(t, st.probe(""), Verdict{})
}

func TestGuestErrorsExpire(t *testing.T) {
	st := newFixture()
	for _, guest := range []string{"100", "101", "102", "103"} {
		st.s.GuestError(guest, "Input/output error")
		wantVerdict(t, st.pass(8*time.Second), Verdict{})
	}
}

func TestGuestErrorsCountWithIntermittentProbeFailures(t *testing.T) {
	st := newFixture()
	st.s.GuestError("100", "Input/output error")
	st.s.GuestError("101", "Input/output error")
	st.probe("")
	st.probe("")
	wantVerdict(t, st.probe(""), Verdict{})
	wantVerdict(t, st.probe("input/output error"), Verdict{
		true,
		"a probe failed: input/output error; I/O errors in guests 100, 101: Input/output error",
	})
}

func TestProcessPauseDoesNotCountTowardsTimeout(t *testing.T) {
	st := newFixture()
	st.s.BeginProbe()
	st.now = st.now.Add(2 * time.Minute)
	wantVerdict(t, st.pass(0), Verdict{})
	wantVerdict(t, st.pass(9*time.Second), Verdict{})
	wantVerdict(t, st.pass(time.Second), Verdict{true, "no response for 12s"})

	l, now := NewLink(DefaultParams()), st.now
	l.Evaluate(now, down())
	wantVerdict(t, l.Evaluate(now.Add(2*time.Minute), down()), Verdict{})
}

// For any behaviour of probes and guests, a loss has a reason, and no state changes sooner than the parameters allow.
func TestStorageFlapRateIsBounded(t *testing.T) {
	seed := testutil.Seed(t)
	t.Logf("seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	for range 200 {
		st := newFixture()
		was, changed, pinged := Verdict{}, st.now, false
		for range 600 {
			switch n := r.IntN(12); {
			case n < 4 && pinged:
				st.s.EndProbe("")
				pinged = false
			case n == 4 && pinged:
				st.s.EndProbe("x")
				pinged = false
			case n < 9 && !pinged:
				st.s.BeginProbe()
				pinged = true
			case n == 9:
				st.s.GuestError(fmt.Sprint(100+r.IntN(4)), "y")
			}
			v := st.pass(time.Second)
			if v.Lost == was.Lost {
				continue
			}
			if v.Lost != (v.Reason != "") {
				t.Fatalf("Lost and the reason disagree: %+v", v)
			}
			if !v.Lost && st.now.Sub(changed) < 6*time.Second {
				t.Fatalf("recovered after %s", st.now.Sub(changed))
			}
			was, changed = v, st.now
		}
	}
}

func up() Bridge {
	return Bridge{Exists: true, Up: true, NICs: []NIC{{"eth0", false, "lowerlayerdown"}, {"eth1", true, "up"}}}
}

func down() Bridge {
	return Bridge{Exists: true, Up: true, NICs: []NIC{{"eth0", false, "lowerlayerdown"}, {"eth1", false, "dormant"}}}
}

// watchLink evaluates the same observation every second and returns the last verdict.
func watchLink(l *Link, now *time.Time, b Bridge, seconds int) Verdict {
	var v Verdict
	for range seconds {
		v = l.Evaluate(*now, b)
		*now = now.Add(time.Second)
	}
	return v
}

func TestALinkIsDownAfterThreeSecondsAndUpAfterTen(t *testing.T) {
	l, now := NewLink(DefaultParams()), time.Unix(1_700_000_000, 0)
	wantVerdict(t, watchLink(l, &now, up(), 5), Verdict{})
	wantVerdict(t, watchLink(l, &now, down(), 3), Verdict{})
	wantVerdict(t, watchLink(l, &now, up(), 1), Verdict{}) // a short interruption restarts the count
	wantVerdict(t, watchLink(l, &now, down(), 3), Verdict{})
	lost := Verdict{true, "no NIC has a link: eth0 is lowerlayerdown, eth1 is dormant"}
	wantVerdict(t, watchLink(l, &now, down(), 1), lost)
	wantVerdict(t, watchLink(l, &now, up(), 10), lost)
	wantVerdict(t, watchLink(l, &now, down(), 1), lost)
	wantVerdict(t, watchLink(l, &now, up(), 10), lost)
	wantVerdict(t, watchLink(l, &now, up(), 1), Verdict{})
}

func TestEachNetworkFailureHasItsReason(t *testing.T) {
	for want, b := range map[string]Bridge{
		"the bridge does not exist":   {},
		"the bridge is down":          {Exists: true, NICs: up().NICs},
		"the bridge has lost its NIC": {Exists: true, Up: true},
	} {
		l, now := NewLink(DefaultParams()), time.Unix(1_700_000_000, 0)
		watchLink(l, &now, up(), 1)
		wantVerdict(t, watchLink(l, &now, b, 4), Verdict{true, want})
	}
}

func TestBridgeThatNeverExistedIsNotLost(t *testing.T) {
	l, now := NewLink(DefaultParams()), time.Unix(1_700_000_000, 0)
	wantVerdict(t, watchLink(l, &now, Bridge{}, 60), Verdict{})
}

func TestBridgeThatNeverHadNICIsNotLost(t *testing.T) {
	l, now := NewLink(DefaultParams()), time.Unix(1_700_000_000, 0)
	wantVerdict(t, watchLink(l, &now, Bridge{Exists: true, Up: true}, 60), Verdict{})
}

// ping pings a guest n times, with the same result each time.
func ping(g *Guest, n int, miss string) {
	for range n {
		if q, ok := g.BeginPing(); ok {
			g.EndPing(q, miss)
		}
	}
}

func runningGuest() *Guest {
	g := NewGuest(DefaultParams())
	g.Observe(Incident{Kind: StatusKnown, Status: "running"})
	return g
}

func wantCondition(t *testing.T, g *Guest, want Condition) {
	t.Helper()
	if diff := cmp.Diff(want, g.Condition()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestAgentThatStopsRespondingIsUnresponsive(t *testing.T) {
	g := runningGuest()
	wantCondition(t, g, Condition{})
	ping(g, 1, "")
	wantCondition(t, g, Condition{AgentReady: true})
	ping(g, 2, "timeout")
	wantCondition(t, g, Condition{AgentReady: true})
	ping(g, 1, "")
	ping(g, 2, "timeout")
	wantCondition(t, g, Condition{AgentReady: true})
	ping(g, 1, "timeout")
	wantCondition(t, g, Condition{
		true, FaultUnresponsive, "the guest agent did not respond to 3 consecutive requests: timeout",
	})
	ping(g, 1, "")
	wantCondition(t, g, Condition{AgentReady: true})
}

func TestGuestWithoutAgentIsNeverUnresponsive(t *testing.T) {
	g := runningGuest()
	ping(g, 100, "timeout")
	wantCondition(t, g, Condition{})
}

func TestRebootingGuestIsNotUnresponsive(t *testing.T) {
	g := runningGuest()
	ping(g, 1, "")
	ping(g, 2, "timeout")
	q, _ := g.BeginPing()
	g.Observe(Incident{Kind: Reset})
	wantCondition(t, g, Condition{})
	g.EndPing(q, "") // from before the reset
	ping(g, 100, "timeout")
	wantCondition(t, g, Condition{})
	ping(g, 1, "")
	wantCondition(t, g, Condition{AgentReady: true})
}

func TestMissedPingsOfPausedGuestAreIgnored(t *testing.T) {
	for name, c := range map[string]struct{ begin, end func(g *Guest) }{
		"paused": {
			func(g *Guest) { g.Observe(Incident{Kind: Stopped}) },
			func(g *Guest) { g.Observe(Incident{Kind: Resumed}) },
		},
		"paused, by QEMU's status": {
			func(g *Guest) { g.Observe(Incident{Kind: StatusKnown, Status: "io-error"}) },
			func(g *Guest) { g.Observe(Incident{Kind: StatusKnown, Status: "running"}) },
		},
		"frozen": {func(g *Guest) { g.Hold("frozen") }, func(g *Guest) { g.Hold("") }},
	} {
		t.Run(name, func(t *testing.T) {
			g := runningGuest()
			ping(g, 1, "")
			ping(g, 2, "timeout")
			before, ok := g.BeginPing()
			if !ok {
				t.Fatal("a running guest is not pinged")
			}
			c.begin(g)
			if _, ok := g.BeginPing(); ok {
				t.Error("the guest is pinged")
			}
			g.EndPing(before, "timeout")
			c.end(g)
			ping(g, 2, "timeout") // the count has started over
			wantCondition(t, g, Condition{AgentReady: true})
			ping(g, 1, "timeout")
			if g.Condition().Fault != FaultUnresponsive {
				t.Error("the guest does not count as unresponsive after the count restarted")
			}
		})
	}
}

func TestPingResponseCountsDespitePause(t *testing.T) {
	g := runningGuest()
	q, _ := g.BeginPing()
	g.Observe(Incident{Kind: Stopped})
	g.EndPing(q, "")
	wantCondition(t, g, Condition{AgentReady: true})
}

func TestPanicLastsUntilReset(t *testing.T) {
	g := runningGuest()
	ping(g, 1, "")
	g.Observe(Incident{Kind: Panicked, Action: "run"})
	ping(g, 5, "timeout")
	wantCondition(t, g, Condition{true, FaultPanicked, "the guest kernel panicked"})
	g.Observe(Incident{Kind: Reset})
	wantCondition(t, g, Condition{})
}

func TestEarlierPanicCountsUntilGuestIsResetOrResponds(t *testing.T) {
	before := Incident{Kind: PanickedBefore}
	want := Condition{Fault: FaultPanicked, Reason: "the guest kernel panicked (detected before this agent started)"}
	g := NewGuest(DefaultParams())
	g.Observe(before)
	g.Observe(Incident{Kind: StatusKnown, Status: "running"})
	ping(g, 5, "timeout")
	wantCondition(t, g, want)
	g.Observe(Incident{Kind: Reset})
	wantCondition(t, g, Condition{})

	g.Observe(before)
	wantCondition(t, g, want)
	ping(g, 1, "") // it rebooted while unobserved
	wantCondition(t, g, Condition{AgentReady: true})

	g.Observe(before)
	g.Observe(Incident{Kind: Panicked})
	ping(g, 1, "") // from before the observed panic
	wantCondition(t, g, Condition{true, FaultPanicked, "the guest kernel panicked"})
}

func TestPanicOnSourceNodeCountsUnlessGuestRecovered(t *testing.T) {
	moved := func(since func(*Guest)) *Guest {
		g := NewGuest(DefaultParams())
		g.Observe(Incident{Kind: StatusKnown, Status: "running"})
		since(g)
		g.Observe(Incident{Kind: PanickedElsewhere})
		return g
	}
	unhealthy := Condition{
		Fault: FaultPanicked, Reason: "the guest kernel panicked (detected on the node that it was migrated from)",
	}
	g := moved(func(*Guest) {})
	wantCondition(t, g, unhealthy)
	g.Observe(Incident{Kind: Reset})
	wantCondition(t, g, Condition{})

	wantCondition(t, moved(func(g *Guest) { g.Observe(Incident{Kind: Reset}) }), Condition{})
	wantCondition(t, moved(func(g *Guest) { ping(g, 1, "") }), Condition{AgentReady: true})
	wantCondition(t, moved(func(g *Guest) {
		g.Observe(Incident{Kind: Panicked})
	}), Condition{Fault: FaultPanicked, Reason: "the guest kernel panicked"})
}

func TestMissedPanicIsReadFromQEMUStatus(t *testing.T) {
	g := NewGuest(DefaultParams())
	g.Observe(Incident{Kind: StatusKnown, Status: "guest-panicked"})
	wantCondition(t, g, Condition{Fault: FaultPanicked, Reason: "the guest is paused after a kernel panic"})
}

func TestIOErrorIsNotAGuestFault(t *testing.T) {
	g := runningGuest()
	g.Observe(Incident{Kind: IOError, Disk: "virtio0", Reason: "Input/output error"})
	g.Observe(Incident{Kind: WatchdogFired, Action: "reset"})
	wantCondition(t, g, Condition{})
}

func TestStorageIsUnconfirmedUnlessItResponds(t *testing.T) {
	st := newFixture()
	doubt := func(when string, want bool) {
		t.Helper()
		if got := st.s.Unconfirmed(); got != want {
			t.Errorf("%s: %v", when, got)
		}
	}
	doubt("no probe result yet", true)
	st.probe("")
	doubt("healthy", false)
	st.s.BeginProbe()
	st.pass(st.s.p.ProbeEvery - 1)
	doubt("slow probe", false)
	st.pass(1)
	doubt("hung probe", true)
	st.s.EndProbe("")
	st.pass(0)
	doubt("previous probe was slow", false)
	st.probe("input/output error")
	doubt("it fails", true)
	st.probe("")
	doubt("one failed probe", false)
	st.s = LostStorage(DefaultParams())
	for range st.s.p.SuccessThreshold - 1 {
		st.probe("")
	}
	doubt("lost, and recovery not confirmed", true)
	st.probe("")
	doubt("it is", false)
}

func TestLostStorageIsReturningWhileItResponds(t *testing.T) {
	st := newFixture()
	st.s.BeginProbe()
	st.pass(20 * time.Second)
	if st.s.Returning() {
		t.Error("a hung storage counts as returning")
	}
	st.s.EndProbe("")
	st.pass(time.Second)
	if !st.s.Returning() {
		t.Error("a storage that responds again does not count as returning")
	}
	for range 3 {
		if st.probe("input/output error"); !st.s.Returning() {
			t.Error("a few new failures ended the returning state")
		}
	}
	if st.probe("input/output error"); st.s.Returning() {
		t.Error("a storage that is lost again counts as returning")
	}
	for range 12 {
		st.probe("")
	}
	if st.s.Returning() {
		t.Error("a recovered storage counts as returning")
	}
}

// The agent may restart, or Ceph's programs be replaced, just when a fault of all nodes ends.
func TestPreviouslyLostStorageStartsAsReturning(t *testing.T) {
	st := newFixture()
	st.s = LostStorage(DefaultParams())
	st.s.BeginProbe()
	if st.pass(st.s.p.LostAfter / 2); !st.s.Returning() {
		t.Error("the storage does not count as returning before its first probe result")
	}
	if st.s.NotProbed(); !st.s.Returning() {
		t.Error("an inconclusive probe ended the returning state")
	}
	st.s.BeginProbe()
	if st.pass(2 * st.s.p.LostAfter); st.s.Returning() {
		t.Error("a storage whose first probe hangs counts as returning")
	}
}

func TestUnprobedStorageIsUnconfirmedButNotLost(t *testing.T) {
	st := newFixture()
	st.probe("")
	st.probe("input/output error")
	for range 20 {
		st.s.BeginProbe()
		st.s.NotProbed()
		wantVerdict(t, st.pass(st.s.p.ProbeEvery), Verdict{})
		if !st.s.Unconfirmed() {
			t.Fatal("an unprobed storage does not count as doubtful")
		}
	}
	if st.probe(""); st.s.Unconfirmed() {
		t.Error("the storage is still doubtful after a successful probe")
	}
}
