package lifecycle_test

import (
	"context"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/lifecycle"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func guestOf(t *testing.T, id model.VMID, text string) state.Guest {
	t.Helper()
	conf, err := pveconf.ParseGuest([]byte(text))
	testutil.Must(t, err)
	return state.Guest{ID: id, Node: "n1", Config: conf}
}

func TestGuestsStartAtBootInTheirOrderAndWaitForOneAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		files := []state.Guest{
			guestOf(t, 100, "onboot: 1\n"), guestOf(t, 101, "onboot: 1\nstartup: up=60\n"),
			guestOf(t, 102, "onboot: 1\nstartup: order=2\n"),
			guestOf(t, 103, "onboot: 1\nstartup: order=1,up=30\n"), guestOf(t, 104, "onboot: 1\nstartup: order=1\n"),
			guestOf(t, 105, "startup: order=1\n"),
			guestOf(t, 106, "onboot: 1\n"),
		}
		var mu sync.Mutex
		got, began := map[model.VMID]string{}, time.Now()
		lifecycle.StartInOrder(t.Context(), lifecycle.BootOrder(files, "n1",
			map[model.VMID]pveconf.HAState{106: pveconf.HAStarted}), func(_ context.Context, id model.VMID) {
			mu.Lock()
			got[id] = fmt.Sprint(time.Since(began))
			mu.Unlock()
			time.Sleep(time.Second) // the duration of a start
		})
		// 103 and its up delay of 30 s, then 104, then 102, then the guests without an order.
		want := map[model.VMID]string{103: "0s", 104: "31s", 102: "32s", 100: "33s", 101: "33s"}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	})
}

func TestAGuestStartsAtBootOnceItsStorageReturns(t *testing.T) {
	testutil.NeedRoot(t)
	n, _, _ := agenttest.NewStartNode(t)
	dir := n.Storage("late", "")
	config := func(id model.VMID, more string) { n.Put(model.GuestConfigKey("n1", id), "memory: 32\n"+more) }
	disk := "virtio0: " + n.Allocate("late", 100) + "\n"
	config(100, "onboot: 1\nstartup: order=1\n"+disk)
	config(101, "onboot: 1\nvirtio0: "+n.Allocate("late", 101)+"\n")
	config(102, "onboot: 1\nstartup: order=2\n")
	testutil.Must(t, os.Rename(dir, dir+".away"))
	// starts reports for each attempt whether it reached the fixture's QEMU, which exits at once.
	starts := func() map[string][]bool {
		reachedQEMU := map[string][]bool{}
		for _, task := range slices.Backward(testutil.Value(n.Agent.Tasks.ListTasks(t.Context()))(t)) {
			if err := n.Agent.Tasks.Wait(t.Context(), task.UPID); err != nil {
				reachedQEMU[task.ID] = append(reachedQEMU[task.ID], strings.Contains(err.Error(), "out of luck"))
			}
		}
		return reachedQEMU
	}
	done := make(chan struct{})
	firstAgent, end := context.WithCancel(t.Context())
	go func() { n.Member.Power.StartOnBoot(firstAgent); close(done) }()
	testutil.Eventually(t, "all starts were attempted", func() bool {
		_, err := os.Stat(filepath.Join(n.Paths.Run, "booted"))
		return err == nil
	})
	end()
	<-done
	config(101, "onboot: 0\n")
	n.Sync()
	testutil.Must(t, os.Rename(dir+".away", dir))
	n.Member.Power.StartOnBoot(t.Context()) // a restarted agent continues the wait
	if diff := cmp.Diff(map[string][]bool{"100": {false, true}, "101": {false}, "102": {true}}, starts()); diff != "" {
		t.Error(diff)
	}
}

func TestAGuestsStartupOptionSetsItsShutdownTimeout(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Put(model.GuestConfigKey("n1", 101), "startup: order=2,down=7\n")
	n.Put(model.GuestConfigKey("n1", 102), "startup: order=2\n")
	if got := n.Member.Power.StartRank(999); got != math.MaxInt64 {
		t.Errorf("a guest without a configuration has the rank %d", got)
	}
	for id, want := range map[model.VMID]time.Duration{101: 7 * time.Second, 102: lifecycle.NodeShutdownTimeout} {
		if got := n.Member.Power.ShutdownTimeout(id, 0, lifecycle.NodeShutdownTimeout); got != want {
			t.Errorf("guest %s has the shutdown timeout %s", id, got)
		}
	}
}
