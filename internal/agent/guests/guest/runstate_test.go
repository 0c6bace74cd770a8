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
		t.Error("the cached run state has the wrong lifetime")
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
	observe := func(count int, kernel string) (queries int, claimed bool) {
		t.Helper()
		testutil.Must(t, os.WriteFile(events, []byte(kernel), 0o600))
		before := statusQueries(q)
		for range count {
			claimed = len(n.Member.Heartbeats.Running(t.Context())) == 1
		}
		return statusQueries(q) - before, claimed
	}
	runState := &n.Member.Processes.Get(100).RunState
	testutil.Eventually(t, "the guest's events are watched", func() bool {
		runState.Mu().Lock()
		defer runState.Mu().Unlock()
		return *runState.Generation() > 0
	})
	if queries, claimed := observe(10, runs); queries != 1 || !claimed {
		t.Errorf("queried %d times, claimed %t", queries, claimed)
	}
	if _, claimed := observe(1, "populated 1\nfrozen 1\n"); claimed {
		t.Error("a frozen guest is claimed")
	}
	testutil.Must(t, os.WriteFile(freeze, []byte("1\n"), 0o600))
	if _, claimed := observe(1, runs); claimed {
		t.Error("a guest that is frozen except for its kernel threads is claimed")
	}
	testutil.Must(t, os.WriteFile(freeze, []byte("0\n"), 0o600))
	if _, claimed := observe(1, "populated 0\nfrozen 0\n"); claimed {
		t.Error("a guest whose process has exited is claimed")
	}
	unlock, err := n.Member.Worker.Locks.TryLock(100, "migrate")
	testutil.Must(t, err)
	if queries, _ := observe(2, runs); queries != 2 {
		t.Errorf("queried %d times during an operation", queries)
	}
	unlock()
	p := n.Member.Processes.Get(100)
	testutil.Must(t, qemuvm.Of(p).Execute(t.Context(), "stop", nil, nil))
	testutil.Eventually(t, "the cached run state is invalidated", func() bool {
		return !p.RunState.Running(sys.BootTime())
	})
	if _, claimed := observe(1, runs); claimed {
		t.Error("a stopped guest is claimed")
	}
}
