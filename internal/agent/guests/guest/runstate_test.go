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

func TestAWordThatSomethingCrossedDoesNotCount(t *testing.T) {
	var w guest.RunStateCache
	if w.Running(time.Second) {
		t.Error("there is a word before anybody asked")
	}
	w.BeginQuery()(time.Second)
	if !w.Running(5*time.Second) || w.Running(7*time.Second) {
		t.Error("the word counts for another time than it should")
	}
	heard := w.BeginQuery()
	w.Invalidate()
	heard(time.Second)
	if w.Running(2 * time.Second) {
		t.Error("it counts although something happened while it was asked for")
	}
}

// asks counts how often a QEMU was asked whether its guest runs. Others ask it other things.
func asks(q *qmptest.QEMU) (n int) {
	for _, c := range q.Commands() {
		if c == "query-status" {
			n++
		}
	}
	return n
}

// A guest of which nothing else was heard is asked now and then; one that may not run any more, or with which something is being done, each time.
func TestABeaconAsksAQuietGuestOnlyNowAndThen(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	const runs = "populated 1\nfrozen 0\n"
	events := n.FakeCgroup("100", "cgroup.events", runs)
	defer os.Remove(events) // or the cleanup would wait for the cgroup to become empty
	freeze := n.FakeCgroup("100", "cgroup.freeze", "0\n")
	q := n.MachineOf(true)
	n.Member.Heartbeats.Timeout = time.Minute
	looks := func(count int, kernel string) (asked int, claimed bool) {
		t.Helper()
		testutil.Must(t, os.WriteFile(events, []byte(kernel), 0o600))
		before := asks(q)
		for range count {
			claimed = len(n.Member.Heartbeats.Running(t.Context())) == 1
		}
		return asks(q) - before, claimed
	}
	word := &n.Member.Processes.Get(100).RunState
	testutil.Eventually(t, "its events are followed", func() bool { word.Mu().Lock(); defer word.Mu().Unlock(); return *word.Turn() > 0 })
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
		t.Errorf("something is being done with it, and it was asked %d times", asked)
	}
	unlock()
	p := n.Member.Processes.Get(100)
	testutil.Must(t, qemuvm.Of(p).Execute(t.Context(), "stop", nil, nil))
	testutil.Eventually(t, "the word does not count any more", func() bool { return !p.RunState.Running(sys.BootTime()) })
	if _, claimed := looks(1, runs); claimed {
		t.Error("it stands still and is claimed")
	}
}
