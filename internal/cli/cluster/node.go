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
	return command.Group("node", "Manage nodes", "  sauh node list\n  sauh node status n2\n  sauh node reboot n2",
		nodeList(env), nodeStatus(env), nodeLabel(env), nodeAddress(env), nodeCertificate(env),
		nodeServices(env), nodeService(env), nodeTime(env), nodeJournal(env), nodeReport(env),
		nodePower(env, "shutdown", "Shut down a node after applying the shutdown policy to its guests"),
		nodePower(env, "reboot", "Reboot a node after applying the shutdown policy to its guests"), nodeDrain(env),
		nodeDown(env))
}

// nodeDown returns the command that the systemd unit sauh-drain runs while the machine shuts down.
func nodeDown(env *command.Env) *cobra.Command {
	var reboot bool
	cmd := &cobra.Command{
		Use: "down", Hidden: true, Short: "Prepare this node for shutdown and wait until it can be powered off",
		Long: "Migrate or stop the guests according to the shutdown policy, and notify the cluster.\n" +
			"The command does nothing on a node that is not a cluster member.",
		Example: "  sauh node down --reboot", Args: command.Args(),
	}
	cmd.Flags().BoolVar(&reboot, "reboot", false, "prepare for a reboot instead of a shutdown")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		c := env.LocalClient() // never the remote cluster of a saved login
		defer c.Close()
		in, err := c.NodeInfo(cmd.Context(), client.LocalNode)
		if err != nil || !in.ClusterMember {
			return err
		}
		return c.Drain(cmd.Context(), reboot)
	}
	return cmd
}

func nodePower(env *command.Env, action, short string) *cobra.Command {
	return &cobra.Command{
		Use: action + " NODE", Short: short,
		Long: "Set the shutdown policy with 'sauh ha options'. Guests that are not HA-managed are shut down first,\n" +
			"each with a timeout of three minutes or the one in its startup option. HA-managed guests that are\n" +
			"not migrated keep running until then. The command returns once the operation has started, and prints\n" +
			"its task ID.",
		Example: "  sauh node " + action + " n2", Args: command.Args("NODE"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.NodeCommand(ctx, args[0], action); err != nil {
				return err
			}
			env.Say("%s of node %s started; waiting for its guests (up to three minutes for each non-HA guest, unless "+
				"its startup option sets another timeout)",
				action, args[0])
			if upid := shutdownTask(ctx, c, args[0]); upid != "" {
				env.Say("run 'sauh task log %s --follow' to follow the progress, or 'sauh task cancel %s' to cancel",
					upid, upid)
			}
			return nil
		}),
	}
}

// shutdownTask returns the UPID of a node's running shutdown or reboot task, or "" if there is none or the node no
// longer responds.
func shutdownTask(ctx context.Context, c *client.Client, node string) string {
	tasks, err := c.Tasks(ctx, node)
	if err != nil {
		return ""
	}
	i := slices.IndexFunc(tasks, func(t model.Task) bool {
		return t.End == 0 && (t.Type == "nodereboot" || t.Type == "nodeshutdown")
	})
	if i < 0 {
		return ""
	}
	return tasks[i].UPID
}

func nodeLabel(env *command.Env) *cobra.Command {
	var rack, site string
	cmd := &cobra.Command{
		Use: "label NODE", Short: "Set a node's rack and site for failure domain rules",
		Long: "If Sauh manages a Ceph cluster, the node's OSDs are moved to the same CRUSH rack. With at least as\n" +
			"many racks as a pool has replicas, each replica is placed in a different rack. Ceph rebalances the\n" +
			"data automatically, which takes time and network bandwidth.",
		Example: "  sauh node label n2 --rack r1 --site north", Args: command.Args("NODE"),
	}
	cmd.Flags().StringVar(&rack, "rack", "", "rack name; empty to clear")
	cmd.Flags().StringVar(&site, "site", "", "site name; empty to clear")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		var r, s *string
		if cmd.Flags().Changed("rack") {
			r = &rack
		}
		if cmd.Flags().Changed("site") {
			s = &site
		}
		if r == nil && s == nil {
			return command.UsageError(cmd, "nothing to change: specify --rack or --site")
		}
		if err := c.NodeLabel(ctx, args[0], r, s); err != nil {
			return err
		}
		env.Say("labels of node %s updated", args[0])
		return nil
	})
	return cmd
}

