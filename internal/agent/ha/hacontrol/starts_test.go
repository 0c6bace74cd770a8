package hacontrol_test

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

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/hacontrol"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// haStartTasks returns the tasks in which HA started a guest, the newest first.
func haStartTasks(n *agenttest.Node) []model.Task {
	n.T.Helper()
	all, err := n.Agent.Tasks.ListTasks(n.T.Context())
	testutil.Must(n.T, err)
	var out []model.Task
	for _, t := range all {
		if t.Type == "hastart" {
			out = append(out, t)
		}
	}
	return out
}

func tryStart(n *agenttest.Node, want ha.FailKind) {
	n.T.Helper()
	if _, err := n.Member.Worker.Do(n.T.Context(), ha.Start{VMID: 100, Reason: "a test"}); err == nil ||
		hacontrol.FailKind(err) != want {
		n.T.Fatalf("start error = %v, want kind %v", err, want)
	}
}

// A node keeps 500 tasks, and a locked guest is retried for hours.
func TestStartRetriesOfLockedGuestShareOneTask(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nlock: backup\n")
	for range 40 {
		tryStart(n, ha.FailConfigLocked)
	}
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\n")
	testutil.Must(t, os.WriteFile(filepath.Join(strings.Split(os.Getenv("PATH"), ":")[0], "says"),
		[]byte(
			"qemu-system-x86_64: -blockdev x: Failed to get \"write\" lock\nIs another process using the image [/x]?\n",
		), 0o600))
	tryStart(n, ha.FailLocked)
	tasks := haStartTasks(n)
	if len(tasks) != 1 || tasks[0].End != 0 {
		t.Fatalf("%d tasks: %+v", len(tasks), tasks)
	}
	var text string
	read := func(want string) bool { // the task logs an attempt after it has returned
		log, _, err := n.Agent.Tasks.TaskLog(t.Context(), tasks[0].UPID, 0, 0)
		testutil.Must(t, err)
		text = ""
		for _, l := range log {
			text += l.T + "\n"
		}
		return strings.Contains(text, want)
	}
	for _, want := range []string{
		"a test", "attempt 1: VM is locked (backup)", "attempt 32, as before: VM is locked (backup)", "attempt 41: ",
	} {
		testutil.Eventually(t, "the log contains "+want, func() bool { return read(want) })
	}
	if lines := strings.Count(text, "\n"); lines > 20 {
		t.Errorf("the log has %d lines:\n%s", lines, text)
	}

	(*n.Member.Worker.Starts()).EndUnless(func(model.VMID) bool { return true })
	tryStart(n, ha.FailLocked)
	(*n.Member.Worker.Starts()).EndUnless(func(model.VMID) bool { return false }) // it has moved away
	awaitEnd(n, tasks[0].UPID, "lock")
	tryStart(n, ha.FailLocked) // and has come back
	if tasks := haStartTasks(n); len(tasks) != 2 {
		t.Errorf("a guest that returned has %d tasks", len(tasks))
	}
}

func TestCountedStartFailureEndsTask(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	for i := range 2 {
		tryStart(n, ha.FailOther) // QEMU fails to start
		tasks := haStartTasks(n)
		if len(tasks) != i+1 {
			t.Fatalf("%d tasks after %d failures", len(tasks), i+1)
		}
		for _, task := range tasks {
			awaitEnd(n, task.UPID, "out of luck")
		}
	}
}

// awaitEnd waits for a task to end with an error that contains words.
func awaitEnd(n *agenttest.Node, upid, words string) {
	n.T.Helper()
	ctx, cancel := context.WithTimeout(n.T.Context(), time.Minute)
	defer cancel()
	if err := n.Agent.Tasks.Wait(ctx, upid); err == nil || !strings.Contains(err.Error(), words) {
		n.T.Errorf("%s ended with %v, want %q", upid, err, words)
	}
}

func TestStartRetryTaskEndsWhenWorkerStops(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(1)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.Put(model.GuestConfigKey("n1", 100), "memory: 32\nlock: backup\n")
	tryStart(n, ha.FailConfigLocked)
	// without a lease, it is unknown whether the guest should still start here
	*n.Lease = agenttest.HeldLease{Real: n.Member.Liveness}
	ctx, end := context.WithCancel(t.Context())
	end()
	n.Member.Worker.Run(ctx)
	awaitEnd(n, haStartTasks(n)[0].UPID, "locked")
}

