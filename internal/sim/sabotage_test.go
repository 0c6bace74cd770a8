package sim

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestActionsThatKeepFailingBackOffAndEndInRunningGuests(t *testing.T) {
	var all strings.Builder
	for seed := range uint64(40) {
		fault := Fault{At: 30 * time.Second, Kind: faultActionFails, For: 80 * time.Second, Seed: seed}
		r := Run(Options{Seed: seed, Length: 330 * time.Second, Faults: []Fault{fault}, Given: true, Trace: &all})
		if r.Violation != nil {
			t.Errorf("seed %d: %s", seed, r.Violation)
		}
	}
	for _, shown := range []string{
		`is fence: fencing n. failed: injected failure`,
		`is recovery: recovery to n. failed: injected failure`,
		`is starting: handover failed: injected failure`,
		`is started: migration failed: injected failure`,
	} {
		if !regexp.MustCompile(shown).MatchString(all.String()) {
			t.Errorf("no status matches %q", shown)
		}
	}
}

// The guest is stopped while its node has no lease, so the guard (the node's self-fencing daemon) keeps its empty
// cgroup at first.
func TestGuestStoppedWithoutLeaseIsLaterRelocated(t *testing.T) {
	const seed = 921364
	var faults []Fault
	for _, i := range []int{6, 7, 8, 9, 11, 12} {
		faults = append(faults, PlanOf(seed).Faults[i])
	}
	var trace strings.Builder
	if r := Run(Options{Seed: seed, Faults: faults, Given: true, Trace: &trace}); r.Violation != nil {
		t.Error(r.Violation)
	}
	_, after, blocked := strings.Cut(trace.String(), "action failed (busy): guest vm:100")
	if !blocked || !strings.Contains(after, "took ownership of vm:100 from n2") ||
		strings.Contains(after, "handover failed") {
		t.Errorf("the handover should be blocked at first, and then succeed:\n%s", &trace)
	}
}
