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
		Use: kind + " vm:VMID --to NODE", Short: short, Example: "  sauh ha " + kind + " vm:100 --to n2", Args: command.ArgsWithTarget("vm:VMID"),
	}
	cmd.Flags().StringVar(&to, "to", "", "the node to go to")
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
		return fmt.Errorf("%s cannot %s to %s: %s; see 'sauh ha rules list'", mv.SID, kind, mv.Node, blocking(mv))
	}
	return out.Print(mv, func(w io.Writer) {
		fmt.Fprintf(w, "%s is asked to %s to %s; 'sauh ha status' shows how it goes\n", mv.SID, kind, mv.Node)
		if mv.Waits != "" {
			fmt.Fprintf(w, "it does so later: %s; if it is off by then, it starts on %s\n", mv.Waits, mv.Node)
		}
		if len(mv.With) > 0 {
			fmt.Fprintf(w, "with it, by rule, goes %s\n", strings.Join(mv.With, ", "))
		}
	})
}

// blocking says what is in the way.
func blocking(mv api.HAMove) string {
	var parts []string
	for _, b := range mv.Blocking {
		if b.Cause == "node-affinity" {
			parts = append(parts, "a node-affinity rule of "+b.SID+" forbids it")
		} else {
			parts = append(parts, b.SID+" is there, and a rule keeps the two apart")
		}
	}
	return strings.Join(parts, ", ")
}

func haStop(env *command.Env) *cobra.Command {
	timeout := time.Minute
	cmd := &cobra.Command{
		Use: "stop vm:VMID", Short: "Have a protected guest shut down and stay so, hard after the timeout", Example: "  sauh ha stop vm:100 --timeout 30s",
		Args: command.Args("vm:VMID"),
	}
	cmd.Flags().DurationVar(&timeout, "timeout", timeout, "how long it may take; 0 stops it hard at once")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if timeout < 0 || timeout%time.Second != 0 {
			return command.UsageError(cmd, "--timeout is a whole number of seconds, such as 30s, not %s", timeout)
		}
		if err := c.HAStop(ctx, args[0], timeout); err != nil {
			return err
		}
		env.Say("%s is asked to stop; 'sauh ha set %s --state started' starts it again", args[0], args[0])
		return nil
	})
	return cmd
}

func haMaintenance(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "maintenance on|off NODE", Short: "Have a node's guests leave, live where they can, and come back when it ends",
		Example: "  sauh ha maintenance on n2\n  sauh ha maintenance off n2", Args: command.Args("on|off", "NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if args[0] != "on" && args[0] != "off" {
				return fmt.Errorf("maintenance is on or off, not %q; see 'sauh ha maintenance --help'", args[0])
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
	was := slices.ContainsFunc(st.Nodes, func(n api.HANodeStatus) bool { return n.Node == node && n.Mode == "maintenance" })
	arm := armsAgain(st, node)
	switch {
	case !on && !was:
		env.Say("%s was not in maintenance: nothing is changed", node)
	case on && arm != "":
		env.Say("the maintenance of %s is noted: while HA is disarmed no guest leaves; they do once it is armed again, by %s", node, arm)
	case on:
		env.Say("%s is in maintenance: its protected guests leave; 'sauh ha status' shows when it is empty of them", node)
	case arm != "":
		env.Say("the maintenance of %s is over: while HA is disarmed no guest returns; those that left it do once it is armed again, by %s", node, arm)
	default:
		env.Say("the maintenance of %s is over: the guests that left it return", node)
	}
	return nil
}

// armsAgain are the commands that end what keeps HA from acting for a node, "" if nothing does.
func armsAgain(st api.HAStatus, node string) string {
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
		Use: "disarm", Short: "Have HA do nothing for the cluster or one node, for good or for a time",
		Long: "While disarmed no node is fenced, no guest is brought back, and no lease stops a guest. With freeze the guests stay as they are;\n" +
			"with ignore they can be started, stopped and moved as if they were no HA resources.",
		Example: "  sauh ha disarm --for 10m\n  sauh ha disarm --mode ignore --node n2", Args: command.Args(),
	}
	cmd.Flags().StringVar(&d.Mode, "mode", d.Mode, "freeze or ignore")
	cmd.Flags().StringVar(&d.Node, "node", "", "this node alone")
	cmd.Flags().DurationVar(&d.For, "for", 0, "how long, such as 10m; without it until 'sauh ha arm'")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		switch {
		case !slices.Contains([]string{"freeze", "ignore"}, d.Mode):
			return command.UsageError(cmd, "--mode is freeze or ignore, not %q", d.Mode)
		case d.For < 0 || d.For%time.Second != 0 || cmd.Flags().Changed("for") && d.For == 0:
			return command.UsageError(cmd, "--for is a whole number of seconds, such as 10m, not %s", d.For)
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
		env.Say("%s is disarmed (%s) %s: no guest is brought back meanwhile", cmp.Or(d.Node, "the cluster"), d.Mode, until)
		return nil
	})
	return cmd
}

func haArm(env *command.Env) *cobra.Command {
	node := ""
	cmd := &cobra.Command{
		Use: "arm", Short: "End what 'sauh ha disarm' began, for the cluster or for one node", Example: "  sauh ha arm\n  sauh ha arm --node n2", Args: command.Args(),
	}
	cmd.Flags().StringVar(&node, "node", "", "this node alone")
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
			env.Say("the cluster is still disarmed, and %s with it: 'sauh ha arm' ends that", node)
		}
		for _, n := range st.Nodes {
			if node == "" && n.Disarm != "" {
				env.Say("%s is still disarmed by itself: 'sauh ha arm --node %s' ends that", n.Node, n.Node)
			}
		}
		return nil
	})
	return cmd
}

func haOptions(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "options", Short: "Show and change what datacenter.cfg says about HA",
		Long: "ha says what becomes of guests when their node is shut down, crs how nodes are compared and whether guests are moved for a better\n" +
			"balance, failures-to-tolerate for how many nodes room is kept, memory-overcommit how much memory the guests that run on a node may have,\n" +
			"in percent of what it has without a reserve of 1024 MiB: more than 100 counts on guests that do not use theirs. It holds for all guests.",
		Example: "  sauh ha options\n  sauh ha options --shutdown-policy migrate --failures-to-tolerate 1\n" +
			"  sauh ha options --crs ha=static,ha-rebalance-on-start=1\n  sauh ha options --delete crs",
		Args: command.Args(),
	}
	set := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "shutdown-policy", Key: "ha", Help: "conditional, freeze, failover or migrate"},
		command.Setting{Flag: "crs", Key: "crs", Help: "scheduler: ha=basic|static|dynamic,ha-rebalance-on-start=1,ha-auto-rebalance=1,…"},
		command.Setting{Flag: "failures-to-tolerate", Key: "failures-to-tolerate", Help: "how many nodes may fail; N, or N,policy=warn to warn only"},
		command.Setting{Flag: "memory-overcommit", Key: "memory-overcommit", Help: "percent of a node's memory that its guests may have; N, or N,reserve=MIB"},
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
			return command.UsageError(cmd, "nothing to change: --digest is about a change")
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
