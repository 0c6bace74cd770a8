package cluster

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/host/wait"
)

// nodeOrLocal returns the optional argument NODE.
func nodeOrLocal(args []string) string {
	if len(args) > 0 {
		return args[0]
	}
	return client.LocalNode
}

func nodeServices(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "services [NODE]", Short: "List a node's services", Example: "  sauh node services n2",
		Args: command.OptionalArgs(0, "NODE"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		list, err := c.NodeServices(ctx, nodeOrLocal(args))
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"SERVICE", "STATE", "UNIT", "DESCRIPTION"}}
			for _, s := range list {
				rows = append(rows, []string{s.Name, s.State, s.UnitState, s.Description})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func nodeService(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "service NODE SERVICE start|stop|restart|reload", Short: "Start, stop, restart or reload a service",
		Long:    "Actions that could fence the node or make it unreachable, such as stopping the agent, are refused.",
		Example: "  sauh node service n2 chrony restart", Args: command.Args("NODE", "SERVICE", "ACTION"),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		node, service, action := args[0], args[1], args[2]
		if !slices.Contains([]string{"start", "stop", "restart", "reload"}, action) {
			return command.UsageError(cmd, "unknown action %q: use start, stop, restart or reload", action)
		}
		upid, err := c.ControlService(ctx, node, service, action)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, action+" "+service, nil); err != nil {
			return err
		}
		env.Say("%s of %s on node %s done", action, service, node)
		return nil
	})
	return cmd
}

func nodeTime(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "time [NODE]", Short: "Show a node's time, or set its time zone",
		Example: "  sauh node time n2\n  sauh node time n2 --timezone Asia/Jakarta",
		Args:    command.OptionalArgs(0, "NODE"),
	}
	zone := cmd.Flags().String("timezone", "", "set the time zone, such as Asia/Jakarta")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if cmd.Flags().Changed("timezone") {
			if err := c.SetTimeZone(ctx, nodeOrLocal(args), *zone); err != nil {
				return err
			}
		}
		t, err := c.NodeTime(ctx, nodeOrLocal(args))
		if err != nil {
			return err
		}
		return out.Print(t, func(w io.Writer) {
			output.Fields(w, "Local time", time.Unix(t.LocalTime, 0).UTC().Format(time.DateTime), "Time zone",
				t.TimeZone,
				"Synchronized", output.YesNo(t.Synchronized == 1))
		})
	})
	return cmd
}

func nodeJournal(env *command.Env) *cobra.Command {
	var q api.JournalQuery
	cmd := &cobra.Command{
		Use: "journal [NODE]", Short: "Show a node's system log", Args: command.OptionalArgs(0, "NODE"),
		Example: "  sauh node journal n2 --service sauh-agent --since 1h\n  sauh node journal n2 --follow",
	}
	cmd.Flags().StringVar(&q.Service, "service", "", "show only the messages of this service")
	cmd.Flags().IntVarP(&q.Limit, "lines", "n", 100, "number of recent messages to show")
	since := cmd.Flags().Duration("since", 0, "show only messages newer than this, such as 1h")
	follow := cmd.Flags().BoolP("follow", "f", false, "keep printing new messages")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if q.Limit < 1 || q.Limit > api.MaxJournalEntries || *since < 0 {
			return command.UsageError(cmd, "--lines must be 1 to %d, and --since must not be negative",
				api.MaxJournalEntries)
		}
		if *since > 0 {
			q.Since = env.Now().Add(-*since)
		}
		for {
			lines, next, err := c.Journal(ctx, nodeOrLocal(args), q)
			for _, line := range lines {
				env.Say("%s", line)
			}
			if err != nil || !*follow {
				return err
			}
			if next != "" {
				q.After, q.Since, q.Limit = next, time.Time{}, api.MaxJournalEntries
			}
			if !wait.Sleep(ctx, time.Second) {
				return nil
			}
		}
	})
	return cmd
}

func nodeReport(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "report [NODE]", Short: "Print a system report for troubleshooting",
		Example: "  sauh node report n2 > n2-report.txt", Args: command.OptionalArgs(0, "NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			text, err := c.NodeReport(ctx, nodeOrLocal(args))
			for line := range strings.Lines(text) {
				env.Say("%s", strings.TrimSuffix(line, "\n"))
			}
			return err
		}),
	}
}
