package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sort"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

func (m *Main) taskCommand() *cobra.Command {
	return group("task", "Show and cancel tasks", "  sauh task list\n  sauh task log UPID:n1:…", m.taskList(), m.taskLog(), m.taskStatus(), m.taskCancel())
}

// wait follows a task that what describes ("start of guest 100") and turns its end into an error or nil. A person at a terminal sees what it does,
// unless onProgress does that.
func (m *Main) wait(ctx context.Context, c *client.Client, upid, what string, onProgress func(model.MigrationProgress)) error {
	a, said := &activity{}, func(string) {}
	if onProgress == nil {
		a = m.newActivity(what)
		onProgress, said = a.copied, a.said
	}
	err := c.WaitTask(ctx, upid, func(line string) {
		if notable(line) {
			a.clear()
			m.warn(line)
			return
		}
		said(line)
	}, onProgress)
	a.clear()
	var failed *client.TaskError
	switch {
	case errors.As(err, &failed):
		return fmt.Errorf("%s: %w", what, err)
	case ctx.Err() != nil:
		return fmt.Errorf("interrupted: the %s goes on; see 'sauh task status %s'", what, upid)
	}
	return err
}

// notable tells whether a line of a task's log is one that a person should not miss.
func notable(line string) bool {
	return strings.Contains(line, "WARN: ") || strings.Contains(line, "NOTE: ")
}

// warn shows such lines.
func (m *Main) warn(line string) {
	if _, text, ok := strings.Cut(line, "WARN: "); ok {
		fmt.Fprintln(m.Stderr, "warning: "+oneLine(text))
	} else if _, text, ok := strings.Cut(line, "NOTE: "); ok {
		fmt.Fprintln(m.Stderr, "note: "+oneLine(text))
	}
}

func (m *Main) taskList() *cobra.Command {
	var node string
	var limit int
	cmd := &cobra.Command{Use: "list", Short: "List the newest tasks of all nodes, as far as you may see them", Example: "  sauh task list --node n1", Args: takes()}
	cmd.Flags().StringVar(&node, "node", "", "only this node's tasks")
	cmd.Flags().IntVar(&limit, "limit", 50, "how many; 0 is all")
	out := m.outputFlag(cmd)
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if limit < 0 {
			return usageError(cmd, "--limit is 0 (all) or more, not %d", limit)
		}
		tasks, err := m.tasks(ctx, c, node)
		if err != nil {
			return err
		}
		sort.SliceStable(tasks, func(i, j int) bool { return tasks[i].Start > tasks[j].Start })
		if limit > 0 && len(tasks) > limit {
			tasks = tasks[:limit]
		}
		return out.print(tasks, func(w io.Writer) {
			rows := [][]string{{"START", "END", "TYPE", "ID", "TASK", "STATUS"}}
			for _, t := range tasks {
				rows = append(rows, []string{m.clock(t.Start), m.clock(t.End), t.Type, t.ID, t.UPID, taskState(t)})
			}
			table(w, rows...)
		})
	})
	return cmd
}

// tasks asks one node, or all that are online; one that does not answer is named on standard error.
func (m *Main) tasks(ctx context.Context, c *client.Client, node string) ([]model.Task, error) {
	if node != "" {
		return c.Tasks(ctx, node)
	}
	all, err := c.AllTasks(ctx)
	if len(all.Silent) > 0 {
		fmt.Fprintf(m.Stderr, "without the tasks of nodes that do not answer: %s\n", enumerate(all.Silent))
	}
	return all.Tasks, err
}

func taskState(t model.Task) string {
	if t.End == 0 {
		return "running"
	}
	return t.ExitStatus
}

func (m *Main) taskLog() *cobra.Command {
	var follow bool
	cmd := &cobra.Command{Use: "log TASK", Short: "Print a task's log", Example: "  sauh task log UPID:n1:… --follow", Args: takes("TASK")}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "go on until the task ends")
	out := m.outputFlag(cmd)
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		if follow && out.data() {
			return usageError(cmd, "--follow prints lines as they come: leave out --output, or 'sauh task status' until the task has ended")
		}
		if follow {
			return c.WaitTask(ctx, args[0], func(line string) { m.say("%s", line) }, nil)
		}
		lines, err := c.TaskLog(ctx, args[0], 0, 0)
		if err != nil {
			return err
		}
		return out.print(lines, func(io.Writer) {
			for _, l := range lines {
				m.say("%s", l.T)
			}
		})
	})
	return cmd
}

func (m *Main) taskStatus() *cobra.Command {
	cmd := &cobra.Command{Use: "status TASK", Short: "Show a task", Example: "  sauh task status UPID:n1:…", Args: takes("TASK")}
	out := m.outputFlag(cmd)
	cmd.RunE = m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
		t, err := c.Task(ctx, args[0])
		if err != nil {
			return err
		}
		return out.print(t, func(w io.Writer) {
			facts(w, "Task", t.UPID, "Node", t.Node, "Type", t.Type, "Id", t.ID, "User", t.User,
				"Start", m.clock(t.Start), "End", m.clock(t.End), "Status", taskState(t))
			if t.Progress != nil {
				facts(w, "Progress", progressLine(*t.Progress))
			}
			if len(t.Rounds) > 0 {
				fmt.Fprintln(w)
				table(w, roundRows(t.Rounds)...)
			}
		})
	})
	return cmd
}

// roundRows are a migration's rounds as a table.
func roundRows(rounds []model.MigrationRound) [][]string {
	rows := [][]string{{"ROUND", "PHASE", "PAGES", "SENT", "TIME", "GUEST WRITES"}}
	for _, r := range rounds {
		rows = append(rows, []string{
			strconv.Itoa(r.Round), r.Phase, strconv.FormatInt(r.Pages, 10), units.FormatBytes(r.Bytes), ms(r.MS), units.FormatBytes(r.DirtyBytesPerSec) + "/s",
		})
	}
	return rows
}

func (m *Main) taskCancel() *cobra.Command {
	return &cobra.Command{
		Use: "cancel TASK", Short: "Ask a running task to stop and undo what it can", Example: "  sauh task cancel UPID:n1:…", Args: takes("TASK"),
		RunE: m.withClient(func(ctx context.Context, c *client.Client, args []string) error {
			t, err := c.Task(ctx, args[0])
			if err != nil {
				return err
			}
			if t.End != 0 {
				return fmt.Errorf("task %s has ended already: %s", args[0], t.ExitStatus)
			}
			if err := c.CancelTask(ctx, args[0]); err != nil {
				return err
			}
			m.say("task %s was asked to stop", args[0])
			return nil
		}),
	}
}
