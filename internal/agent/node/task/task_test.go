package task

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func openTasks(t *testing.T, dir string) *List {
	t.Helper()
	ts, err := Open(t.Context(), dir, func() string { return "n1" }, slog.New(slog.NewTextHandler(t.Output(), nil)))
	must(t, err)
	t.Cleanup(func() { ts.Stop(errors.New("the test ends")) })
	return ts
}

func start(t *testing.T, ts *List, typ, id string, f func(context.Context, *Task) error) string {
	t.Helper()
	upid, err := ts.Start(t.Context(), typ, id, f)
	must(t, err)
	return upid
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// lines returns a task's log without timestamps.
func lines(t *testing.T, ts *List, upid string) []string {
	t.Helper()
	log, total, err := ts.TaskLog(t.Context(), upid, 0, 0)
	must(t, err)
	if total != len(log) {
		t.Errorf("a log of %d lines reports a total of %d", len(log), total)
	}
	stamp := regexp.MustCompile(`^\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} `)
	out := make([]string, len(log))
	for i, l := range log {
		if l.N != i+1 {
			t.Errorf("line %d has the number %d", i+1, l.N)
		}
		out[i] = stamp.ReplaceAllString(l.T, "")
	}
	return out
}

func (ts *List) awaitEnd(t *testing.T, upid string) model.Task {
	t.Helper()
	tk, err := ts.find(upid)
	must(t, err)
	select {
	case <-tk.done:
	case <-time.After(time.Minute):
		t.Fatal("the task did not finish")
	}
	rec, err := ts.Task(t.Context(), upid)
	must(t, err)
	return rec
}

func TestTaskHasLogExitStatusAndUPID(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	ok := start(t, ts, "qmstart", "100", func(_ context.Context, tk *Task) error {
		tk.Logf("one of %d", 2)
		return nil
	})
	bad := start(t, ts, "qmstop", "101", func(context.Context, *Task) error { return errors.New("disk failure") })
	if !regexp.MustCompile(`^UPID:n1:[0-9A-F]{8}:[0-9A-F]{8}:[0-9A-F]{8}:qmstart:100:root@pam:$`).MatchString(ok) {
		t.Errorf("the id is %s", ok)
	}
	got, want := ts.awaitEnd(t, ok), model.Task{
		UPID: ok, Node: "n1", Type: "qmstart", ID: "100", User: "root@pam", ExitStatus: "OK",
	}
	want.Start, want.End = got.Start, got.End
	if diff := cmp.Diff(want, got); diff != "" || got.End < got.Start || got.Start == 0 {
		t.Errorf("%d to %d: %s", got.Start, got.End, diff)
	}
	if diff := cmp.Diff([]string{"qmstart 100 on node n1", "one of 2", "TASK OK"}, lines(t, ts, ok)); diff != "" {
		t.Error(diff)
	}
	if rec := ts.awaitEnd(t, bad); rec.ExitStatus != "disk failure" {
		t.Errorf("the exit status is %q", rec.ExitStatus)
	}
	if diff := cmp.Diff([]string{"qmstop 101 on node n1", "TASK ERROR: disk failure"}, lines(t, ts, bad)); diff != "" {
		t.Error(diff)
	}
	if err := ts.Wait(t.Context(), bad); err == nil || err.Error() != "disk failure" {
		t.Errorf("Wait returned %v", err)
	}
}

func TestTaskStatusCountsWarnings(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	warns := func(err error) func(context.Context, *Task) error {
		return func(_ context.Context, tk *Task) error {
			tk.Logf("WARN: %s stays", "vm-100-disk-0")
			tk.Logf("no WARN: at the beginning")
			tk.Logf("WARN: so does another")
			return err
		}
	}
	upid := start(t, ts, "qmdestroy", "100", warns(nil))
	if rec := ts.awaitEnd(t, upid); rec.ExitStatus != "WARNINGS: 2" || model.TaskFailed(rec.ExitStatus) {
		t.Errorf("the exit status is %q", rec.ExitStatus)
	}
	if log := lines(t, ts, upid); log[len(log)-1] != "TASK WARNINGS: 2" {
		t.Errorf("the log is %q", log)
	}
	if rec := ts.awaitEnd(
		t, start(t, ts, "qmdestroy", "100", warns(errors.New("disk failure"))),
	); rec.ExitStatus != "disk failure" || !model.TaskFailed(rec.ExitStatus) {
		t.Errorf("with an error the exit status is %q", rec.ExitStatus)
	}
}

func TestLogIsPaginated(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	upid := start(t, ts, "qmstart", "100", func(_ context.Context, tk *Task) error {
		for i := range 5 {
			tk.Logf("line %d", i)
		}
		return nil
	})
	ts.awaitEnd(t, upid)
	for _, c := range []struct{ start, limit, first, n int }{
		{0, 2, 1, 2}, {5, 10, 6, 2}, {7, 10, 0, 0}, {-3, 1, 1, 1}, {6, 0, 7, 1},
	} {
		log, total, err := ts.TaskLog(t.Context(), upid, c.start, c.limit)
		must(t, err)
		var first int
		if len(log) > 0 {
			first = log[0].N
		}
		if total != 7 || len(log) != c.n || first != c.first {
			t.Errorf("start %d, limit %d: %v of %d", c.start, c.limit, log, total)
		}
	}
}

func TestProgressIsShownWhileATaskRuns(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	logged, end := make(chan struct{}), make(chan struct{})
	upid := start(t, ts, "qmigrate", "100", func(_ context.Context, tk *Task) error {
		tk.Progress(model.Progress{Phase: "precopy", Round: 3}, nil)
		close(logged)
		<-end
		return nil
	})
	<-logged
	rec, err := ts.Task(t.Context(), upid)
	must(t, err)
	if diff := cmp.Diff(&model.Progress{Phase: "precopy", Round: 3}, rec.Progress); diff != "" || rec.End != 0 {
		t.Errorf("ended at %d: %s", rec.End, diff)
	}
	close(end)
	ts.awaitEnd(t, upid)
}

func TestTasksAreReadBackAfterARestart(t *testing.T) {
	dir := t.TempDir()
	ts := openTasks(t, dir)
	upid := start(t, ts, "qmstart", "100", func(_ context.Context, tk *Task) error {
		tk.Logf("a line")
		return errors.New("no disk")
	})
	want, wantLog := ts.awaitEnd(t, upid), lines(t, ts, upid)
	again := openTasks(t, dir)
	got, err := again.ListTasks(t.Context())
	must(t, err)
	if diff := cmp.Diff([]model.Task{want}, got); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(wantLog, lines(t, again, upid)); diff != "" {
		t.Error(diff)
	}
}

func TestTaskInterruptedByARestartIsReported(t *testing.T) {
	dir := t.TempDir()
	ts := openTasks(t, dir)
	end := make(chan struct{})
	upid := start(t, ts, "qmstart", "100", func(context.Context, *Task) error { <-end; return nil })
	again := openTasks(t, dir) // the agent that starts after a crash
	got := again.awaitEnd(t, upid)
	if got.ExitStatus != "interrupted: the agent was restarted" || got.End == 0 {
		t.Errorf("the task of an agent that died is %+v", got)
	}
	if diff := cmp.Diff([]string{"qmstart 100 on node n1", "TASK ERROR: interrupted: the agent was restarted"},
		lines(t, again, upid)); diff != "" {
		t.Error(diff)
	}
	close(end)
	ts.awaitEnd(t, upid)
}

func TestTaskLogSurvivesAKilledAgent(t *testing.T) {
	dir := t.TempDir()
	ts := openTasks(t, dir)
	end := make(chan struct{})
	upid := start(t, ts, "qmigrate", "100", func(_ context.Context, tk *Task) error {
		tk.Logf("one")
		tk.Logf("two\nand a half")
		<-end
		return nil
	})
	file := linesFile(ts.file(upid))
	testutil.Eventually(t, "the line is in the file", func() bool {
		text, _ := os.ReadFile(file)
		return strings.Contains(string(text), "half") && strings.HasSuffix(string(text), "\n")
	})
	f, err := os.OpenFile(file, os.O_APPEND|os.O_WRONLY, 0)
	must(t, err)
	_, err = f.WriteString(`"half a li`)
	must(t, errors.Join(err, f.Close()))
	last := time.Now().Add(time.Hour)
	must(t, os.Chtimes(file, last, last))
	again := openTasks(t, dir)
	want := []string{
		"qmigrate 100 on node n1", "one", "two\nand a half", "TASK ERROR: interrupted: the agent was restarted",
	}
	if diff := cmp.Diff(want, lines(t, again, upid)); diff != "" {
		t.Error(diff)
	}
	if got := again.awaitEnd(t, upid); got.End != last.Unix() {
		t.Errorf("the last line is from %d, but the end time is %d", last.Unix(), got.End)
	}
	close(end)
	ts.awaitEnd(t, upid)
	if _, err := os.Stat(file); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the task has ended, and its log is kept twice: %v", err)
	}
}

