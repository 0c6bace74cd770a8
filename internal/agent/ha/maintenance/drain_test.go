package maintenance_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestDrainEndsWhenNoMoreGuestsCanLeave(t *testing.T) {
	n := agenttest.NewNode(t)
	e := maintenance.NewDrain(maintenance.DrainDeps{
		Queue: n.Member.Queue, Processes: n.Member.Processes, Locks: n.Member.Worker.Locks,
	})
	stuck := map[model.VMID]string{100: "its disk is only on n1", 101: "n3 has no free memory"}
	waits := map[model.VMID]string{100: "its disk is only on n1", 102: ""}
	for _, c := range []struct {
		left      map[model.VMID]string
		unchanged time.Duration
		want      bool
	}{
		{stuck, maintenance.StayTimeout, false},
		{stuck, maintenance.StayTimeout + 1, true},
		{waits, maintenance.StayTimeout + 1, false},
		{waits, maintenance.UnmovedTimeout + 1, true},
	} {
		if got := e.Stalled(c.left, c.unchanged); got != c.want {
			t.Errorf("%v, unchanged for %v: over %v", c.left, c.unchanged, got)
		}
	}
	n.AddRunning(102)
	defer testutil.Value(e.Queue.Enter(t.Context(), 102, func(context.Context) error { return nil }))(t)()
	if e.Stalled(waits, time.Hour) {
		t.Error("a drain ended while a guest was migrating")
	}
	for _, want := range []string{
		"2 guest(s) remain on n1, which is in maintenance mode: guest 100: its disk is only on n1; guest 102: " +
			"HA is not migrating it", "ha explain 102",
	} {
		if err := maintenance.Staying("n1", waits); !strings.Contains(err.Error(), want) {
			t.Errorf("%v\nlacks %s", err, want)
		}
	}
}

// An import may leave such a lock, and no task will ever remove it.
func TestDrainDoesNotWaitForAPermanentlyLockedGuest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewAPINode(t, 100)
		n.Put(model.GuestConfigKey("n1", 100), "memory: 1024\nlock: create\n")
		n.AddRunning(100)
		e := n.Member.Backend.Drainer.(*maintenance.Drain)
		assessment := e.Assessment() // in which the other nodes are online
		e.Assessment = func() ha.Assessment { return assessment }
		err := n.Run(e.Tasks.Start(t.Context(), "migrateall", "n1", func(ctx context.Context, task *task.Task) error {
			return e.Send(ctx, 100, task)
		}))
		if err == nil || !strings.Contains(err.Error(), "VM is locked (create)") {
			t.Error(err)
		}
	})
}

func TestADrainInterruptsABackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewAPINode(t, 100)
		n.Put(model.GuestConfigKey("n1", 100), "memory: 1024\n")
		n.AddRunning(100)
		backup := n.HoldForBackup(100)
		e := n.Member.Backend.Drainer.(*maintenance.Drain)
		assessment := e.Assessment()
		e.Assessment = func() ha.Assessment { return assessment }
		interrupt, migrate := e.Interrupt, errors.New("the migration would begin")
		e.Interrupt = func(ctx context.Context, id model.VMID, by string) error {
			return errors.Join(interrupt(ctx, id, by), migrate)
		}
		send := func(ctx context.Context, task *task.Task) error { return e.Send(ctx, 100, task) }
		err := n.Run(e.Tasks.Start(t.Context(), "migrateall", "n1", send))
		if !errors.Is(err, migrate) || backup.Err() == nil || n.GuestConfig(100)["lock"] != "" {
			t.Errorf("the backup ended with %v, and the drain with %v", backup.Err(), err)
		}
	})
}

func TestADrainReportsAContainerThatAFailedMigrationLeftStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := agenttest.NewAPINode(t)
		n.Put(model.NodePrefix+"n2", `{"name":"n2","memory_mib":8192,"cpus":4}`)
		n.Put(model.CT.ConfigKey("n1", 200), "rootfs: nas:200/vm-200-disk-0.raw\n")
		stop := n.AddRunning(200)
		e := n.Member.Backend.Drainer.(*maintenance.Drain)
		assessment, calls := e.Assessment(), 0
		e.Assessment = func() ha.Assessment {
			if calls++; calls == 2 { // when the target is chosen
				stop()
				n.Delete(model.CT.ConfigKey("n1", 200)) // as after the change of ownership
			}
			return assessment
		}
		send := func(ctx context.Context, task *task.Task) error { return e.Send(ctx, 200, task) }
		err := n.Run(e.Tasks.Start(t.Context(), "migrateall", "n1", send))
		if err == nil || !strings.Contains(err.Error(), "container 200 is stopped after a failed migration") {
			t.Errorf("got %v", err)
		}
	})
}
