// Package task manages a node's tasks: background operations, each with a UPID in Proxmox VE's format, a log that
// clients can follow, and a result that is kept on disk. The log is written as it grows, so it survives an agent crash.
//
// The package knows nothing about guests: a task runs the function that it is given, and that function decides how to
// handle cancellation. Invariants: starting a task returns its UPID at once. After [List.Stop], no task is running and
// none can start.
//
// Start reading at [List.Start].
package task

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

const (
	// keptTasks is the number of finished tasks that a node keeps. Proxmox VE's active list has about as many.
	keptTasks = 500
	// keptPerUser is the number of a user's latest tasks that are kept even if other users have started more than
	// keptTasks. It is one page of the task list.
	keptPerUser = 50
	// maxKept bounds the list, however many users there are.
	maxKept = 2000
)

// maxFileName leaves room for suffixes within the 255 bytes that file systems allow.
const maxFileName = 200

// List runs a node's tasks, and keeps the finished ones on its disk.
type List struct {
	dir    string
	bootID string // the ID of this boot
	node   func() string
	log    *slog.Logger
	ctx    context.Context //nolint:containedctx // tasks outlive the request that starts them
	// cancel cancels all tasks. Its cause distinguishes an agent shutdown from a user's request.
	cancel  context.CancelCauseFunc
	wg      sync.WaitGroup
	changes chan struct{} // buffered, capacity 1

	identities atomic.Pointer[Identities]

	mu       sync.Mutex
	next     uint32           // guarded by mu
	stopped  bool             // guarded by mu
	all      map[string]*Task // guarded by mu
	finished []string         // the UPIDs of the finished tasks, oldest first; guarded by mu
}

// Task is one operation, as its function sees it. It is safe for concurrent use.
type Task struct {
	mu           sync.Mutex
	rec          model.Task // guarded by mu
	lines        []string   // guarded by mu
	guest        string     // the UID of its guest, or ""; guarded by mu
	warnings     int        // number of warnings in lines; guarded by mu
	err          error      // the function's result; guarded by mu
	meter        meter      // guarded by mu
	phase        string     // the last phase reported through storage.Phase; guarded by mu
	cancel       context.CancelFunc
	stopCtx      context.Context // cancelled by List.Stop
	log          *slog.Logger
	done         chan struct{}
	unsavedLines chan struct{} // signals lines that are not on disk yet; capacity 1
}

// Open loads the tasks in dir, and marks those that were running when the agent last stopped as interrupted. node
// returns the node name for new tasks.
func Open(ctx context.Context, dir string, node func() string, log *slog.Logger) (*List, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("task directory: %w", err)
	}
	boot, err := sys.BootID()
	if err != nil {
		return nil, err
	}
	ts := &List{dir: dir, bootID: boot, node: node, log: log, all: map[string]*Task{}, changes: make(chan struct{}, 1)}
	ts.ctx, ts.cancel = context.WithCancelCause(context.WithoutCancel(ctx))
	files, err := filepath.Glob(filepath.Join(dir, "*.json"))
	if err != nil {
		return nil, err
	}
	for _, f := range files {
		if t := ts.load(f); t != nil {
			ts.all[t.rec.UPID] = t
		}
	}
	ts.finished = slices.SortedFunc(maps.Keys(ts.all), func(a, b string) int {
		x, y := &ts.all[a].rec, &ts.all[b].rec
		return cmp.Or(cmp.Compare(x.End, y.End), cmp.Compare(x.Start, y.Start), cmp.Compare(a, b))
	})
	return ts, nil
}

type storedTask struct {
	model.Task
	Lines  []string `json:"log"`
	BootID string   `json:"boot_id,omitempty"`
	Guest  string   `json:"guest,omitempty"`
}

func (ts *List) load(file string) *Task {
	data, err := os.ReadFile(file)
	if err != nil {
		return nil
	}
	var s storedTask
	if json.Unmarshal(data, &s) != nil {
		return nil
	}
	interrupted := s.End == 0
	if interrupted {
		lines, last := readLines(linesFile(file))
		if len(lines) > len(s.Lines) {
			s.Lines = lines
		}
		s.End, s.ExitStatus = max(s.Start, last), "interrupted: the agent was restarted"
		if s.BootID != "" && s.BootID != ts.bootID {
			s.ExitStatus = "interrupted: the node lost power or was restarted"
		}
		s.Lines = append(s.Lines, "TASK ERROR: "+s.ExitStatus)
	}
	done := make(chan struct{})
	close(done)
	t := &Task{rec: s.Task, lines: s.Lines, guest: s.Guest, cancel: func() {}, log: ts.log, done: done}
	if interrupted {
		ts.save(t) // saved now, because after another reboot the cause could no longer be determined
	}
	return t
}

