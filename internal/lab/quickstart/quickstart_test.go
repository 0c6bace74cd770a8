package quickstart

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

func TestProbeGuestNeverReusesVMIDOfUsersGuest(t *testing.T) {
	for what, c := range map[string]struct {
		guests   []model.Guest
		recorded model.VMID
		want     model.VMID
		exists   bool
	}{
		"empty cluster":    {nil, 0, 100, false},
		"created earlier":  {[]model.Guest{{VMID: 101, Name: "probe"}}, 101, 101, true},
		"being created":    {[]model.Guest{{VMID: 100, Lock: "create"}}, 100, 100, true},
		"destroyed":        {nil, 100, 100, false},
		"ID reused":        {[]model.Guest{{VMID: 100, Name: "mine"}, {VMID: 101}}, 100, 102, false},
		"same name, other": {[]model.Guest{{VMID: 100, Name: "probe"}}, 0, 101, false},
	} {
		id, exists, err := chooseGuest(c.guests, c.recorded, firstGuestID, "probe")
		if id != c.want || exists != c.exists || err != nil {
			t.Errorf("%s: got %d, %v, %v; want %d, %v", what, id, exists, err, c.want, c.exists)
		}
	}
	var all []model.Guest
	for id := firstGuestID; id <= lastGuestID; id++ {
		all = append(all, model.Guest{VMID: id})
	}
	if id, _, err := chooseGuest(all, 0, firstGuestID, "probe"); err == nil {
		t.Errorf("got ID %d although all addresses are taken", id)
	}
}

func TestTheSuggestedTargetIsNotInMaintenance(t *testing.T) {
	nodes := []api.HANodeStatus{{Node: "n1"}, {Node: "n2", Mode: "maintenance"}, {Node: "n3"}}
	for _, jobs := range [][]api.Replication{nil, {{Target: "n2"}}} {
		if got := migrationTarget(nodes, "n1", jobs); got != "n3" {
			t.Errorf("with the jobs %v: got %s, want n3", jobs, got)
		}
	}
}

func TestTheSuggestedTargetHasTheReplica(t *testing.T) {
	nodes := []api.HANodeStatus{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}}
	if got := migrationTarget(nodes, "n1", []api.Replication{{Target: "n3"}}); got != "n3" {
		t.Errorf("got %s, want n3", got)
	}
}

func TestTheSetupWaitsForBothKindsOfReplica(t *testing.T) {
	job := func(key, value string, state model.ReplicationState) api.Replication {
		return api.Replication{Values: map[string]string{key: value}, State: state}
	}
	synchronous := func(status string) model.ReplicationState {
		return model.ReplicationState{Sync: 1, Synchronous: model.SyncState{Status: status}}
	}
	for what, c := range map[string]struct {
		job   api.Replication
		ready bool
	}{
		"in sync":         {job("mode", "sync", synchronous(model.SyncInSync)), true},
		"resyncing":       {job("mode", "sync", synchronous(model.SyncSyncing)), false},
		"disabled":        {job("disable", "1", synchronous(model.SyncStale)), true},
		"scheduled":       {job("schedule", formerSchedule, model.ReplicationState{Sync: 1, BootID: "new"}), true},
		"before the boot": {job("schedule", formerSchedule, model.ReplicationState{Sync: 1, BootID: "old"}), false},
		"rescheduled":     {job("schedule", "daily", model.ReplicationState{Sync: 1, BootID: "old"}), true},
		"rescheduled, after a failover": {
			api.Replication{Source: "n2", Target: "n2", Values: map[string]string{"schedule": "daily"}}, true,
		},
	} {
		if err := checkReplicas([]api.Replication{c.job}, "new"); (err == nil) != c.ready {
			t.Errorf("%s: got %v", what, err)
		}
	}
}

func TestAStepThatTimesOutReportsItsLastRealReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out strings.Builder
		s := &setup{Out: &out}
		began, noQuorum := time.Now(), errors.New("no quorum")
		err := s.retry(t.Context(), "join", func(ctx context.Context) error {
			if time.Since(began) < time.Minute {
				return noQuorum
			}
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, noQuorum) || time.Since(began) != stepTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
		if !strings.Contains(out.String(), "still waiting to join: no quorum") {
			t.Errorf("the progress is %q", out.String())
		}
	})
}

func TestAStepIsNotRepeatedAfterAPermanentErrorOrAnInterrupt(t *testing.T) {
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	for _, c := range []struct {
		ctx        context.Context
		fail, want error
	}{
		{t.Context(), fmt.Errorf("n1: %w", permanentError{model.ErrExists}), model.ErrExists},
		{interrupted, model.ErrBusy, context.Canceled},
	} {
		calls := 0
		err := (&setup{}).retry(c.ctx, "step", func(context.Context) error { calls++; return c.fail })
		if !errors.Is(err, c.want) || calls != 1 {
			t.Errorf("got %v after %d calls, want %v", err, calls, c.want)
		}
	}
}

func TestOnlyOneRunSetsUpALab(t *testing.T) {
	name := "test-" + strconv.Itoa(os.Getpid())
	lock, err := lockLab(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Close()
	if _, err := lockLab(t.Context(), name); !errors.Is(err, model.ErrConflict) {
		t.Errorf("second lock: %v", err)
	}
}

func TestAllMissingPackagesAreNamedAtOnce(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	err := Run(t.Context(), Options{Storage: "nfs"})
	for _, want := range []string{"qemu-system-x86", "nfs-ganesha-vfs", "rpcbind", "apt install qemu-system-x86 "} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want it to name %s", err, want)
		}
	}
}

func TestThePrerequisiteScriptNamesEveryProblem(t *testing.T) {
	check := func(t *testing.T, storage, port string, want ...string) {
		cmd := exec.CommandContext(t.Context(), "../../../scripts/prerequisites.sh", storage, port)
		out, err := cmd.CombinedOutput()
		for _, w := range want {
			if err == nil || !strings.Contains(string(out), w) {
				t.Errorf("got %v and\n%s\nwant a failure with %q", err, out, w)
			}
		}
	}
	check(t, "lvm", "80x", "STORAGE=lvm is not", "API_PORT=80x is not")
	check(t, "", "65534", "API_PORT=65534 is not")
	t.Run("PortInUse", func(t *testing.T) {
		l, err := net.Listen("tcp4", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		port := l.Addr().(*net.TCPAddr).Port
		check(t, "", strconv.Itoa(port-2), fmt.Sprintf("port %d is in use", port))
	})
}
