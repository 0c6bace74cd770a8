package cluster

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

func nodeCommand(env *command.Env) *cobra.Command {
	return command.Group("node", "Show nodes, label them, and end them in order", "  sauh node list\n  sauh node status n2\n  sauh node reboot n2",
		nodeList(env), nodeStatus(env), nodeLabel(env), nodeCertificate(env),
		nodeEnd(env, "shutdown", "Shut a node down in order: its guests leave or stop by the shutdown policy first"),
		nodeEnd(env, "reboot", "Reboot a node in order: its guests leave or stop by the shutdown policy first"), nodeDrain(env), nodeDown(env))
}

// nodeDown is for what brings the machine down itself: the unit sauh-drain.
func nodeDown(env *command.Env) *cobra.Command {
	var reboot bool
	cmd := &cobra.Command{
		Use: "down", Hidden: true, Short: "End this node in order, and return when its machine may go down",
		Long:    "The guests leave or stop by the shutdown policy, and the cluster is told. A node that is no member has nothing to do.",
		Example: "  sauh node down --reboot", Args: command.Args(),
	}
	cmd.Flags().BoolVar(&reboot, "reboot", false, "the machine comes back at once")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c := env.LocalClient() // never the node that somebody has logged in to
		defer c.Close()
		in, err := c.NodeInfo(cmd.Context(), client.LocalNode)
		if err != nil || !in.ClusterMember {
			return err
		}
		return c.Drain(cmd.Context(), reboot)
	}
	return cmd
}

func nodeEnd(env *command.Env, action, short string) *cobra.Command {
	return &cobra.Command{
		Use: action + " NODE", Short: short,
		Long: "The policy is that of 'sauh ha options'. Guests that are not protected shut down first: each has three minutes, or what its line startup\n" +
			"says. Protected guests that do not leave run until then. The command returns when the end has begun, and names the task that shows it.",
		Example: "  sauh node " + action + " n2", Args: command.Args("NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.NodeCommand(ctx, args[0], action); err != nil {
				return err
			}
			env.Say("%s of node %s has begun: it waits for its guests, at most three minutes for each that is not protected unless its line startup says otherwise",
				action, args[0])
			if upid := endOf(ctx, c, args[0]); upid != "" {
				env.Say("'sauh task log %s --follow' shows for what it waits, 'sauh task cancel %s' takes it back", upid, upid)
			}
			return nil
		}),
	}
}

// endOf is the task that ends a node; "" if it does not run any more, or the node is too far gone to say.
func endOf(ctx context.Context, c *client.Client, node string) string {
	tasks, err := c.Tasks(ctx, node)
	if err != nil {
		return ""
	}
	i := slices.IndexFunc(tasks, func(t model.Task) bool { return t.End == 0 && (t.Type == "nodereboot" || t.Type == "nodeshutdown") })
	if i < 0 {
		return ""
	}
	return tasks[i].UPID
}

func nodeLabel(env *command.Env) *cobra.Command {
	var rack, site string
	cmd := &cobra.Command{
		Use: "label NODE", Short: "Say in which rack and site a node stands, for rules on failure domains",
		Long:    "If the cluster has a Ceph of its own, the node's disks are in that rack there as well. With as many racks as a pool has copies each copy lies in another one; data moves by itself for that, which takes time and the network.",
		Example: "  sauh node label n2 --rack r1 --site north", Args: command.Args("NODE"),
	}
	cmd.Flags().StringVar(&rack, "rack", "", "its rack; empty for none")
	cmd.Flags().StringVar(&site, "site", "", "its site; empty for none")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		var r, s *string
		if cmd.Flags().Changed("rack") {
			r = &rack
		}
		if cmd.Flags().Changed("site") {
			s = &site
		}
		if r == nil && s == nil {
			return command.UsageError(cmd, "nothing to change: give --rack or --site")
		}
		if err := c.NodeLabel(ctx, args[0], r, s); err != nil {
			return err
		}
		env.Say("node %s labelled", args[0])
		return nil
	})
	return cmd
}

