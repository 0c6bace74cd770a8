package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

// hastarts are the tasks of HA's starts, the newest first.
func (n *node) hastarts() []model.Task {
	n.t.Helper()
	all, err := n.a.tasks.ListTasks(n.t.Context())
	must(n.t, err)
	var out []model.Task
	for _, t := range all {
		if t.Type == "hastart" {
			out = append(out, t)
		}
	}
	return out
}

func (n *node) tryStart(want ha.FailKind) {
	n.t.Helper()
	if _, err := n.m.worker.do(n.t.Context(), ha.Start{VMID: 100, Reason: "a test"}); err == nil || failKind(err) != want {
		n.t.Fatalf("the start says %v, want kind %v", err, want)
	}
}

// A node keeps 500 tasks, and a locked guest is tried again for hours.
func TestAllAttemptsToStartAGuestThatWaitsAreOneTask(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	n.put(haResourcesKey, "vm: 100\n")
	n.put(model.GuestConfigKey("n1", 100), "memory: 32\nlock: backup\n")
	for range 40 {
		n.tryStart(ha.FailConfigLocked)
	}
	n.put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	must(t, os.WriteFile(filepath.Join(strings.Split(os.Getenv("PATH"), ":")[0], "says"),
		[]byte("qemu-system-x86_64: -blockdev x: Failed to get \"write\" lock\nIs another process using the image [/x]?\n"), 0o600))
	n.tryStart(ha.FailLocked)
	tasks := n.hastarts()
	if len(tasks) != 1 || tasks[0].End != 0 {
		t.Fatalf("%d tasks: %+v", len(tasks), tasks)
	}
	var text string
	read := func(want string) bool { // the task writes what happened after it did
		log, _, err := n.a.tasks.TaskLog(t.Context(), tasks[0].UPID, 0, 0)
		must(t, err)
		text = ""
		for _, l := range log {
			text += l.T + "\n"
		}
		return strings.Contains(text, want)
	}
	for _, want := range []string{"a test", "attempt 1: VM is locked (backup)", "attempt 32, as before: VM is locked (backup)", "attempt 41: "} {
		eventually(t, "the log says "+want, func() bool { return read(want) })
	}
	if lines := strings.Count(text, "\n"); lines > 20 {
		t.Errorf("the log has %d lines:\n%s", lines, text)
	}

	n.m.worker.starts.endUnless(func(model.VMID) bool { return true })
	n.tryStart(ha.FailLocked)
	n.m.worker.starts.endUnless(func(model.VMID) bool { return false }) // it has moved away
	n.awaitEnd(tasks[0].UPID, "lock")
	n.tryStart(ha.FailLocked) // and has come back
	if tasks := n.hastarts(); len(tasks) != 2 {
		t.Errorf("a guest that came back has %d tasks", len(tasks))
	}
}

func TestAStartThatFailsForTheGuestsSakeEndsItsTask(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	n.put(haResourcesKey, "vm: 100\n")
	for i := range 2 {
		n.tryStart(ha.FailOther) // QEMU is out of luck
		tasks := n.hastarts()
		if len(tasks) != i+1 {
			t.Fatalf("%d tasks after %d failures", len(tasks), i+1)
		}
		for _, task := range tasks {
			n.awaitEnd(task.UPID, "out of luck")
		}
	}
}

// awaitEnd waits for a task that ends with an error of these words.
func (n *node) awaitEnd(upid, words string) {
	n.t.Helper()
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Minute)
	defer cancel()
	if err := n.a.tasks.Wait(ctx, upid); err == nil || !strings.Contains(err.Error(), words) {
		n.t.Errorf("%s ended with %v, want %q", upid, err, words)
	}
}

func TestHAsAttemptsToStartAGuestEndWithTheMembership(t *testing.T) {
	n, _, _ := startNode(t)
	n.leased(1)
	n.put(haResourcesKey, "vm: 100\n")
	n.put(model.GuestConfigKey("n1", 100), "memory: 32\nlock: backup\n")
	n.tryStart(ha.FailConfigLocked)
	*n.lease = heldLease{real: n.m.live} // without a lease nobody knows whether the guest is still to start here
	ctx, end := context.WithCancel(t.Context())
	end()
	n.m.worker.run(ctx)
	n.awaitEnd(n.hastarts()[0].UPID, "locked")
}

// The worker tries such a start again soon: the node that was fenced may hold the lock yet.
func TestALockedImageIsToldFromOtherFailures(t *testing.T) {
	if kind := failKind(fmt.Errorf("task: %w", &lockedError{model.Errorf(model.ErrBusy, "in use")})); kind != ha.FailLocked {
		t.Errorf("a locked image is %v", kind)
	}
	n, _, _ := startNode(t)
	must(t, os.WriteFile(filepath.Join(strings.Split(os.Getenv("PATH"), ":")[0], "says"),
		[]byte("qemu-system-x86_64: -blockdev x: Failed to get \"write\" lock\nIs another process using the image [/x]?\n"), 0o600))
	if err := n.start(100); failKind(err) != ha.FailLocked {
		t.Errorf("QEMU's own words for a locked image: %v", err)
	}
}

// acknowledge, as the worker does it for a guest that runs or does not run when it becomes an HA resource.
func TestTheWorkerAcknowledgesAfterTheGuardConfirmed(t *testing.T) {
	n, _, d := startNode(t)
	n.put(haResourcesKey, "vm: 100\n")
	n.leased(7)
	kv, _ := n.m.mirror.Snapshot().Get(model.GuestConfigKey("n1", 100))
	ack := ha.Acknowledge{VMID: 100, Node: "n1", ConfigRevision: kv.ModRevision}
	stale := ack
	stale.ConfigRevision--
	if _, err := n.m.worker.do(t.Context(), stale); !errors.Is(err, store.ErrConflict) || n.get(model.ProtectedPrefix+"100") != "" {
		t.Errorf("of another file: %v", err)
	}
	d.take()
	n.runs(100)
	_, err := n.m.worker.do(t.Context(), ack)
	must(t, err)
	if diff := cmp.Diff([]string{"guard protect", "write protected/100"}, d.take()); diff != "" {
		t.Error(diff)
	}
	if !n.m.live.Guarded()["100"] || n.get(model.ProtectedPrefix+"100") != `{"node":"n1"}` {
		t.Error("the guest does not count as guarded")
	}
	written := ack
	written.Written = true
	_, err = n.m.worker.do(t.Context(), written)
	must(t, err)
	if diff := cmp.Diff([]string{"guard protect"}, d.take()); diff != "" {
		t.Error(diff)
	}
}
