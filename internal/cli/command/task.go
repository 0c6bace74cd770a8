package command

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// PollMin and PollMax bound the interval at which a command polls for the end of a program in a guest.
const PollMin, PollMax = 50 * time.Millisecond, time.Second

// WaitTask follows a task until it ends and returns its error. what describes the task ("start of guest 100"). If
// onProgress is nil, a terminal shows the task's activity.
func (env *Env) WaitTask(
	ctx context.Context, c *client.Client, upid, what string, onProgress func(model.Progress),
) error {
	a, onLine := &output.Activity{}, func(string) {}
	if onProgress == nil {
		a = output.NewActivity(env.Stderr, what)
		onProgress, onLine = a.Progress, a.Log
	}
	err := c.WaitTask(ctx, upid, func(line string) {
		if IsNotable(line) {
			a.Clear()
			env.Warn(line)
			return
		}
		onLine(line)
	}, onProgress)
	a.Clear()
	return explainTask(ctx, err, upid, what)
}

// PrintTask is WaitTask for a task whose log is the command's output. It prints the text that pick returns for a line.
func (env *Env) PrintTask(
	ctx context.Context, c *client.Client, upid, what string, pick func(line string) (text string, ok bool),
) error {
	err := c.WaitTask(ctx, upid, func(line string) {
		if IsNotable(line) {
			env.Warn(line)
		} else if text, ok := pick(line); ok {
			env.Say("%s", output.OneLine(text))
		}
	}, nil)
	return explainTask(ctx, err, upid, what)
}

// Messages returns a filter for [Env.PrintTask] that passes all lines except the heading and the result, without their
// times.
func Messages() func(line string) (string, bool) {
	lines := 0
	return func(line string) (string, bool) {
		lines++
		fields := strings.SplitN(line, " ", 3)
		return fields[len(fields)-1], lines > 1 && !strings.HasPrefix(line, "TASK ")
	}
}

func explainTask(ctx context.Context, err error, upid, what string) error {
	var failed *client.TaskError
	switch {
	case errors.As(err, &failed):
		return fmt.Errorf("%s: %w", what, err)
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted: the %s is still running; see 'sauh task status %s'", what, upid)
	case client.IsUnreachable(err):
		return fmt.Errorf("%w; the %s may still be running: see 'sauh task status %s'", err, what, upid)
	}
	return err
}

// IsNotable reports whether a line of a task log is a warning or a note.
func IsNotable(line string) bool {
	return strings.Contains(line, "WARN: ") || strings.Contains(line, "NOTE: ")
}

// Warn prints a line of a task log to standard error if it is a warning or a note.
func (env *Env) Warn(line string) {
	if _, text, ok := strings.Cut(line, "WARN: "); ok {
		fmt.Fprintln(env.Stderr, "warning: "+output.OneLine(text))
	} else if _, text, ok := strings.Cut(line, "NOTE: "); ok {
		fmt.Fprintln(env.Stderr, "note: "+output.OneLine(text))
	}
}

// ListTasks returns the tasks of one node, or of all online nodes if node is empty. It names unresponsive nodes on
// standard error.
func (env *Env) ListTasks(ctx context.Context, c *client.Client, node string) ([]model.Task, error) {
	if node != "" {
		return c.Tasks(ctx, node)
	}
	all, err := c.AllTasks(ctx)
	if len(all.Unresponsive) > 0 {
		fmt.Fprintf(env.Stderr, "tasks of unreachable nodes are not listed: %s\n", output.Enumerate(all.Unresponsive))
	}
	return all.Tasks, err
}
