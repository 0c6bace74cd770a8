package heartbeat_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
)

// dialogue feeds n1's detector with messages from n2 and n3. All clocks agree, and datagrams take no time.
type dialogue struct {
	t   *testing.T
	d   *heartbeat.Detector
	now time.Duration
	seq uint64
}

func newDialogue(t *testing.T, alarms ...heartbeat.Alarm) *dialogue {
	g := &dialogue{t: t, now: 100 * sec, seq: 100}
	g.d = heartbeat.NewDetector(g.now, "n1", "b1", alarms)
	g.d.Step(g.now, heartbeat.Members{Names: []string{"n1", "n2", "n3"}})
	return g
}

// message returns a message that promptly echoes n1's last one.
func (g *dialogue) message(from string, claims ...heartbeat.Claim) heartbeat.Message {
	g.seq++
	return heartbeat.Message{
		From: from, To: "n1", Boot: "boot of " + from, Seq: g.seq, Sent: g.now, Sampled: g.now,
		Echo: heartbeat.Echo{Boot: "b1", Sent: g.now, Arrived: g.now}, Claims: claims,
	}
}

func (g *dialogue) receive(m heartbeat.Message) {
	g.d.Step(g.now, heartbeat.Datagram{Network: m.Network, Message: m})
}

// pass advances time while n1 samples its guests.
func (g *dialogue) pass(d time.Duration, own ...heartbeat.Claim) []heartbeat.Alarm {
	var raised []heartbeat.Alarm
	for end := g.now + d; g.now < end; {
		g.now += min(heartbeat.SampleEvery, end-g.now)
		raised = append(raised, g.d.Step(g.now, heartbeat.OwnSample{Claims: own})...)
	}
	return raised
}

func (g *dialogue) counters(want heartbeat.Counters) {
	g.t.Helper()
	if diff := cmp.Diff(want, g.d.Counters()); diff != "" {
		g.t.Error(diff)
	}
}

func claim(since, until time.Duration) heartbeat.Claim {
	return heartbeat.Claim{VMID: 100, Epoch: 3, Revision: 41, Since: since, Until: until}
}

func TestSinceHeardIsPerNetworkAndExcludesPauses(t *testing.T) {
	g := newDialogue(t)
	m := g.message("n2")
	g.receive(m)
	g.pass(14 * sec)
	m = g.message("n2")
	m.Network = heartbeat.Cluster
	g.receive(m)
	g.pass(sec)
	got, ok := g.d.SinceHeard(g.now, "n2")
	want := heartbeat.SinceHeard{Any: sec, Networks: [2]time.Duration{15 * sec, sec}, Ever: true}
	if diff := cmp.Diff(want, got); diff != "" || !ok {
		t.Error(diff)
	}
	if got, _ := g.d.SinceHeard(g.now, "n3"); got.Ever || got.Any != 15*sec {
		t.Errorf("a node that was never seen should be unresponsive for all 15s: %+v", got)
	}
	for _, name := range []string{"n1", "n9"} {
		if _, ok := g.d.SinceHeard(g.now, name); ok {
			t.Errorf("Silence reports a result for %s", name)
		}
	}
	g.now += 60 * sec // this node is paused
	if got, _ := g.d.SinceHeard(g.now, "n2"); got.Any > sec+heartbeat.MaxGap {
		t.Errorf("right after a pause: n2 counts as unresponsive for %v, which this node did not observe", got.Any)
	}
	g.pass(sec)
	if got, _ := g.d.SinceHeard(g.now, "n2"); got.Any > sec {
		t.Errorf("a second after a pause: n2 counts as unresponsive for %v", got.Any)
	}
}

