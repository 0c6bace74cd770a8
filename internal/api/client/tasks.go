package client

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// AllTasks lists the tasks of all responsive nodes, newest first.
func (c *Client) AllTasks(ctx context.Context) (list api.TaskList, err error) {
	return list, c.get(ctx, "/sauh/tasks", nil, &list)
}

// Tasks lists a node's tasks.
func (c *Client) Tasks(ctx context.Context, node string) (list []model.Task, err error) {
	return list, c.get(ctx, "/sauh/nodes/"+esc(node)+"/tasks", nil, &list)
}

// TaskNode returns the node in a task ID, or model.ErrInvalid if upid is malformed.
func TaskNode(upid string) (string, error) {
	parts := strings.Split(upid, ":")
	if len(parts) != 9 || parts[0] != "UPID" || parts[1] == "" {
		return "", model.Errorf(model.ErrInvalid, "%q is not a valid task ID; run 'sauh task list' to list tasks", upid)
	}
	return parts[1], nil
}

// Task returns a task with its progress.
func (c *Client) Task(ctx context.Context, upid string) (t model.Task, err error) {
	node, err := TaskNode(upid)
	if err != nil {
		return t, err
	}
	return t, c.get(ctx, "/sauh/nodes/"+esc(node)+"/tasks/"+esc(upid), nil, &t)
}

// TaskLog returns at most limit lines of a task's log, from the zero-based line start. A limit of 0 returns all.
func (c *Client) TaskLog(ctx context.Context, upid string, start, limit int) (lines []api.LogLine, err error) {
	node, err := TaskNode(upid)
	if err != nil {
		return nil, err
	}
	v := url.Values{"start": {strconv.Itoa(start)}, "limit": {strconv.Itoa(limit)}}
	return lines, c.get(ctx, "/nodes/"+esc(node)+"/tasks/"+esc(upid)+"/log", v, &lines)
}

// CancelTask asks a running task to stop. The task undoes what it can before it exits.
func (c *Client) CancelTask(ctx context.Context, upid string) error {
	node, err := TaskNode(upid)
	if err != nil {
		return err
	}
	return c.del(ctx, "/nodes/"+esc(node)+"/tasks/"+esc(upid), nil, nil)
}

// TaskError reports a failed task.
type TaskError struct {
	Task model.Task
}

func (e *TaskError) Error() string { return e.Task.ExitStatus }

// pollInterval grows with the task's age. A stop or a snapshot takes milliseconds, and the wait adds about a tenth to
// it. The cap keeps a migration's progress current.
func pollInterval(running time.Duration) time.Duration {
	return min(2*time.Millisecond+running/10, 200*time.Millisecond)
}

// unreachableTimeout is how long WaitTask tolerates an unreachable node: the time of two etcd leader elections.
const unreachableTimeout = 5 * time.Second

// WaitTask waits until a task has finished. It calls onLog for each log line and onProgress for each change of
// progress; both may be nil. It returns a *TaskError if the task failed. If ctx is done first, it returns the context's
// error and the task continues.
func (c *Client) WaitTask(
	ctx context.Context, upid string, onLog func(line string), onProgress func(model.Progress),
) error {
	w := waiter{c: c, upid: upid, onLog: onLog, onProgress: onProgress}
	return w.wait(ctx, unreachableTimeout)
}

// wait gives up when the task's node has been unreachable for the timeout.
func (w *waiter) wait(ctx context.Context, timeout time.Duration) error {
	start := time.Now()
	lastResponse := start
	for {
		ended, err := w.poll(ctx)
		switch {
		case err == nil && ended:
			return TaskResult(w.task)
		case err == nil:
			lastResponse = time.Now()
		case !IsUnreachable(err) || time.Since(lastResponse) > timeout:
			return err
		}
		if !wait.Sleep(ctx, pollInterval(time.Since(start))) {
			return ctx.Err()
		}
	}
}

// IsUnreachable reports whether err means that a node did not respond.
func IsUnreachable(err error) bool {
	var lost *UnreachableError
	var refused *Error
	return errors.As(err, &lost) || errors.As(err, &refused) && refused.Status == api.StatusUnreachable
}

// waiter tracks what has already been reported.
type waiter struct {
	c          *Client
	upid       string
	onLog      func(string)
	onProgress func(model.Progress)
	lines      int
	task       model.Task
	last       model.Progress
}

// poll reads the state before the log, so that the log of a finished task is complete.
func (w *waiter) poll(ctx context.Context) (bool, error) {
	t, err := w.c.Task(ctx, w.upid)
	if err != nil {
		return false, err
	}
	w.task = t
	if w.onLog != nil {
		if err := w.log(ctx); err != nil {
			return false, err
		}
	}
	if p := t.Progress; w.onProgress != nil && p != nil && *p != w.last {
		w.last = *p
		w.onProgress(*p)
	}
	return t.End != 0, nil
}

func (w *waiter) log(ctx context.Context) error {
	lines, err := w.c.TaskLog(ctx, w.upid, w.lines, 0)
	if err != nil {
		return err
	}
	for _, l := range lines {
		if l.N <= w.lines { // the placeholder line of an empty log is returned every time
			continue
		}
		w.lines = l.N
		w.onLog(l.T)
	}
	return nil
}

// TaskResult returns the error of a finished task, or nil if it succeeded.
func TaskResult(t model.Task) error {
	if s := t.ExitStatus; !model.TaskFailed(s) {
		return nil
	} else if s == "" {
		return fmt.Errorf("task %s finished without a result", t.UPID)
	}
	return &TaskError{Task: t}
}
