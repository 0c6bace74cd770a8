package notify

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// observer passes the state through JSON before each report, as when another node takes over.
type observer struct {
	t     *testing.T
	state *State
	now   time.Time
}

func newObserver(t *testing.T) *observer { return &observer{t, &State{}, time.Unix(1_800_000_000, 0)} }

func (o *observer) after(d time.Duration) time.Time { o.now = o.now.Add(d); return o.now }

func (o *observer) expect(r Report, titles ...string) []Notification {
	o.t.Helper()
	text, err := json.Marshal(o.state)
	testutil.Must(o.t, err)
	var read State
	testutil.Must(o.t, json.Unmarshal(text, &read))
	o.state = read.Clone()
	out := o.state.Observe(r)
	var got []string
	for _, n := range append(out, o.state.Observe(r)...) {
		got = append(got, n.Title)
	}
	if !slices.Equal(got, titles) {
		o.t.Fatalf("got %q, want %q", got, titles)
	}
	return out
}

func TestFencingIsReportedOnceFromLeaseOrHistory(t *testing.T) {
	o := newObserver(t)
	live := map[string]model.Live{"n2": {Epoch: 4, Fenced: true}, "n3": {Epoch: 2, Fenced: true, CleanShutdown: true}}
	history := ha.Failovers{
		{Node: "n2", Epoch: 4, FencedMS: 1, Method: "ipmi: b"}, {Node: "n3", FencedMS: 1, Shutdown: true},
	}
	o.expect(Fencings(nil, live, o.now))
	if n := o.expect(Fencings(history, live, o.after(time.Second)),
		"Node n2 was fenced")[0]; !strings.Contains(n.Message, "ipmi: b") {
		t.Errorf("the message lacks the fence device: %s", n.Message)
	}
	o.expect(Fencings(history, live, o.after(time.Hour)))

	live["n2"] = model.Live{Epoch: 5, Fenced: true} // by an HA manager that writes no failover history
	o.expect(Fencings(history, live, o.now))
	o.expect(Fencings(history, live, o.after(historyWait)), "Node n2 was fenced")
}

func TestAFailoverIsReportedWhenItsGuestsHaveStarted(t *testing.T) {
	o, name := newObserver(t), func(model.VMID) string { return "db" }
	history := ha.Failovers{{Node: "n2", Guests: []ha.Recovery{
		{VMID: 100, To: "n1", Outcome: ha.OutcomeStarted}, {VMID: 101, To: "n3", Replica: true, LostSeconds: 42},
	}}}
	o.expect(Failovers(history, name, o.now))
	history[0].Guests[1].Outcome = ha.OutcomeStarted
	n := o.expect(Failovers(history, name, o.after(time.Second)), "Failover of 2 guests from node n2")[0]
	if want := "Guest 101 (db): started on n3, from a replica; up to 42 s"; !strings.Contains(n.Message, want) ||
		n.Severity != Warning {
		t.Errorf("got %+v, want a warning with %q", n, want)
	}

	history[0].Guests = append(history[0].Guests, ha.Recovery{VMID: 102, To: "n1"})
	o.expect(Failovers(history, name, o.now))
	o.expect(Failovers(history, name, o.after(outcomeWait)), "Failover of guest 102 from node n2")
	history[0].Guests[2].Outcome = ha.OutcomeError
	if n := o.expect(Failovers(history, name, o.now), "Failover from node n2: guest 102 stayed down")[0]; n.Severity !=
		Error {
		t.Errorf("a failed start has the severity %s", n.Severity)
	}
}

func TestConsecutiveReplicationFailuresAreReportedOnce(t *testing.T) {
	o := newObserver(t)
	job := func(sync int64, failures int) Report {
		return Replications(map[string]model.ReplicationState{"100-0": {Sync: sync, Failures: failures}},
			o.after(time.Minute))
	}
	o.expect(job(1, 0))
	o.expect(job(1, 1), "Replication job 100-0 failed")
	o.expect(job(1, 2))
	o.expect(job(2, 1), "Replication job 100-0 failed") // the success in between was not observed
}

func TestASynchronousJobIsReportedForFailuresAndPausesOnly(t *testing.T) {
	const failed = "Replication job 100-0 failed"
	o := newObserver(t)
	job := func(status string, failures int, paused bool) Report {
		s := model.ReplicationState{Failures: failures, Synchronous: model.SyncState{Status: status, Paused: paused}}
		return Replications(map[string]model.ReplicationState{"100-0": s}, o.after(time.Minute))
	}
	o.expect(job(model.SyncStale, 0, false))
	o.expect(job(model.SyncSyncing, 0, false))
	if n := o.expect(job(model.SyncStale, 1, false), failed)[0]; !strings.Contains(n.Message, "cannot fail over") {
		t.Errorf("the message does not name the risk: %s", n.Message)
	}
	o.expect(job(model.SyncSyncing, 2, false))
	n := o.expect(job(model.SyncStale, 3, true), failed+", and guest 100 is paused")[0]
	if !strings.Contains(n.Message, "sauh replication set 100-0 --strict=false") {
		t.Errorf("the message has no remedy: %s", n.Message)
	}
	o.expect(job(model.SyncInSync, 0, true)) // the guest is about to resume
	o.expect(job(model.SyncStale, 1, true), failed+", and guest 100 is paused")
	o.expect(DoctorErrors([]doctor.Finding{{Code: doctor.ReplicaPaused, Severity: doctor.Error}}, nil, 0, o.now))
}

