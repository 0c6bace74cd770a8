package cluster

import (
	"context"
	"fmt"
	"io"
	"sort"
	"strconv"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

func taskCommand(env *command.Env) *cobra.Command {
	return command.Group("task", "Manage tasks", "  sauh task list\n  sauh task log UPID:n1:…", taskList(env),
		taskLog(env), taskStatus(env), taskCancel(env))
}

func taskList(env *command.Env) *cobra.Command {
	var node string
	var limit int
	cmd := &cobra.Command{
		Use: "list", Short: "List recent tasks on all nodes", Example: "  sauh task list --node n1",
		Args: command.Args(),
	}
	cmd.Flags().StringVar(&node, "node", "", "list only tasks on this node")
	cmd.Flags().IntVar(&limit, "limit", 50, "maximum number of tasks; 0 lists all")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if limit < 0 {
			return command.UsageError(cmd, "--limit must be 0 (all) or more, not %d", limit)
		}
		tasks, err := env.ListTasks(ctx, c, node)
		if err != nil {
			return err
		}
		sort.SliceStable(tasks, func(i, j int) bool { return tasks[i].Start > tasks[j].Start })
		if limit > 0 && len(tasks) > limit {
			tasks = tasks[:limit]
		}
		return out.Print(tasks, func(w io.Writer) {
			rows := [][]string{{"START", "END", "TYPE", "ID", "TASK", "STATUS"}}
			for _, t := range tasks {
				rows = append(rows, []string{
					env.FormatTime(t.Start), env.FormatTime(t.End), t.Type, t.ID, t.UPID, output.TaskState(t),
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func taskLog(env *command.Env) *cobra.Command {
	var follow bool
	cmd := &cobra.Command{
		Use: "log TASK", Short: "Show a task's log", Example: "  sauh task log UPID:n1:… --follow",
		Args: command.Args("TASK"),
	}
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "follow the log until the task finishes")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if follow && out.Structured() {
			return command.UsageError(cmd, "--follow cannot be combined with --output: omit --output, "+
				"or poll 'sauh task status' until the task finishes")
		}
		if follow {
			return c.WaitTask(ctx, args[0], func(line string) { env.Say("%s", line) }, nil)
		}
		lines, err := c.TaskLog(ctx, args[0], 0, 0)
		if err != nil {
			return err
		}
		return out.Print(lines, func(io.Writer) {
			for _, l := range lines {
				env.Say("%s", l.T)
			}
		})
	})
	return cmd
}

func taskStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status TASK", Short: "Show a task's status", Example: "  sauh task status UPID:n1:…",
		Args: command.Args("TASK"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		t, err := c.Task(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(t, func(w io.Writer) {
			output.Fields(w, "Task", t.UPID, "Node", t.Node, "Type", t.Type, "Id", t.ID, "User", t.User,
				"Start", env.FormatTime(t.Start), "End", env.FormatTime(t.End), "Status", output.TaskState(t))
			if t.Progress != nil {
				output.Fields(w, "Progress", output.ProgressLine(*t.Progress))
			}
			if len(t.Rounds) > 0 {
				fmt.Fprintln(w)
				output.Table(w, roundRows(t.Rounds)...)
			}
		})
	})
	return cmd
}

// roundRows returns a migration's rounds as table rows.
func roundRows(rounds []model.MigrationRound) [][]string {
	rows := [][]string{{"ROUND", "PHASE", "PAGES", "SENT", "TIME", "DIRTY RATE"}}
	for _, r := range rounds {
		rows = append(rows, []string{
			r.Number(), r.Phase, strconv.FormatInt(r.Pages, 10), units.FormatBytes(r.Bytes), output.Milliseconds(r.MS),
			units.FormatBytes(r.DirtyBytesPerSec) + "/s",
		})
	}
	return rows
}

func taskCancel(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "cancel TASK", Short: "Cancel a running task and roll back where possible",
		Example: "  sauh task cancel UPID:n1:…", Args: command.Args("TASK"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			t, err := c.Task(ctx, args[0])
			if err != nil {
				return err
			}
			if t.End != 0 {
				return fmt.Errorf("task %s has already finished: %s", args[0], t.ExitStatus)
			}
			if err := c.CancelTask(ctx, args[0]); err != nil {
				return err
			}
			env.Say("cancellation of task %s requested", args[0])
			return nil
		}),
	}
}