func TestForeignStaleAndUnconfirmedDatagramsAreDropped(t *testing.T) {
	g := newDialogue(t)
	first := g.message("n2")
	first.Echo = heartbeat.Echo{}
	g.receive(first) // first contact
	early := g.message("n2")
	early.Echo.Sent = 99 * sec // sent by an earlier agent of n1
	g.receive(early)
	future := g.message("n2")
	future.Echo.Sent = 101 * sec
	g.receive(future)
	g.counters(heartbeat.Counters{Unconfirmed: 3})
	if s, _ := g.d.SinceHeard(g.now, "n2"); s.Ever {
		t.Error("a message that may be a replay counted as a sign of life from n2")
	}

	good := g.message("n2")
	g.receive(good)
	g.receive(good) // again
	other := good
	other.Network = heartbeat.Cluster
	g.receive(other) // the same heartbeat on the other network
	g.counters(heartbeat.Counters{Unconfirmed: 3, Boots: 1, Accepted: 2, Stale: 1})

	for _, m := range []heartbeat.Message{g.message("n9"), g.message("n1")} {
		g.receive(m)
	}
	wrong := g.message("n2")
	wrong.To = "n3"
	g.receive(wrong)
	wrong = g.message("n2")
	g.d.Step(g.now, heartbeat.Datagram{Network: heartbeat.Cluster, Message: wrong}) // meant for the other network
	g.counters(heartbeat.Counters{Unconfirmed: 3, Boots: 1, Accepted: 2, Stale: 1, Foreign: 4})
}

func TestReplayFromOldBootIsIgnored(t *testing.T) {
	g := newDialogue(t)
	old := g.message("n2")
	old.Boot = "the old boot"
	g.receive(old)
	g.pass(10 * sec)
	present := g.message("n2")
	g.receive(present)
	recorded := old
	recorded.Seq += 1000
	recorded.Network = heartbeat.Cluster
	g.receive(recorded)
	g.counters(heartbeat.Counters{Boots: 2, Accepted: 2, Unconfirmed: 1})
	if e := g.d.Echo("n2"); e.Boot != present.Boot {
		t.Errorf("the echo to n2 has boot %q, want %q: n2 could never prove its boot", e.Boot, present.Boot)
	}
	g.pass(3 * heartbeat.Interval)
	again := g.message("n2")
	again.Boot, again.Echo = "a newer boot", heartbeat.Echo{}
	g.receive(again)
	if e := g.d.Echo("n2"); e.Boot != again.Boot || e.Arrived != g.now {
		t.Errorf("echo to a rebooted node = %+v", e)
	}
}

// confirmed is the time after which a suspicion becomes an alarm.
const confirmed = heartbeat.ConfirmDelay + heartbeat.SampleEvery

// doubleRun makes n2 and n3 claim guest 100 for three seconds until a while ago.
func (g *dialogue) doubleRun() []heartbeat.Alarm {
	g.receive(g.message("n2"))
	g.receive(g.message("n3"))
	g.pass(3 * sec)
	g.receive(g.message("n2")) // after so long a gap, their clock offsets must be bounded again
	g.receive(g.message("n3"))
	g.pass(heartbeat.SampleEvery)
	g.receive(g.message("n2", claim(g.now-3*sec, g.now)))
	g.receive(g.message("n3", claim(g.now-10*sec, g.now)))
	return g.pass(confirmed)
}

func TestAnAlarmStaysUntilItIsAcknowledged(t *testing.T) {
	g := newDialogue(t)
	raised := g.doubleRun()
	if len(raised) != 1 {
		t.Fatalf("%d alarms, want 1", len(raised))
	}
	a := raised[0]
	for _, words := range []string{"guest 100", "n2 and n3", "epoch 3, revision 41", "acknowledge alarm " + a.ID} {
		if !strings.Contains(a.String(), words) {
			t.Errorf("the alarm does not contain %q: %s", words, a.String())
		}
	}
	if a.Raised != g.now-heartbeat.SampleEvery {
		t.Errorf("raised at %v, not %v after it was suspected", a.Raised, heartbeat.ConfirmDelay)
	}
	if a.Overlap < 2500*ms || a.Overlap > 3*sec {
		t.Errorf("overlap %v of 3s with some uncertainty", a.Overlap)
	}
	begin := g.now - confirmed
	g.receive(g.message("n2", claim(begin-3*sec, g.now)))
	if more := g.pass(confirmed); more != nil {
		t.Errorf("the same double run raised again: %v", more)
	}
	g.d.Step(g.now, heartbeat.Acknowledge{ID: "another"})
	if got := g.d.Alarms(); len(got) != 1 || got[0].ID != a.ID {
		t.Errorf("alarms: %v", got)
	}
	g.d.Step(g.now, heartbeat.Acknowledge{ID: a.ID})
	if got := g.d.Alarms(); len(got) != 0 {
		t.Errorf("after the acknowledgement: %v", got)
	}
	g.receive(g.message("n3", claim(begin-10*sec, g.now-confirmed)))
	if more := g.pass(confirmed); more != nil {
		t.Errorf("an acknowledged alarm is raised again: %v", more)
	}
}