// The worker retries such a start soon, because the fenced node may still hold the lock.
func TestLockedImageHasOwnFailKind(t *testing.T) {
	testutil.NeedRoot(t)
	if kind := hacontrol.FailKind(fmt.Errorf("task: %w", &guest.LockedError{
		Err: model.Errorf(model.ErrBusy, "in use"),
	})); kind != ha.FailLocked {
		t.Errorf("a locked image is %v", kind)
	}
	n, _, _ := agenttest.NewStartNode(t)
	testutil.Must(t, os.WriteFile(filepath.Join(strings.Split(os.Getenv("PATH"), ":")[0], "says"),
		[]byte(
			"qemu-system-x86_64: -blockdev x: Failed to get \"write\" lock\nIs another process using the image [/x]?\n",
		), 0o600))
	if err := n.Start(100); hacontrol.FailKind(err) != ha.FailLocked {
		t.Errorf("QEMU's error for a locked image: %v", err)
	}
}

// A guest is registered with the guard (the node's self-fencing daemon) before its protection record (the store's
// record of which node may run an HA-managed guest) is written. This covers both a running and a stopped guest that
// becomes an HA resource.
func TestProtectionRecordIsWrittenAfterGuardRegistration(t *testing.T) {
	n, _, d := agenttest.NewStartNode(t)
	n.Put(state.HAResourcesKey, "vm: 100\n")
	n.SetEpoch(7)
	kv, _ := n.Member.Cache.Snapshot().Get(model.GuestConfigKey("n1", 100))
	ack := ha.RegisterGuest{VMID: 100, Node: "n1", ConfigRevision: kv.ModRevision}
	stale := ack
	stale.ConfigRevision--
	if _, err := n.Member.Worker.Do(t.Context(), stale); !errors.Is(err, store.ErrConflict) ||
		n.Get(model.ProtectedPrefix+"100") != "" {
		t.Errorf("with a stale configuration: %v", err)
	}
	d.Take()
	n.AddRunning(100)
	_, err := n.Member.Worker.Do(t.Context(), ack)
	testutil.Must(t, err)
	if diff := cmp.Diff([]string{"guard protect", "write protected/100"}, d.Take()); diff != "" {
		t.Error(diff)
	}
	if !n.Member.Liveness.Guarded()["100"] || n.Get(model.ProtectedPrefix+"100") != `{"node":"n1"}` {
		t.Error("the guest does not count as guarded")
	}
	written := ack
	written.Written = true
	_, err = n.Member.Worker.Do(t.Context(), written)
	testutil.Must(t, err)
	if diff := cmp.Diff([]string{"guard protect"}, d.Take()); diff != "" {
		t.Error(diff)
	}
}

func TestARunningGuestIsNotProtectedIfFencingCannotStopItsWrites(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.SetEpoch(7)
	dir := n.Storage("nas", "")
	kv, _ := n.Member.Cache.Snapshot().Get(model.GuestConfigKey("n1", 100))
	n.AddRunningVM(agenttest.RunningSpec(
		qemu.Disk{ID: "scsi0", Volume: "nas:100/a.raw", Path: dir + "/a.raw", Direct: true, DefaultAIO: "io_uring"},
		qemu.Disk{ID: "scsi1", Volume: "san:100/b.raw", Path: dir + "/b.raw", Direct: true, AIO: "native"},
	))
	const shared = "\tshared 1\n"
	for _, c := range []struct{ nas, san, want string }{
		{shared, "", "scsi0 is open with aio=io_uring on shared storage"},
		{"", shared + "\tlate-writes no\n", "scsi1 is open with aio=native on shared storage"},
		{"", shared, ""},
	} {
		n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+dir+"\n"+c.nas+"\ndir: san\n\tpath "+t.TempDir()+"\n"+c.san)
		if got := n.Member.Worker.View().Processes[100].Unfenceable; got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
		_, err := n.Member.Worker.Do(t.Context(),
			ha.RegisterGuest{VMID: 100, Node: "n1", ConfigRevision: kv.ModRevision})
		if protected := n.Get(model.ProtectedPrefix+"100") != ""; protected != (c.want == "") {
			t.Errorf("%q: protected is %v, with the error %v", c.want, protected, err)
		}
		if _, err := n.Member.Worker.Do(t.Context(), ha.RegisterGuest{VMID: 100, Written: true}); err != nil {
			t.Errorf("%q: a guest that has a protection record already: %v", c.want, err)
		}
	}
}
