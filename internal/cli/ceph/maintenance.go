package ceph

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func cephFlags(env *command.Env) *cobra.Command {
	list := &cobra.Command{
		Use: "list", Short: "List the OSD flags and their state", Example: "  sauh ceph flag list",
		Args: command.Args(),
	}
	out := env.OutputFlag(list)
	list.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		flags, err := c.CephFlags(ctx)
		if err != nil {
			return err
		}
		return out.Print(flags, func(w io.Writer) {
			rows := [][]string{{"FLAG", "SET", "EFFECT"}}
			for _, f := range flags {
				rows = append(rows, []string{f.Name, output.YesNo(f.Value != 0), f.Description})
			}
			output.Table(w, rows...)
		})
	})
	return command.Group("flag", "Manage the cluster-wide OSD flags", "  sauh ceph flag set noout", list,
		cephSetFlag(env, "set", "Set an OSD flag", true), cephSetFlag(env, "unset", "Clear an OSD flag", false))
}

func cephSetFlag(env *command.Env, verb, short string, set bool) *cobra.Command {
	cmd := &cobra.Command{
		Use: verb + " FLAG", Short: short, Example: "  sauh ceph flag " + verb + " noout", Args: command.Args("FLAG"),
		ValidArgsFunction: cobra.FixedCompletions(ceph.FlagNames(), cobra.ShellCompDirectiveNoFileComp),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if !slices.Contains(ceph.FlagNames(), args[0]) {
			return command.UsageError(cmd, "unknown flag %q: use one of %s",
				args[0], strings.Join(ceph.FlagNames(), ", "))
		}
		if err := c.SetCephFlag(ctx, args[0], set); err != nil {
			return err
		}
		env.Say("flag %s is %s", args[0], verb)
		return nil
	})
	return cmd
}

func cephScrub(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "scrub ID", Short: "Compare the replicas of the data whose primary is an OSD", Args: command.Args("ID"),
		Example: "  sauh ceph osd scrub 2 --deep",
	}
	deep := cmd.Flags().Bool("deep", false, "read all data and verify its checksums, not only the metadata")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		id, err := osdID(cmd, args[0])
		if err != nil {
			return err
		}
		if err := c.ScrubCephOSD(ctx, id, *deep); err != nil {
			return err
		}
		env.Say("scrub of osd.%d requested; 'sauh ceph health' reports any inconsistency", id)
		return nil
	})
	return cmd
}

func cephLog(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "log", Short: "Show the end of the Ceph cluster log", Args: command.Args(),
		Long:    "A node with a monitor has the whole log. Other nodes show only the most recent entries.",
		Example: "  sauh ceph log --level warn --lines 20",
	}
	node := cmd.Flags().String("node", client.LocalNode, "node name")
	lines := cmd.Flags().Int("lines", 50, "number of lines, or 0 for all")
	level := cmd.Flags().String("level", "info", "lowest severity to show: debug, info, warn or error")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if *lines < 0 {
			return command.UsageError(cmd, "--lines must be 0 or more")
		}
		log, err := c.CephLog(ctx, *node, *level, *lines)
		if err != nil {
			return err
		}
		return out.Print(log, func(w io.Writer) {
			for _, line := range log {
				fmt.Fprintln(w, line.T)
			}
		})
	})
	return cmd
}

// serviceHelp explains the argument of start, stop and restart.
const serviceHelp = "SERVICE is one daemon (osd.2, mon.n1) or a kind (mon, mgr, osd). The default is all of the " +
	"node's.\n"

// serviceCommand completes a command that starts, stops or restarts the Ceph daemons of --node. done is the past tense
// of its verb, for the success message.
func serviceCommand(env *command.Env, cmd *cobra.Command, done string,
	start func(ctx context.Context, c *client.Client, node, service string) (string, error),
) *cobra.Command {
	cmd.Args, cmd.Long = command.OptionalArgs(0, "SERVICE"), serviceHelp+cmd.Long
	cmd.ValidArgsFunction = cobra.FixedCompletions([]string{"mon", "mgr", "osd"}, cobra.ShellCompDirectiveNoFileComp)
	return cephTask(env, cmd, "Ceph "+cmd.Name(), func(node string, args []string) string {
		if len(args) == 0 {
			return "Ceph " + done + " on node " + node
		}
		return args[0] + " " + done + " on node " + node
	}, func(ctx context.Context, c *client.Client, node string, args []string) (string, error) {
		return start(ctx, c, node, strings.Join(args, ""))
	})
}

func cephStart(env *command.Env) *cobra.Command {
	return serviceCommand(env, &cobra.Command{
		Use: "start [SERVICE]", Short: "Start stopped Ceph daemons of a node",
		Example: "  sauh ceph start osd.2 --node n3",
		Long:    "The command waits until a monitor has joined the quorum and an OSD is up.",
	}, "started", func(ctx context.Context, c *client.Client, node, service string) (string, error) {
		return c.StartCeph(ctx, node, service)
	})
}

func cephStop(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "stop [SERVICE]", Short: "Stop Ceph daemons of a node", Example: "  sauh ceph stop osd.2 --node n3",
		Long: "They stay stopped, even after a reboot, until you run 'sauh ceph start'.",
	}
	force := cmd.Flags().Bool("force", false, "stop them even if that blocks guest I/O")
	return serviceCommand(env, cmd, "stopped",
		func(ctx context.Context, c *client.Client, node, service string) (string, error) {
			return c.StopCeph(ctx, node, service, *force)
		})
}

func cephRestart(env *command.Env) *cobra.Command {
	return serviceCommand(env, &cobra.Command{
		Use: "restart [SERVICE]", Short: "Restart the Ceph daemons of a node one at a time",
		Example: "  sauh ceph restart --node n2",
		Long:    "Wait until 'sauh ceph status' reports a healthy cluster before you restart the next node.",
	}, "restarted", func(ctx context.Context, c *client.Client, node, service string) (string, error) {
		return c.RestartCeph(ctx, node, service)
	})
}