func TestStrayProcessRaisesAlarm(t *testing.T) {
	g := newDialogue(t)
	found := heartbeat.Found{VMID: 100, Owner: "n3", Epoch: 4, Since: g.now - 2200*ms}
	raised := g.d.Step(g.now, found)
	if len(raised) != 1 || len(g.d.Alarms()) != 1 || len(g.d.Step(g.now, found)) != 0 {
		t.Fatalf("raised %v, kept %v", raised, g.d.Alarms())
	}
	want := "guest 100 ran on n1 although it belongs to n3, so it may have run on both nodes at the same time; " +
		"check its disks, then acknowledge alarm 100-n1-n3-100000 (n1 found an unfrozen process of the guest 2.2s " +
		"after that process started and is killing it; epoch 4)"
	if got := raised[0].String(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	g.d.Step(g.now, heartbeat.Acknowledge{ID: raised[0].ID})
	if got := g.d.Alarms(); len(got) != 0 {
		t.Errorf("after the acknowledgement: %v", got)
	}
}

func TestOverlapAfterAcknowledgementRaisesNewAlarm(t *testing.T) {
	g := newDialogue(t)
	a := g.doubleRun()[0]
	begin := g.now - confirmed
	g.d.Step(g.now, heartbeat.Acknowledge{ID: a.ID})
	g.pass(sec)
	g.receive(g.message("n2", claim(begin-3*sec, g.now)))
	g.receive(g.message("n3", claim(begin-10*sec, g.now)))
	raised := g.pass(confirmed)
	if len(raised) != 1 || raised[0].ID == a.ID || raised[0].Overlap > sec {
		t.Errorf("a second after the acknowledgement: %v", raised)
	}
}

func TestAlarmOfEarlierAgentIsKeptAndRenewed(t *testing.T) {
	old := heartbeat.Alarm{
		// on the clock of another boot
		ID: "100-n2-n3-7", VMID: 100, Overlap: sec, Raised: 5000 * sec, Last: 5000 * sec,
		Runs: [2]heartbeat.Run{{Node: "n2"}, {Node: "n3"}},
	}
	g := newDialogue(t, old)
	if raised := g.doubleRun(); raised != nil {
		t.Errorf("raised in addition to the latched alarm: %v", raised)
	}
	got := g.d.Alarms()
	if len(got) != 1 || got[0].ID != old.ID || got[0].Overlap < 2*sec || got[0].Evidence == "" {
		t.Errorf("alarms: %+v", got)
	}
}

func TestOverlapBeforeAgentStartRaisesNoAlarm(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(heartbeat.SampleEvery)
	before := claim(90*sec, 99*sec)
	before.Ended = true
	g.d.Step(g.now, heartbeat.OwnSample{Claims: []heartbeat.Claim{before}})
	g.receive(g.message("n2", before))
	if raised := g.pass(confirmed); raised != nil {
		t.Errorf("alarm for an overlap that ended before this agent started: %v", raised)
	}
}

func TestDoubleRunWithLocalGuestRaisesAlarm(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(2 * sec)
	g.receive(g.message("n2", claim(g.now-sec, g.now)))
	if raised := g.pass(confirmed+heartbeat.SampleEvery, claim(g.now-5*sec, g.now)); len(raised) != 1 ||
		raised[0].Runs[0].Node != "n1" {
		t.Errorf("alarms: %v", raised)
	}
}

func TestOldEchoDoesNotBoundClockOffset(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(60 * sec)
	for range 3 {
		g.pass(sec)
		m := g.message("n2")
		// clocks that drifted apart since
		m.Echo = heartbeat.Echo{Boot: "b1", Sent: 100 * sec, Arrived: 100*sec - 500*ms}
		g.receive(m)
	}
	if n := g.d.Counters().ClockBreaks; n != 0 {
		t.Errorf("%d clock breaks from an echo that is a minute old", n)
	}
}

func TestRemovedMemberIsForgotten(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(sec)
	g.receive(g.message("n2", claim(g.now-sec, g.now)))
	g.pass(heartbeat.SampleEvery, claim(g.now-5*sec, g.now)) // suspected
	g.d.Step(g.now, heartbeat.Members{Names: []string{"n1", "n3"}})
	if _, ok := g.d.SinceHeard(g.now, "n2"); ok {
		t.Error("Silence reports a result for n2")
	}
	if raised := g.pass(2*sec, claim(g.now-5*sec, g.now+sec)); raised != nil {
		t.Errorf("compared with a guest of a removed member: %v", raised)
	}
}

func TestOnlyRunsOfOneGuestAreCompared(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(2 * sec)
	c := claim(g.now-sec, g.now)
	c.VMID = model.VMID(101)
	g.receive(g.message("n2", c))
	if raised := g.pass(2*sec, claim(g.now-sec, g.now)); raised != nil {
		t.Errorf("alarms: %v", raised)
	}
}

func TestOldRunsArePruned(t *testing.T) {
	g := newDialogue(t)
	for range 300 {
		g.pass(sec)
		c := claim(g.now-sec, g.now)
		c.Ended = true
		g.receive(g.message("n2", c))
	}
	if n := g.d.Runs(); n > 60 {
		t.Errorf("%d runs are kept of 300 that ended in 300s", n)
	}
}

func TestRefutedSuspicionRaisesNoAlarm(t *testing.T) {
	g := newDialogue(t)
	g.receive(g.message("n2"))
	g.pass(heartbeat.SampleEvery)
	g.receive(g.message("n2", claim(g.now, g.now)))
	g.pass(sec)
	g.pass(heartbeat.SampleEvery, claim(g.now-sec, g.now))
	g.receive(g.message("n2", claim(g.now-sec-heartbeat.SampleEvery, g.now))) // suspected
	m := g.message("n2")
	m.Sent, m.Echo.Arrived = m.Sent+30*sec, m.Echo.Arrived+30*sec // its clock has jumped
	g.receive(m)
	if raised := g.pass(2 * sec); raised != nil || g.d.Counters().ClockBreaks == 0 {
		t.Errorf("alarms %v, counters %+v", raised, g.d.Counters())
	}
}

func TestOverlapBeforeFirstHeartbeatRaisesNoAlarm(t *testing.T) {
	g := newDialogue(t)
	g.pass(1500 * ms)
	both := claim(g.now-1500*ms, g.now)
	both.Ended = true
	g.receive(g.message("n2", both)) // its clock is known from here on
	g.pass(heartbeat.SampleEvery, both)
	g.receive(g.message("n2", both))
	if raised := g.pass(2*sec, both); raised != nil {
		t.Errorf("alarm although its clock may have been stopped earlier: %v", raised)
	}
}

func TestOverlapCountsOnlyBeyondClockDrift(t *testing.T) {
	for overlap, want := range map[time.Duration]int{600 * ms: 0, 650 * ms: 1} { // tolerance 500 ms, drift 120 ms
		g := newDialogue(t)
		g.receive(g.message("n2"))
		g.pass(sec)
		g.receive(g.message("n2"))
		g.pass(sec)
		begin := g.now - overlap
		c := claim(begin, g.now)
		g.receive(g.message("n2", c))
		own := claim(begin-5*sec, g.now)
		own.Ended = true
		if raised := g.pass(2*sec, own); len(raised) != want {
			t.Errorf("an overlap of %v raised %d alarms, want %d", overlap, len(raised), want)
		}
	}
}