// file returns the path of a task's record. The name is never parsed; the record has the UPID.
func (ts *List) file(upid string) string {
	name := url.PathEscape(upid)
	if len(name) > maxFileName {
		name = fmt.Sprintf("%x", sha256.Sum256([]byte(upid)))
	}
	return filepath.Join(ts.dir, name+".json")
}

// Stop cancels all tasks with cause and waits for them. Afterwards, Start fails.
func (ts *List) Stop(cause error) {
	ts.mu.Lock()
	ts.stopped = true
	ts.mu.Unlock()
	ts.cancel(cause)
	ts.wg.Wait()
}

// Start runs f in the background and returns the task's UPID at once. The task belongs to the user of reqCtx
// ([api.UserOf]) and outlives reqCtx, as do the tasks that f starts with its own context. That context is cancelled by
// CancelTask, or by Stop with its cause. After Stop, Start returns model.ErrUnavailable without running f.
func (ts *List) Start(
	reqCtx context.Context, typ, id string, f func(context.Context, *Task) error,
) (upid string, err error) {
	ctx, t, err := ts.register(api.UserOf(reqCtx), typ, id)
	if err != nil {
		return "", err
	}
	ctx = audit.WithActor(ctx, audit.ActorOf(reqCtx).InTask(t.UPID()))
	ts.identify(t)
	t.Logf("%s %s on node %s", typ, id, ts.node())
	ts.save(t)
	ts.notify()
	go func() {
		defer ts.wg.Done()
		defer t.cancel()
		stopPersisting := ts.persistLines(t)
		err := f(storage.WithPhases(storage.WithProgress(ctx, t.onProgress), t.onPhase), t)
		ts.identify(t)
		t.finish(ctx, err)
		stopPersisting()
		ts.save(t)
		ts.notify()
		ts.remove(linesFile(ts.file(t.UPID())))
		ts.retire(t.UPID())
		close(t.done)
	}()
	return t.UPID(), nil
}

// Changes receives a value when tasks have started or finished since the last receive. It supports one reader.
func (ts *List) Changes() <-chan struct{} { return ts.changes }

func (ts *List) notify() {
	select {
	case ts.changes <- struct{}{}:
	default:
	}
}

// register creates a task that Stop waits for.
func (ts *List) register(user, typ, id string) (context.Context, *Task, error) {
	now, node := time.Now(), ts.node()
	stamp := ts.upidTime(user, now)
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.stopped {
		return nil, nil, model.Errorf(model.ErrUnavailable, "the agent on node %s is stopping; retry later", node)
	}
	ctx, cancel := context.WithCancel(api.WithUser(ts.ctx, user))
	ts.next++
	t := &Task{
		rec: model.Task{
			UPID: model.UPID(node, os.Getpid(), ts.next, stamp, typ, id, user), Node: node,
			Type: typ, ID: id, User: user, Start: now.Unix(),
		},
		cancel: cancel, stopCtx: ts.ctx, log: ts.log.With("task", typ, "id", id), done: make(chan struct{}),
		unsavedLines: make(chan struct{}, 1),
	}
	ts.all[t.rec.UPID] = t
	ts.wg.Add(1)
	return ctx, t, nil
}

// warning is the prefix of log lines that need attention even though the task succeeded.
const warning = "WARN: "

// Logf adds a line to the log. If lines begin with "WARN: ", the task's exit status is their number instead of OK, as
// in Proxmox VE. Some clients treat that as a failure, so use "NOTE: " for what merely has no effect or is retried
// automatically. Users see both.
func (t *Task) Logf(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	t.mu.Lock()
	defer t.mu.Unlock()
	if strings.HasPrefix(line, warning) {
		t.warnings++
	}
	t.log.Info(line)
	t.addLocked(time.Now().UTC().Format("2006-01-02 15:04:05.000 ") + line)
}

// LogVerbatim adds a line without the time, for programs that match it from its start.
func (t *Task) LogVerbatim(line string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.addLocked(line)
}

func (t *Task) addLocked(line string) {
	t.lines = append(t.lines, line)
	select {
	case t.unsavedLines <- struct{}{}:
	default:
	}
}

// Stopping returns a context that only List.Stop cancels, so it outlives the cancellation of the task.
func (t *Task) Stopping() context.Context { return t.stopCtx }

// UPID returns the task's ID.
func (t *Task) UPID() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rec.UPID
}

// explain returns the text of a task's error, with the reason in place of Go's "context canceled".
func (t *Task) explain(ctx context.Context, err error) string {
	if ctx.Err() == nil {
		return err.Error()
	}
	reason := "cancelled by the user"
	if stopped := context.Cause(t.stopCtx); stopped != nil {
		reason = stopped.Error()
	}
	return strings.ReplaceAll(err.Error(), context.Canceled.Error(), reason)
}

