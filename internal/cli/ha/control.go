package ha

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/cluster"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func haMove(env *command.Env, kind, short string) *cobra.Command {
	to := ""
	cmd := &cobra.Command{
		Use: kind + " SID --to NODE", Short: short, Example: "  sauh ha " + kind + " vm:100 --to n2",
		Args: command.ArgsWithTarget("SID"),
	}
	cmd.Flags().StringVar(&to, "to", "", "target node")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if to == "" {
			return command.UsageError(cmd, "%s needs --to NODE", cmd.CommandPath())
		}
		return MoveResource(ctx, c, out, args[0], kind, to)
	})
	return cmd
}

// MoveResource requests that an HA resource migrate or relocate (kind) to a node, and prints the result.
func MoveResource(ctx context.Context, c *client.Client, out *command.Printer, sid, kind, node string) error {
	mv, err := c.HAMove(ctx, sid, kind, node)
	if err != nil {
		return err
	}
	if len(mv.Blocking) > 0 {
		return fmt.Errorf("%s cannot %s to %s: %s; see 'sauh ha rules list'",
			mv.SID, kind, mv.Node, describeBlockers(mv))
	}
	return out.Print(mv, func(w io.Writer) {
		fmt.Fprintf(w, "%s: requested to %s to %s; run 'sauh ha status' to follow the progress\n",
			mv.SID, kind, mv.Node)
		if mv.WaitReason != "" {
			fmt.Fprintf(w, "the request is deferred: %s; if the guest is stopped by then, it starts on %s\n",
				mv.WaitReason, mv.Node)
		}
		if len(mv.With) > 0 {
			fmt.Fprintf(w, "also moving because of affinity rules: %s\n", strings.Join(mv.With, ", "))
		}
	})
}

// describeBlockers describes the rules that block a migration.
func describeBlockers(mv api.HAMove) string {
	var parts []string
	for _, b := range mv.Blocking {
		if b.Cause == "node-affinity" {
			parts = append(parts, "a node-affinity rule of "+b.SID+" excludes that node")
		} else {
			parts = append(parts, b.SID+" runs there, and a negative affinity rule separates the two")
		}
	}
	return strings.Join(parts, "; ")
}

func haStop(env *command.Env) *cobra.Command {
	timeout := time.Minute
	cmd := &cobra.Command{
		Use: "stop SID", Short: "Shut down an HA resource, forcing a stop after the timeout",
		Example: "  sauh ha stop vm:100 --timeout 30s",
		Args:    command.Args("SID"),
	}
	cmd.Flags().DurationVar(&timeout, "timeout", timeout, "shutdown timeout; 0 stops the guest immediately")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if timeout < 0 || timeout%time.Second != 0 {
			return command.UsageError(cmd, "--timeout must be a whole number of seconds, such as 30s, not %s", timeout)
		}
		if err := c.HAStop(ctx, args[0], timeout); err != nil {
			return err
		}
		env.Say("stop of %s requested; run 'sauh ha set %s --state started' to start it again", args[0], args[0])
		return nil
	})
	return cmd
}

func haMaintenance(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use:     "maintenance on|off NODE",
		Short:   "Turn maintenance mode on (HA resources migrate away) or off (they return)",
		Example: "  sauh ha maintenance on n2\n  sauh ha maintenance off n2", Args: command.Args("on|off", "NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if args[0] != "on" && args[0] != "off" {
				return fmt.Errorf("maintenance mode must be on or off, not %q; see 'sauh ha maintenance --help'",
					args[0])
			}
			return SetMaintenance(ctx, env, c, args[1], args[0] == "on")
		}),
	}
}

// SetMaintenance turns maintenance mode on or off for a node and prints the effect, which depends on the previous mode
// and on whether HA is armed.
func SetMaintenance(ctx context.Context, env *command.Env, c *client.Client, node string, on bool) error {
	st, err := c.HAStatus(ctx)
	if err != nil {
		return err
	}
	if err := c.HAMaintenance(ctx, node, on); err != nil {
		return err
	}
	wasInMaintenance := slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool {
		return n.Node == node && n.Mode == "maintenance"
	})
	arm := rearmCommands(st, node)
	switch {
	case !slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool { return n.Node == node }):
		env.Say("%s is a witness and has no guests, so maintenance mode has no effect on it", node)
	case !on && !wasInMaintenance:
		env.Say("%s was not in maintenance mode; nothing was changed", node)
	case on && arm != "":
		env.Say("maintenance mode enabled on %s, but HA is disarmed: guests are not migrated until you run %s",
			node, arm)
	case on:
		env.Say("maintenance mode enabled on %s: its HA-managed guests are being migrated; run 'sauh ha status' to "+
			"follow the progress", node)
	case arm != "":
		env.Say("maintenance mode disabled on %s, but HA is disarmed: its guests do not return until you run %s",
			node, arm)
	default:
		env.Say("maintenance mode disabled on %s: its guests are being migrated back", node)
	}
	return nil
}

// rearmCommands returns the commands that re-arm HA for a node, or "" if it is armed.
func rearmCommands(st api.HAStatus, node string) string {
	var out []string
	if st.Disarm != "" {
		out = append(out, "'sauh ha arm'")
	}
	for _, n := range st.Nodes {
		if n.Node == node && n.Disarm != "" {
			out = append(out, "'sauh ha arm --node "+node+"'")
		}
	}
	return strings.Join(out, " and ")
}