func TestCancellingAnEndedTaskChangesNothing(t *testing.T) {
	dir := t.TempDir()
	ts := openTasks(t, dir)
	upid := start(t, ts, "qmstart", "100", func(context.Context, *Task) error { return nil })
	ts.awaitEnd(t, upid)
	want := lines(t, ts, upid)
	for name, ts := range map[string]*List{"the same agent": ts, "the next agent": openTasks(t, dir)} {
		if err := ts.CancelTask(t.Context(), upid); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(want, lines(t, ts, upid)); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

func TestUnreadableTaskFileIsSkipped(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/half.json", []byte(`{"upid":`), 0o600))
	list, err := openTasks(t, dir).ListTasks(t.Context())
	if err != nil || len(list) != 0 {
		t.Error(list, err)
	}
}

func TestOnlyTheNewestTasksAreKept(t *testing.T) {
	dir := t.TempDir()
	for i := range keptTasks {
		rec := storedTask{
			UPID: fmt.Sprintf("UPID:n1:%04d", i), Node: "n1", Start: int64(1000 + i), End: int64(1000 + i),
			ExitStatus: "OK",
		}
		data, err := json.Marshal(rec)
		must(t, err)
		must(t, os.WriteFile(fmt.Sprintf("%s/UPID:n1:%04d.json", dir, i), data, 0o600))
	}
	ts := openTasks(t, dir)
	upid := start(t, ts, "qmstart", "100", func(context.Context, *Task) error { return nil })
	ts.awaitEnd(t, upid)
	list, err := ts.ListTasks(t.Context())
	must(t, err)
	if len(list) != keptTasks || list[0].UPID != upid || list[1].UPID != fmt.Sprintf("UPID:n1:%04d", keptTasks-1) {
		t.Errorf("%d tasks, %s and %s first", len(list), list[0].UPID, list[1].UPID)
	}
	if _, err := ts.Task(t.Context(), "UPID:n1:0000"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("the oldest task: %v", err)
	}
	files, err := os.ReadDir(dir)
	must(t, err)
	if len(files) != keptTasks {
		t.Errorf("%d files are kept", len(files))
	}
}

func TestOneUsersTasksDoNotDisplaceAnothers(t *testing.T) {
	dir := t.TempDir()
	for i := range keptPerUser + 1 + keptTasks {
		user := fmt.Sprintf("busy@pve!token%d", i)
		if i <= keptPerUser {
			user = "quiet@pve"
		}
		rec := storedTask{UPID: fmt.Sprint("UPID:", i), User: user, End: int64(1000 + i)}
		data, err := json.Marshal(rec)
		must(t, err)
		must(t, os.WriteFile(fmt.Sprintf("%s/UPID:%d.json", dir, i), data, 0o600))
	}
	ts := openTasks(t, dir)
	ts.awaitEnd(t, start(t, ts, "qmstart", "100", func(context.Context, *Task) error { return nil }))
	wantKept := map[int]bool{0: false, 1: true, keptPerUser: true, keptPerUser + 1: false, keptPerUser + 2: true}
	for i, want := range wantKept {
		if _, err := ts.Task(t.Context(), fmt.Sprint("UPID:", i)); (err == nil) != want {
			t.Errorf("task %d: %v, want kept %t", i, err, want)
		}
	}
}

func TestLongTaskIsNotTrimmedRightAfterItEnds(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	end := make(chan struct{})
	upid := start(t, ts, "qmigrate", "100", func(context.Context, *Task) error { <-end; return nil })
	ts.mu.Lock()
	ts.all[upid].rec.Start = 1 // before all others
	for i := range keptTasks {
		id := fmt.Sprintf("UPID:%d", i)
		ts.all[id] = &Task{rec: model.Task{UPID: id, Start: 2, End: 3}}
		ts.finished = append(ts.finished, id)
	}
	ts.mu.Unlock()
	close(end)
	must(t, ts.Wait(t.Context(), upid))
	if _, err := ts.Task(t.Context(), upid); err != nil {
		t.Error(err)
	}
}

func TestARunningTaskIsNeverTrimmed(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	end := make(chan struct{})
	upid := start(t, ts, "qmigrate", "100", func(context.Context, *Task) error { <-end; return nil })
	ts.mu.Lock()
	for i := range keptTasks + 1 {
		id := fmt.Sprintf("UPID:%d", i)
		ts.all[id] = &Task{rec: model.Task{UPID: id, Start: 1 << 40, End: 1 << 40}}
		ts.finished = append(ts.finished, id)
	}
	ts.mu.Unlock()
	ts.awaitEnd(t, start(t, ts, "qmstart", "101", func(context.Context, *Task) error { return nil }))
	tk, err := ts.find(upid)
	close(end)
	must(t, err)
	<-tk.done
}

func TestUserCancelAndAgentStopHaveDifferentCauses(t *testing.T) {
	errStop := errors.New("the agent is stopping")
	ts := openTasks(t, t.TempDir())
	causes := make(chan error, 2)
	wait := func(ctx context.Context, _ *Task) error {
		<-ctx.Done()
		causes <- context.Cause(ctx)
		<-time.After(50 * time.Millisecond) // the task's cleanup
		return ctx.Err()
	}
	cancelled, abandoned := start(t, ts, "qmigrate", "100", wait), start(t, ts, "qmigrate", "101", wait)
	must(t, ts.CancelTask(t.Context(), cancelled))
	if err := <-causes; !errors.Is(err, context.Canceled) || errors.Is(err, errStop) {
		t.Errorf("a user's cancellation has the cause %v", err)
	}
	if log := strings.Join(lines(t, ts, cancelled), "\n"); !strings.Contains(log, "stop requested") {
		t.Errorf("the log lacks the stop request:\n%s", log)
	}
	ts.Stop(errStop)
	if err := <-causes; !errors.Is(err, errStop) {
		t.Errorf("an agent stop has the cause %v", err)
	}
	if rec, err := ts.Task(t.Context(), abandoned); err != nil || rec.End == 0 {
		t.Errorf("the agent did not wait for its tasks: %+v %v", rec, err)
	}
}

func TestAnUnknownTaskIsRefused(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	_, err := ts.Task(t.Context(), "UPID:x")
	if !errors.Is(err, model.ErrNotFound) || err.Error() != "no such task: UPID:x" {
		t.Errorf("got %v", err)
	}
	var log []api.LogLine
	log, _, err = ts.TaskLog(t.Context(), "UPID:x", 0, 0)
	if err == nil || log != nil || ts.CancelTask(t.Context(), "UPID:x") == nil ||
		ts.Wait(t.Context(), "UPID:x") == nil {
		t.Error("no error for an unknown task")
	}
}

func TestAfterStopNothingIsStarted(t *testing.T) {
	ts := openTasks(t, t.TempDir())
	end := make(chan struct{})
	upid := start(t, ts, "qmstart", "100", func(ctx context.Context, _ *Task) error {
		<-ctx.Done()
		_, err := ts.Start(t.Context(), "qmstart", "101", func(context.Context, *Task) error {
			t.Error("the task was started")
			return nil
		})
		close(end)
		return err
	})
	ts.Stop(errors.New("the agent is stopping"))
	<-end
	if rec := ts.awaitEnd(t, upid); rec.ExitStatus != "the agent on node n1 is stopping; retry later" {
		t.Errorf("the exit status is %q", rec.ExitStatus)
	}
	if err := ts.Wait(t.Context(), upid); !errors.Is(err, model.ErrUnavailable) {
		t.Error(err)
	}
	if list, err := ts.ListTasks(t.Context()); err != nil || len(list) != 1 {
		t.Error(list, err)
	}
}

func TestTaskBelongsToRequestingUser(t *testing.T) {
	dir := t.TempDir()
	ts := openTasks(t, dir)
	long := strings.Repeat("ж", 30) + "@pve!" + strings.Repeat("t", 200) // too long for a file name
	for _, user := range []string{"joe@pve", "joe@pve!ci", long} {
		var inner string
		upid, err := ts.Start(api.WithUser(t.Context(), user), "migrateall", "n1", func(
			ctx context.Context, _ *Task,
		) (err error) {
			inner, err = ts.Start(ctx, "qmigrate", "100", func(context.Context, *Task) error { return nil })
			return err
		})
		must(t, err)
		if got := ts.awaitEnd(t, upid); got.User != user || !strings.HasSuffix(upid, ":"+user+":") {
			t.Errorf("the task of %s belongs to %s: %s", user, got.User, upid)
		}
		if got := ts.awaitEnd(t, inner); got.User != user {
			t.Errorf("a task started by the task of %s belongs to %s", user, got.User)
		}
		if got, err := openTasks(t, dir).Task(t.Context(), upid); err != nil || got.User != user {
			t.Errorf("the next agent has %+v: %v", got, err)
		}
	}
}