func nodeList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List nodes and their load", Example: "  sauh node list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		nodes, err := c.Nodes(ctx)
		if err != nil {
			return err
		}
		return out.Print(nodes, func(w io.Writer) {
			rows := [][]string{{"NODE", "STATUS", "CPU", "CPUS", "MEMORY", "TOTAL", "UPTIME", "VERSION"}}
			for _, n := range nodes {
				cpu, mem, of := "", "", ""
				if n.CPUs > 0 { // the node responded
					cpu, mem, of = units.FormatPercent(n.CPU), units.FormatBytes(n.Memory),
						units.FormatBytes(n.MaxMemory)
				}
				rows = append(rows, []string{
					n.Node, n.Status, cpu, output.Number(n.CPUs), mem, of, output.Seconds(n.UptimeSec), n.Version,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func nodeStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status [NODE]", Short: "Show the status of a node and its guard", Example: "  sauh node status n2",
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
		"Node", in.Node, "Uptime", output.Seconds(in.UptimeSec), "CPU",
		fmt.Sprintf("%s of %d", units.FormatPercent(in.CPU), in.CPUs),
		"Memory", units.FormatBytes(in.MemoryUsed) + " of " + units.FormatBytes(in.MemoryTotal), "KSM",
		ksmSummary(in.KSM), "Sauh", in.Version, "QEMU", in.QEMU,
		"Acceleration", accel, "CPU level", cpuLevels(in), "Agent PID", output.Number(in.AgentPID), "Cluster member",
		output.YesNo(in.ClusterMember),
	}, append(storeFields(in.Store), guardFields(in)...)...)...)
}

// storeFields describes this node's member or client of the store (the cluster's etcd).
func storeFields(s *api.StoreStatus) []string {
	switch {
	case s == nil:
		return nil
	case s.Problem != "":
		return []string{"Store", s.State + ": " + s.Problem}
	case s.QuotaBytes == 0:
		return []string{"Store", s.State + ", client of the voters"}
	}
	return []string{"Store", s.State + ", " + units.FormatBytes(s.SizeBytes) + " of " + units.FormatBytes(s.QuotaBytes)}
}

// guardFields describes the guard (the node's self-fencing daemon), the lease that it enforces, and the epoch, which
// rises each time the node is fenced.
func guardFields(in api.NodeInfo) []string {
	g := in.Guard
	if !g.Connected {
		return []string{
			"Guard", "not responding: this node cannot run HA-managed guests; start the guard with 'systemctl start " +
				"sauh-guard' or 'sauh guard'",
		}
	}
	lease := "expired " + (-time.Duration(g.LeaseMS) * time.Millisecond).String() + " ago"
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

// ksmSummary describes the memory that KSM saves.
func ksmSummary(m api.KSMStatus) string {
	if m.Active {
		return fmt.Sprintf("%s saved so far, %s", units.FormatBytes(m.Saved), output.Plural(int(m.Passes), "scan"))
	}
	return units.FormatBytes(m.Saved) + " saved, idle"
}

// cpuLevels describes the node's x86-64 microarchitecture level, and the level common to all nodes, which the CPU model
// "sauh" selects.
func cpuLevels(in api.NodeInfo) string {
	if in.CPULevel == "" {
		return "unknown"
	}
	if in.CommonLevel == "" {
		return in.CPULevel
	}
	return fmt.Sprintf("%s; common to all nodes: %s (cpu: sauh)", in.CPULevel, in.CommonLevel)
}