func haDisarm(env *command.Env) *cobra.Command {
	d := api.HADisarm{Mode: "freeze"}
	cmd := &cobra.Command{
		Use: "disarm", Short: "Disarm HA for the cluster or a node",
		Long: "While HA is disarmed, nodes are not fenced, guests are not recovered, and an expired lease does not\n" +
			"stop guests. In freeze mode, guests keep their current state. In ignore mode, you can start, stop\n" +
			"and migrate them as if they were not HA resources.",
		Example: "  sauh ha disarm --for 10m\n  sauh ha disarm --mode ignore --node n2", Args: command.Args(),
	}
	cmd.Flags().StringVar(&d.Mode, "mode", d.Mode, "freeze or ignore")
	cmd.Flags().StringVar(&d.Node, "node", "", "apply to this node only")
	cmd.Flags().DurationVar(&d.For, "for", 0, "duration, such as 10m (default: until 'sauh ha arm')")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		switch {
		case !slices.Contains([]string{"freeze", "ignore"}, d.Mode):
			return command.UsageError(cmd, "--mode must be freeze or ignore, not %q", d.Mode)
		case d.For < 0 || d.For%time.Second != 0 || cmd.Flags().Changed("for") && d.For == 0:
			return command.UsageError(cmd, "--for must be a whole number of seconds, such as 10m, not %s", d.For)
		}
		if err := c.HADisarm(ctx, d); err != nil {
			return err
		}
		until := "until 'sauh ha arm'"
		if d.Node != "" {
			until = "until 'sauh ha arm --node " + d.Node + "'"
		}
		if d.For > 0 {
			until = "for " + d.For.String()
		}
		env.Say("%s is disarmed (%s) %s; guests are not recovered during this time",
			cmp.Or(d.Node, "the cluster"), d.Mode, until)
		return nil
	})
	return cmd
}

func haArm(env *command.Env) *cobra.Command {
	node := ""
	cmd := &cobra.Command{
		Use: "arm", Short: "Re-arm HA for the cluster or a node", Example: "  sauh ha arm\n  sauh ha arm --node n2",
		Args: command.Args(),
	}
	cmd.Flags().StringVar(&node, "node", "", "apply to this node only")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.HAArm(ctx, node); err != nil {
			return err
		}
		env.Say("%s is armed", cmp.Or(node, "the cluster"))
		st, err := c.HAStatus(ctx)
		if err != nil {
			return err
		}
		if node != "" && st.Disarm != "" {
			env.Say("the cluster is still disarmed, including %s; run 'sauh ha arm' to arm it", node)
		}
		for _, n := range st.Nodes {
			if node == "" && n.Disarm != "" {
				env.Say("%s is still disarmed individually; run 'sauh ha arm --node %s' to arm it", n.Node, n.Node)
			}
		}
		return nil
	})
	return cmd
}

func haOptions(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "options", Short: "Show or set the HA options in datacenter.cfg",
		Long: `Show or set the HA options in datacenter.cfg:

  ha                    What happens to guests when their node shuts down.
  crs                   How the scheduler compares nodes, and whether it rebalances guests.
  failures-to-tolerate  Number of node failures for which capacity is reserved.
  memory-overcommit     Memory limit for a node's running guests, as a percentage.

memory-overcommit applies to all guests and is relative to the node's memory minus a reserve of
1024 MiB. Values above 100 assume that guests do not use all their memory.`,
		Example: "  sauh ha options\n  sauh ha options --shutdown-policy migrate --failures-to-tolerate 1\n" +
			"  sauh ha options --crs ha=static,ha-rebalance-on-start=1\n  sauh ha options --delete crs",
		Args: command.Args(),
	}
	set := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "shutdown-policy", Key: "ha", Help: "conditional, freeze, failover or migrate"},
		command.Setting{
			Flag: "crs", Key: "crs",
			Help: "scheduler: ha=basic|static|dynamic,ha-rebalance-on-start=1,ha-auto-rebalance=1,…",
		},
		command.Setting{
			Flag: "failures-to-tolerate", Key: "failures-to-tolerate",
			Help: "number of node failures to tolerate: N, or N,policy=warn to warn only",
		},
		command.Setting{
			Flag: "memory-overcommit", Key: "memory-overcommit",
			Help: "percentage of a node's memory available to guests: N, or N,reserve=MIB",
		},
	).WithEditFlags(cmd.Flags())
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		e := api.Edit{Set: set.Values(cmd.Flags()), Delete: set.Delete, Digest: set.Digest}
		if v, ok := e.Set["ha"]; ok {
			e.Set["ha"] = "shutdown_policy=" + v
		}
		for i, k := range e.Delete {
			if k == "shutdown-policy" {
				e.Delete[i] = "ha"
			}
		}
		switch {
		case len(e.Set)+len(e.Delete) == 0 && cmd.Flags().Changed("digest"):
			return command.UsageError(cmd, "nothing to change: --digest requires an option to set or delete")
		case len(e.Set)+len(e.Delete) > 0:
			if err := c.SetOptions(ctx, e); err != nil {
				return err
			}
		}
		values, err := c.Options(ctx)
		if err != nil {
			return err
		}
		return out.Print(values, func(w io.Writer) {
			var pairs []string
			for _, key := range []string{"ha", "crs", "failures-to-tolerate", "memory-overcommit"} {
				pairs = append(pairs, key, output.OrDefault(values[key], cluster.OptionDefaults()[key]))
			}
			output.Fields(w, pairs...)
		})
	})
	return cmd
}
