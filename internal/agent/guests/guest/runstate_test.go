package guest_test

import (
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

func TestInvalidatedQueryIsNotCached(t *testing.T) {
	var w guest.RunStateCache
	if w.Running(time.Second) {
		t.Error("a state is cached before any query")
	}
	w.BeginQuery()(time.Second)
	if !w.Running(5*time.Second) || w.Running(7*time.Second) {
		t.Error("the word counts for another time than it should")
	}
	confirm := w.BeginQuery()
	w.Invalidate()
	confirm(time.Second)
	if w.Running(2 * time.Second) {
		t.Error("a query that overlapped an event was cached")
	}
}

// statusQueries counts the run state queries that a QEMU has received.
func statusQueries(q *qmptest.QEMU) (n int) {
	for _, c := range q.Commands() {
		if c == "query-status" {
			n++
		}
	}
	return n
}

// An idle guest is queried only occasionally. One that may have stopped, or that has an operation in progress, is
// queried every time.
func TestHeartbeatsRarelyQueryIdleGuest(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	const runs = "populated 1\nfrozen 0\n"
	events := n.FakeCgroup("100", "cgroup.events", runs)
	defer os.Remove(events) // or the cleanup would wait for the cgroup to become empty
	freeze := n.FakeCgroup("100", "cgroup.freeze", "0\n")
	q := n.FakeVM(true)
	n.Member.Heartbeats.Timeout = time.Minute
	looks := func(count int, kernel string) (asked int, claimed bool) {
		t.Helper()
		testutil.Must(t, os.WriteFile(events, []byte(kernel), 0o600))
		before := statusQueries(q)
		for range count {
			claimed = len(n.Member.Heartbeats.Running(t.Context())) == 1
		}
		return statusQueries(q) - before, claimed
	}
	word := &n.Member.Processes.Get(100).RunState
	testutil.Eventually(t, "its events are followed", func() bool { word.Mu().Lock(); defer word.Mu().Unlock(); return *word.Generation() > 0 })
	if asked, claimed := looks(10, runs); asked != 1 || !claimed {
		t.Errorf("asked %d times, claimed %t", asked, claimed)
	}
	if _, claimed := looks(1, "populated 1\nfrozen 1\n"); claimed {
		t.Error("it is frozen and claimed")
	}
	testutil.Must(t, os.WriteFile(freeze, []byte("1\n"), 0o600))
	if _, claimed := looks(1, runs); claimed {
		t.Error("it is frozen but for its kernel threads, and claimed")
	}
	testutil.Must(t, os.WriteFile(freeze, []byte("0\n"), 0o600))
	if _, claimed := looks(1, "populated 0\nfrozen 0\n"); claimed {
		t.Error("its process has ended and it is claimed")
	}
	unlock, err := n.Member.Worker.Locks.TryLock(100, "migrate")
	testutil.Must(t, err)
	if asked, _ := looks(2, runs); asked != 2 {
		t.Errorf("queried %d times during an operation", asked)
	}
	unlock()
	p := n.Member.Processes.Get(100)
	testutil.Must(t, qemuvm.Of(p).Execute(t.Context(), "stop", nil, nil))
	testutil.Eventually(t, "the word does not count any more", func() bool { return !p.RunState.Running(sys.BootTime()) })
	if _, claimed := looks(1, runs); claimed {
		t.Error("a stopped guest is claimed")
	}
}