func nodeList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the cluster's nodes with their load", Example: "  sauh node list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		nodes, err := c.Nodes(ctx)
		if err != nil {
			return err
		}
		return out.Print(nodes, func(w io.Writer) {
			rows := [][]string{{"NODE", "STATUS", "CPU", "CPUS", "MEMORY", "OF", "UPTIME"}}
			for _, n := range nodes {
				cpu, mem, of := "", "", ""
				if n.CPUs > 0 { // it answered
					cpu, mem, of = units.FormatPercent(n.CPU), units.FormatBytes(n.Memory), units.FormatBytes(n.MaxMemory)
				}
				rows = append(rows, []string{n.Node, n.Status, cpu, output.Number(n.CPUs), mem, of, output.Seconds(n.UptimeSec)})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func nodeStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status [NODE]", Short: "Show what a node knows of itself, its guard included", Example: "  sauh node status n2",
		Args: command.OptionalArgs(0, "NODE"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		node := client.LocalNode
		if len(args) > 0 {
			node = args[0]
		}
		in, err := c.NodeInfo(ctx, node)
		if err != nil {
			return err
		}
		return out.Print(in, func(w io.Writer) { printNode(w, in) })
	})
	return cmd
}

func printNode(w io.Writer, in api.NodeInfo) {
	accel := in.Accel
	if in.AccelReason != "" {
		accel += " (" + in.AccelReason + ")"
	}
	output.Fields(w, append([]string{
		"Node", in.Node, "Uptime", output.Seconds(in.UptimeSec), "CPU", fmt.Sprintf("%s of %d", units.FormatPercent(in.CPU), in.CPUs),
		"Memory", units.FormatBytes(in.MemoryUsed) + " of " + units.FormatBytes(in.MemoryTotal), "Merged memory", merging(in.Merging), "Sauh", in.Version, "QEMU", in.QEMU,
		"Acceleration", accel, "Processors", processors(in), "Agent's process", output.Number(in.AgentPID), "Cluster member", output.YesNo(in.ClusterMember),
	}, guardFacts(in)...)...)
}

func guardFacts(in api.NodeInfo) []string {
	g := in.Guard
	if !g.Connected {
		return []string{"Guard", "does not answer: this node can run no protected guests; start it with 'systemctl start sauh-guard' or 'sauh guard'"}
	}
	lease := "passed " + (-time.Duration(g.LeaseMS) * time.Millisecond).String() + " ago"
	if g.LeaseMS >= 0 {
		lease = (time.Duration(g.LeaseMS) * time.Millisecond).String()
	}
	watchdog := g.Watchdog
	if g.WatchdogSec > 0 {
		watchdog += ", " + output.Seconds(int64(g.WatchdogSec))
	}
	if !in.ClusterMember {
		return []string{"Guard", "connected", "Watchdog", watchdog} // only a member has a lease
	}
	return []string{
		"Guard", "connected", "Epoch", strconv.FormatUint(g.Epoch, 10), "Lease", lease, "Watchdog", watchdog,
		"Frozen guests", strings.Join(g.Frozen, ", "),
	}
}

// merging says what the merging of equal memory brings.
func merging(m api.Merging) string {
	if m.Active {
		return fmt.Sprintf("%s saved so far, %s", units.FormatBytes(m.Saved), output.Plural(int(m.Passes), "scan"))
	}
	return units.FormatBytes(m.Saved) + " saved, at rest"
}

// processors says what guests can have here, and with cpu: sauh on every node.
func processors(in api.NodeInfo) string {
	if in.CPULevel == "" {
		return "not known"
	}
	if in.CommonLevel == "" {
		return in.CPULevel
	}
	return fmt.Sprintf("%s; on every node %s (cpu: sauh)", in.CPULevel, in.CommonLevel)
}
