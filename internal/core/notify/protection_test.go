package notify

import (
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// watcher simulates a sender that evaluates the verdicts (the results of `ha check`) every 15 seconds.
type watcher struct {
	*observer
	planned  Planned
	running  []Operation
	verdicts []doctor.Verdict
	failed   bool
}

func newWatcher(t *testing.T, verdicts ...doctor.Verdict) *watcher {
	return &watcher{observer: newObserver(t), planned: Planned{}, verdicts: verdicts}
}

func (w *watcher) step(titles ...string) []Notification {
	w.t.Helper()
	w.planned.Observe(w.running, w.after(15*time.Second))
	return w.expect(Protections(w.verdicts, w.planned, func(string) bool { return w.failed }, w.now), titles...)
}

func (w *watcher) expectNothingFor(d time.Duration) {
	w.t.Helper()
	for range d / (15 * time.Second) {
		w.step()
	}
}

func verdictOn(id model.VMID, node string, down bool) doctor.Verdict {
	return doctor.Verdict{SID: id.SID(), VMID: id, Node: node, Down: down, Reason: "why"}
}

func TestUnrecoverableGuestsAreReportedOnceAndGrouped(t *testing.T) {
	both := []doctor.Verdict{verdictOn(100, "n1", false), verdictOn(101, "n2", false)}
	w := newWatcher(t, both...)
	w.expectNothingFor(30 * time.Second)
	if n := w.step("2 HA guests are unprotected")[0]; !strings.Contains(n.Message, "vm:100 and vm:101: why") {
		t.Error(n.Message)
	}
	w.expectNothingFor(time.Hour)
	w.verdicts = nil
	w.expectNothingFor(time.Minute)
	w.verdicts = both // it flaps
	w.expectNothingFor(time.Minute)

	w.verdicts = []doctor.Verdict{verdictOn(100, "n1", true)}
	w.expectNothingFor(30 * time.Second)
	if n := w.step("HA guest 100 is down")[0]; n.Severity != Error || n.Fields[FieldVMID] != "100" {
		t.Errorf("%+v", n)
	}
	w.expectNothingFor(protectionRetention)
	w.verdicts = both
	w.expectNothingFor(30 * time.Second)
	w.step("2 HA guests are unprotected")
	w.expect(DoctorErrors([]doctor.Finding{{Code: doctor.HAGuestDown, Severity: doctor.Error}}, nil, 0, w.now))
}

func TestAPlannedRebootIsReportedOnlyIfTheNodeStaysAway(t *testing.T) {
	during := []doctor.Verdict{verdictOn(100, "n3", true), verdictOn(101, "n1", false)}
	reboot := []Operation{{Node: "n3", Kind: "reboot"}}
	w := newWatcher(t, during...)
	w.running = reboot
	w.expectNothingFor(5 * time.Minute)
	w.running = nil
	w.expectNothingFor(time.Minute)
	w.verdicts = nil
	w.expectNothingFor(time.Minute)

	w.running, w.verdicts = reboot, during
	w.expectNothingFor(plannedLimit + 30*time.Second)
	w.step("HA guest 100 is down", "HA guest 101 is unprotected")
	w.running = []Operation{{Node: "n3", Kind: "maintenance"}}
	w.expectNothingFor(time.Hour)
}

func TestPlannedWorkHidesNeitherOtherGuestsNorAFailedStart(t *testing.T) {
	w := newWatcher(t, verdictOn(100, "n1", false), verdictOn(101, "n1", false))
	w.running = []Operation{{Guest: 100}}
	w.expectNothingFor(30 * time.Second)
	w.step("HA guest 101 is unprotected")
	w.running = nil // the migration has ended
	w.expectNothingFor(30 * time.Second)
	w.step("HA guest 100 is unprotected")

	w.running, w.failed = []Operation{{Node: "n1", Kind: "maintenance"}}, true
	w.verdicts = []doctor.Verdict{verdictOn(100, "n1", true)}
	w.expectNothingFor(30 * time.Second)
	w.step("HA guest 100 is down")
}

func TestFailoverReportsUnrecoveredGuestsOnce(t *testing.T) {
	w, name := newWatcher(t, verdictOn(101, "n1", true), verdictOn(102, "n2", true)), func(model.VMID) string {
		return ""
	}
	history := ha.Failovers{{Node: "n2", Down: []ha.Stranded{{VMID: 102, Reason: "no replica"}}}}
	w.step()
	w.expect(Failovers(history, name, w.now))
	history[0].Guests = []ha.Recovery{
		{VMID: 100, To: "n1", Outcome: ha.OutcomeStarted},
		{VMID: 101, To: "n1", Outcome: ha.OutcomeError, Reason: "no bridge"},
	}
	n := w.expect(Failovers(history, name, w.after(historyWait)), "Failover from node n2: 2 of 3 guests stayed down")[0]
	want := "Guest 102: stayed down on n2: no replica\nGuest 101: failed to start on n1: no bridge\n" +
		"Guest 100: started on n1"
	if n.Severity != Error || !strings.Contains(n.Message, want) {
		t.Errorf("got %+v, want an error with %q", n, want)
	}
	w.expectNothingFor(time.Hour)
}