func TestLosslessFailoverIsReportedAsLossless(t *testing.T) {
	o := newObserver(t)
	history := ha.Failovers{{Node: "n2", Guests: []ha.Recovery{{VMID: 100, Outcome: ha.OutcomeStarted, Replica: true}}}}
	r := Failovers(history, func(model.VMID) string { return "" }, o.now)
	if n := o.expect(r, "Failover of guest 100 from node n2")[0]; !strings.Contains(n.Message, "no data is lost") {
		t.Error(n.Message)
	}
}

func TestGuestOnTwoNodesIsReportedOnceUntilAcknowledged(t *testing.T) {
	const title = "Guest 100 ran on two nodes at the same time"
	o, all, none := newObserver(t), func(string) bool { return true }, func(string) bool { return false }
	alarms := map[string]Alarms{"n1": {100: "seen by n1"}, "n3": {100: "seen by n3"}}
	o.expect(DoubleRuns(alarms, all, o.now), title)
	o.expect(DoubleRuns(alarms, none, o.after(time.Minute)))
	o.expect(DoubleRuns(alarms, all, o.after(time.Minute)))
	o.expect(DoubleRuns(nil, all, o.now))
	o.expect(DoubleRuns(alarms, all, o.now), title)
}

func TestADoctorErrorIsReportedOnceAfterItIsConfirmed(t *testing.T) {
	o := newObserver(t)
	run := func(nodes []doctor.Node, reasons ...string) Report {
		findings := []doctor.Finding{
			{Code: doctor.DiskSlow, Severity: doctor.Warning}, {Code: doctor.GuestTwice, Severity: doctor.Error},
		}
		for _, reason := range reasons {
			findings = append(findings, doctor.Finding{
				Code: doctor.DiskFull, Severity: doctor.Error, Nodes: []string{"n1"}, Summary: "Full.", Reason: reason,
			})
		}
		return DoctorErrors(findings, nodes, 30*time.Second, o.after(time.Minute))
	}
	n1 := []doctor.Node{{Name: "n1"}}
	o.expect(run(n1, "storage a: 3 MiB free"))
	o.expect(run(n1)) // it was transient
	o.expect(run(n1, "storage a: 3 MiB free"))
	o.expect(run(n1, "storage a: 2 MiB free"), "n1: Full.")
	o.expect(run(n1, "storage a: 1 MiB free", "storage b: 1 MiB free"))
	o.expect(run(n1, "storage a: 1 MiB free", "storage b: 1 MiB free"), "n1: Full.")
	for _, nodes := range [][]doctor.Node{nil, {{Name: "n1", Unchecked: []doctor.Unchecked{{What: "storages"}}}}} {
		o.expect(run(nodes))
		o.expect(run(nodes))
		o.expect(run(n1, "storage a: 1 MiB free"))
		o.expect(run(n1, "storage a: 1 MiB free"))
	}
	o.expect(run(n1))
	o.expect(run(n1))
	o.expect(run(n1, "storage a: 1 MiB free"))
	o.expect(run(n1, "storage a: 1 MiB free"), "n1: Full.")
}

func TestRetriesBackOffAndEndAfterADay(t *testing.T) {
	s, now, targets := new(State).Clone(), time.Unix(1_800_000_000, 0), []string{"up", "down"}
	s.Enqueue(Notification{Time: now.Unix()}, "c", targets)
	s.Record(Attempt{Target: "up", At: now, Delivered: []string{s.Queue[0].ID}})
	var pauses []int64
	for len(s.Queue) > 0 {
		s.Record(Attempt{Target: "down", At: now, Error: "refused"})
		next := time.Unix(s.Targets["down"].NextAttempt, 0)
		if s.Due("down", now) || !s.Due("down", next) || !s.Due("down", now.Add(-time.Hour)) ||
			len(s.Waiting("up")) > 0 {
			t.Fatalf("at %v the state is %+v", now, s)
		}
		pauses, now = append(pauses, next.Unix()-now.Unix()), next
		s.Prune(targets, now)
	}
	if want := []int64{5, 10, 20, 40, 80, 160, 300, 300}; !slices.Equal(pauses[:8], want) || len(pauses) != 293 {
		t.Errorf("%d attempts with the pauses %v", len(pauses), pauses[:8])
	}
	if down, up := s.Targets["down"], s.Targets["up"]; down.Dropped != 1 || down.Error == "" || up.Dropped != 0 {
		t.Errorf("got %+v and %+v", down, up)
	}
}

func TestTheQueueDropsTheOldestNotificationsAtItsLimit(t *testing.T) {
	s, now := new(State).Clone(), time.Unix(1_800_000_000, 0)
	for i := range 100 {
		s.Enqueue(Notification{Time: now.Unix() + int64(i), Message: strings.Repeat("x", 1<<20)}, "c", []string{"down"})
	}
	s.Prune([]string{"down"}, now)
	text, err := json.Marshal(s)
	testutil.Must(t, err)
	if last := s.Queue[len(s.Queue)-1]; len(text) > maxQueue || last.Time != now.Unix()+99 ||
		s.Targets["down"].Dropped != 100-len(s.Queue) {
		t.Errorf("%d bytes, %d queued, %+v", len(text), len(s.Queue), s.Targets)
	}
}