func (t *Task) finish(ctx context.Context, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.err, t.rec.Progress = err, t.meter.final()
	t.rec.End, t.rec.ExitStatus = time.Now().Unix(), "OK"
	if t.warnings > 0 {
		t.rec.ExitStatus = fmt.Sprintf("WARNINGS: %d", t.warnings)
	}
	last := "TASK " + t.rec.ExitStatus
	if err != nil {
		t.rec.ExitStatus = limits.Shorten(t.explain(ctx, err))
		last = "TASK ERROR: " + t.rec.ExitStatus
		t.log.Warn("task failed", "err", t.rec.ExitStatus)
	}
	t.lines = append(t.lines, last)
}

func (ts *List) save(t *Task) {
	t.mu.Lock()
	s := storedTask{Task: t.rec, Lines: append([]string(nil), t.lines...), BootID: ts.bootID, Guest: t.guest}
	t.mu.Unlock()
	data, err := json.MarshalIndent(s, "", "  ")
	if err == nil {
		err = sys.WriteFile(ts.file(s.UPID), append(data, '\n'))
	}
	if err != nil {
		ts.log.Warn("cannot write task record", "upid", s.UPID, "err", err)
	}
}

// retire records that a task has finished, and drops old ones. It orders them by their end, because a client that waits
// for a long task requests it once more after it has finished.
func (ts *List) retire(upid string) {
	ts.mu.Lock()
	var staying, oldest []string
	counts := map[string]int{}
	for _, id := range slices.Backward(append(ts.finished, upid)) {
		user, _, _ := strings.Cut(ts.all[id].record().User, "!") // a token counts as its user
		if counts[user]++; len(staying) < keptTasks || counts[user] <= keptPerUser && len(staying) < maxKept {
			staying = append(staying, id)
		} else {
			oldest = append(oldest, id)
			delete(ts.all, id)
		}
	}
	slices.Reverse(staying)
	ts.finished = staying
	ts.mu.Unlock()
	for _, id := range oldest {
		ts.remove(ts.file(id))
		ts.remove(linesFile(ts.file(id))) // exists if the task was interrupted
	}
}

func (ts *List) remove(file string) {
	if err := os.Remove(file); err != nil && !errors.Is(err, os.ErrNotExist) {
		ts.log.Warn("cannot remove old task record", "err", err)
	}
}

func (ts *List) sortedLocked() []model.Task {
	out := make([]model.Task, 0, len(ts.all))
	for _, t := range ts.all {
		out = append(out, ts.view(t))
	}
	sort.Slice(out, func(i, j int) bool {
		if out[i].Start != out[j].Start {
			return out[i].Start > out[j].Start
		}
		return out[i].UPID > out[j].UPID
	})
	return out
}

// Wait blocks until the task has finished, and returns its function's error.
func (ts *List) Wait(ctx context.Context, upid string) error {
	t, err := ts.find(upid)
	if err != nil {
		return err
	}
	select {
	case <-t.done:
	case <-ctx.Done():
		return ctx.Err()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.err
}

func (ts *List) find(upid string) (*Task, error) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t := ts.all[upid]
	if t == nil {
		return nil, model.Errorf(model.ErrNotFound, "no such task: %s", upid)
	}
	return t, nil
}

// ListTasks implements api.Tasks, newest first.
func (ts *List) ListTasks(context.Context) ([]model.Task, error) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.sortedLocked(), nil
}

// Task implements api.Tasks.
func (ts *List) Task(_ context.Context, upid string) (model.Task, error) {
	t, err := ts.find(upid)
	if err != nil {
		return model.Task{}, err
	}
	return ts.view(t), nil
}

// TaskLog implements api.Tasks; limit 0 means all.
func (ts *List) TaskLog(_ context.Context, upid string, start, limit int) ([]api.LogLine, int, error) {
	t, err := ts.find(upid)
	if err != nil {
		return nil, 0, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	var out []api.LogLine
	for i := max(start, 0); i < len(t.lines) && (limit <= 0 || len(out) < limit); i++ {
		out = append(out, api.LogLine{N: i + 1, T: strings.TrimRight(t.lines[i], "\n")})
	}
	return out, len(t.lines), nil
}

// CancelTask implements api.Tasks. It cancels the task's context, and does nothing for a finished task.
func (ts *List) CancelTask(_ context.Context, upid string) error {
	t, err := ts.find(upid)
	if err != nil {
		return err
	}
	select {
	case <-t.done:
		return nil
	default:
	}
	t.Logf("stop requested")
	t.cancel()
	return nil
}
