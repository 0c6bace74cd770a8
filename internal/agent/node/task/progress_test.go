package task

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func wantProgress(t *testing.T, got *model.Progress, want model.Progress) {
	t.Helper()
	if diff := cmp.Diff(&want, got); diff != "" {
		t.Error(diff)
	}
}

func TestATaskReportsPhaseBytesRateAndTimeLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ts := openTasks(t, t.TempDir())
		upid := start(t, ts, "qmmove", "100", func(ctx context.Context, tk *Task) error {
			storage.Phase(ctx, model.PhaseAllocate)
			wantProgress(t, tk.record().Progress, model.Progress{Phase: "allocate"})
			storage.Phase(ctx, model.PhaseCopy)
			done := int64(0)
			for _, rate := range []int64{1000, 100} { // only the recent rate counts
				for range 60 {
					time.Sleep(time.Second)
					done += rate
					storage.Progress(ctx, done, 100_000)
				}
			}
			want := model.Progress{
				Phase: "copy", TransferredBytes: 66_000, RemainingBytes: 34_000, TotalBytes: 100_000,
				BytesPerSec: 100, SecondsLeft: 340,
			}
			wantProgress(t, tk.record().Progress, want)
			time.Sleep(time.Minute)
			want.BytesPerSec, want.SecondsLeft = 0, 0
			wantProgress(t, tk.record().Progress, want)
			storage.Progress(ctx, 100_000, 100_000)
			storage.Phase(ctx, model.PhaseDelete)
			storage.Progress(ctx, 1, 2)
			return nil
		})
		must(t, ts.Wait(t.Context(), upid))
		wantProgress(t, ts.awaitEnd(t, upid).Progress,
			model.Progress{Phase: "copy", TransferredBytes: 100_000, TotalBytes: 100_000})
	})
}

func TestInfrequentProgressReportsGiveSteadyRate(t *testing.T) {
	var m meter
	now := time.Now()
	for percent := range int64(5) {
		m.set(model.Progress{TransferredBytes: percent * 1000}, now)
		now = now.Add(100 * time.Second)
		if got := m.running(now).BytesPerSec; percent > 0 && got != 10 {
			t.Errorf("after %d reports, the rate is %d, want 10", percent+1, got)
		}
	}
}

func TestMigrationKeepsFinalStatsAndETAUsesDirtyRate(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	done := model.Progress{Phase: "done", Round: 3, DowntimeMS: 80}
	upid := start(t, ts, "qmigrate", "100", func(ctx context.Context, tk *Task) error {
		for dirty, left := range map[int64]int64{0: 10, 50: 20, 100: 0} {
			tk.Progress(model.Progress{Round: 2, RemainingBytes: 1000, BytesPerSec: 100, DirtyBytesPerSec: dirty}, nil)
			if got := tk.record().Progress.SecondsLeft; got != left {
				t.Errorf("at a dirty rate of %d, %d s are left, want %d", dirty, got, left)
			}
		}
		tk.Progress(done, nil)
		storage.Phase(ctx, model.PhaseDelete)
		storage.Progress(ctx, 1, 2)
		return nil
	})
	wantProgress(t, ts.awaitEnd(t, upid).Progress, done)
}

func TestAnInterruptedTaskNamesTheCause(t *testing.T) {
	wait := func(ctx context.Context, _ *Task) error {
		<-ctx.Done()
		return fmt.Errorf("copy scsi0: %w", ctx.Err())
	}
	dir := t.TempDir()
	ts := openTasks(t, dir)
	cancelled, stopped := start(t, ts, "qmmove", "100", wait), start(t, ts, "qmmove", "101", wait)
	must(t, ts.CancelTask(t.Context(), cancelled))
	ts.awaitEnd(t, cancelled)

	// Copies of the running task's record, as a restarted agent finds them.
	crash, powerCut := t.TempDir(), t.TempDir()
	changeBoot := func(from, to string, boot func(string) string) {
		var s storedTask
		data, err := os.ReadFile((&List{dir: from}).file(stopped))
		must(t, errors.Join(err, json.Unmarshal(data, &s)))
		s.BootID = boot(s.BootID)
		data, err = json.Marshal(s)
		must(t, errors.Join(err, os.WriteFile((&List{dir: to}).file(stopped), data, 0o600)))
	}
	changeBoot(dir, crash, func(same string) string { return same })
	changeBoot(dir, powerCut, func(string) string { return "earlier" })
	openTasks(t, crash)
	changeBoot(crash, crash, func(string) string { return "earlier" }) // a later reboot does not change the cause
	ts.Stop(errors.New("the agent was stopped"))

	for want, got := range map[string]model.Task{
		"copy scsi0: cancelled by the user":                 ts.awaitEnd(t, cancelled),
		"copy scsi0: the agent was stopped":                 ts.awaitEnd(t, stopped),
		"interrupted: the agent was restarted":              openTasks(t, crash).awaitEnd(t, stopped),
		"interrupted: the node lost power or was restarted": openTasks(t, powerCut).awaitEnd(t, stopped),
	} {
		if got.ExitStatus != want {
			t.Errorf("the task ended with %q, want %q", got.ExitStatus, want)
		}
	}
}
