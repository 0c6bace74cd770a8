package agent

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
)

func TestADrainEndsWhenNobodyElseWillLeave(t *testing.T) {
	n := newNode(t)
	e := newEmptying(emptyingDeps{lanes: n.m.lanes})
	stuck := map[model.VMID]string{100: "its disk is on n1 alone", 101: "n3 has no room"}
	waits := map[model.VMID]string{100: "its disk is on n1 alone", 102: ""}
	for _, c := range []struct {
		left      map[model.VMID]string
		unchanged time.Duration
		want      bool
	}{
		{stuck, settled, false}, {stuck, settled + 1, true}, {waits, settled + 1, false}, {waits, unmoved + 1, true},
	} {
		if got := e.over(c.left, c.unchanged); got != c.want {
			t.Errorf("%v, unchanged for %v: over %v", c.left, c.unchanged, got)
		}
	}
	n.runs(102)
	defer must1(e.lanes.enter(t.Context(), 102, func(context.Context) error { return nil }))(t)()
	if e.over(waits, time.Hour) {
		t.Error("a drain ended while a guest was on its way")
	}
	for _, want := range []string{"2 of its guests stay on n1, which is in maintenance: guest 100: its disk is on n1 alone; guest 102: HA does not move it", "vm:102"} {
		if err := staying("n1", waits); !strings.Contains(err.Error(), want) {
			t.Errorf("%v\nlacks %s", err, want)
		}
	}
}

// An import may leave such a lock, and no task will ever take it out.
func TestADrainDoesNotWaitForAGuestThatIsLockedForGood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := askedNode(t, 100)
		n.put(model.GuestConfigKey("n1", 100), "memory: 1024\nlock: backup\n")
		n.runs(100)
		e := n.m.roles.Emptying.(*emptying)
		picture := e.picture() // in which the others are heard of
		e.picture = func() ha.Picture { return picture }
		err := n.run(e.tasks.Start(t.Context(), "migrateall", "n1", func(ctx context.Context, task *task.Task) error { return e.send(ctx, 100, task) }))
		if err == nil || !strings.Contains(err.Error(), "VM is locked (backup)") {
			t.Error(err)
		}
	})
}
