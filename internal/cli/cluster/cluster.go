// Package cluster implements the commands for the cluster as a whole: membership, nodes, options, tasks, events,
// `sauh doctor` and raw API requests. Start reading at [Commands].
package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/access"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

// Commands returns the top-level commands for the cluster and its nodes. local may be nil.
func Commands(env *command.Env, local Examiner) []*cobra.Command {
	return []*cobra.Command{
		clusterCommand(env), witnessCommand(env), nodeCommand(env), configCommand(env), taskCommand(env),
		eventCommand(env), auditCommand(env), supportBundleCommand(env),
		acmeCommand(env), doctorCommand(env, local), apiCommand(env),
	}
}

func clusterCommand(env *command.Env) *cobra.Command {
	return command.Group("cluster", "Manage the cluster and its members",
		"  sauh cluster create demo\n  sauh cluster key\n  sauh cluster status",
		clusterCreate(env), clusterKey(env), clusterJoin(env), clusterStatus(env), clusterLeave(env),
		clusterRemove(env),
		clusterDestroy(env), clusterRecover(env), clusterBackup(env), clusterSnapshots(env), clusterRestore(env),
		clusterAddress(env), clusterCertificate(env), clusterUpdate(env))
}

func clusterCreate(env *command.Env) *cobra.Command {
	var r api.CreateClusterRequest
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create a cluster with this node as its first member",
		Example: "  sauh cluster create demo\n  sauh cluster create demo --node-name n1 --mgmt 10.10.1.1 --cluster " +
			"10.10.2.1", Args: command.Args("NAME"),
	}
	cmd.Flags().StringVar(&r.NodeName, "node-name", "",
		"name of this node (default: from agent.json, or the host name)")
	cmd.Flags().StringVar(&r.Mgmt, "mgmt", "",
		"address of this node on the management network (default: from agent.json)")
	cmd.Flags().StringVar(&r.Cluster, "cluster", "",
		"address of this node on the cluster network (default: from agent.json)")
	cmd.Flags().StringVar(&r.HAProfile, "ha-profile", "",
		"HA lease timing, cannot be changed later: default (recovery starts after 10.5 s), fast (5.5 s; "+
			"network outages must stay under 4 s) or slow (42 s; for emulated or very slow machines)")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		r.Name = args[0]
		for flag, addr := range map[string]string{"mgmt": r.Mgmt, "cluster": r.Cluster} {
			if _, err := netip.ParseAddr(addr); addr != "" && err != nil {
				return command.UsageError(cmd, "--%s must be an IP address, not %q", flag, addr)
			}
		}
		if err := c.CreateCluster(ctx, r); err != nil {
			return err
		}
		if !out.Structured() { // print this first, because creating the user may fail
			env.Say("cluster %s created; run 'sauh cluster key' to create a join key for another node", r.Name)
		}
		admin, err := access.CreateFirstUser(ctx, c)
		if err != nil {
			return err
		}
		return out.Print(admin, func(io.Writer) {
			env.Say("log in on port 8006 as %s with the password %s (shown only once), or as root@pam with the "+
				"node's root password", admin.ID, admin.Password)
		})
	})
	return cmd
}

// maxKeyValidity is the limit that the agent (the per-node daemon) sets on the validity of a join key.
const maxKeyValidity = 7 * 24 * time.Hour

func clusterKey(env *command.Env) *cobra.Command {
	valid := time.Hour
	cmd := &cobra.Command{
		Use: "key", Short: "Create a single-use join key",
		Long:    "The key contains the fingerprint of the cluster CA, the node addresses and a single-use secret.",
		Example: "  sauh cluster key --valid 10m", Args: command.Args(),
	}
	cmd.Flags().DurationVar(&valid, "valid", valid, "validity period of the key")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if valid < time.Second {
			return command.UsageError(cmd, "--valid must be at least 1s, not %s", valid)
		}
		if valid > maxKeyValidity {
			return command.UsageError(cmd, "--valid must be at most 168h (seven days), not %s", valid)
		}
		k, err := c.ClusterKey(ctx, valid)
		if err != nil {
			return err
		}
		// Only the key goes to standard output, so that scripts can use it directly.
		return out.Print(k, func(w io.Writer) {
			fmt.Fprintln(w, k.Key)
			fmt.Fprintf(env.Stderr,
				"valid for one join until %s; run 'sauh cluster join' on the new node and enter this key\n",
				env.FormatTime(k.Expires))
		})
	})
	return cmd
}

func witnessCommand(env *command.Env) *cobra.Command {
	return command.Group("witness", "Add a node that only votes, so that two nodes can have HA", "  sauh witness join",
		joinCommand(env, (*client.Client).JoinAsWitness, &cobra.Command{
			Use: "join [KEY]", Short: "Join this machine to a cluster as a witness",
			Long: "A witness votes, but has neither guests nor storages. KEY is the output of 'sauh cluster key'. " +
				"Omit it to\n" +
				"be prompted, or use - to read it from standard input. Remove the witness with 'sauh cluster leave'.",
			Example: "  sauh witness join\n  ssh n1 sauh cluster key | sauh witness join -",
			Args:    command.OptionalArgs(0, "KEY"),
		}))
}

func clusterJoin(env *command.Env) *cobra.Command {
	return joinCommand(env, (*client.Client).Join, &cobra.Command{
		Use: "join [KEY]", Short: "Join this node to a cluster",
		Long: "KEY is the output of 'sauh cluster key'. Omit it to be prompted, or use - to read it from standard\n" +
			"input. A key on the command line is visible to other users of this host.",
		Example: "  sauh cluster join\n  ssh n1 sauh cluster key | sauh cluster join -",
		Args:    command.OptionalArgs(0, "KEY"),
	})
}

// joinCommand completes a command that reads a join key and passes it to join.
func joinCommand(
	env *command.Env, join func(c *client.Client, ctx context.Context, key, name string) error, cmd *cobra.Command,
) *cobra.Command {
	var name string
	cmd.Flags().StringVar(&name, "node-name", "", "name of this node (default: from agent.json, or the host name)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		key := strings.Join(args, "")
		if _, tty := output.Terminal(env.Stdin); key == "" && !tty {
			return command.UsageError(cmd, "%s needs KEY, or - to read it from standard input", cmd.CommandPath())
		}
		if key == "" || key == "-" {
			var err error
			if key, err = env.ReadSecret("join key from 'sauh cluster key'"); err != nil {
				return err
			}
		}
		if err := join(c, ctx, key, name); err != nil {
			return err
		}
		st, err := c.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		if slices.ContainsFunc(st.Nodes, func(n api.NodeStatus) bool { return n.Name == st.Local && n.Witness }) {
			env.Say("node %s joined cluster %s as a witness; the cluster now has %d nodes",
				st.Local, st.Name, len(st.Nodes))
			return nil
		}
		env.Say("node %s joined cluster %s, which now has %d nodes", st.Local, st.Name, len(st.Nodes))
		return nil
	})
	return cmd
}

func clusterStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show cluster members, votes and quorum", Example: "  sauh cluster status --output json",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		st, err := c.ClusterStatus(ctx)
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) { printCluster(env, w, st) })
	})
	return cmd
}

// printCluster prints the quorum and the table of nodes. A node's epoch rises each time it is fenced.
func printCluster(env *command.Env, w io.Writer, st api.ClusterStatus) {
	quorate := output.YesNo(st.Quorate)
	if !st.Quorate {
		quorate = "no: changes are blocked until more nodes are online; if they are lost for good, " +
			"see 'sauh cluster recover --help'"
	}
	output.Fields(w, "Cluster", st.Name, "Id", st.UUID, "Quorate", quorate,
		"Expected votes", strconv.Itoa(st.ExpectedVotes), "Total votes", strconv.Itoa(st.TotalVotes), "Quorum",
		strconv.Itoa(st.Quorum),
		"Store leader", st.Leader, "HA manager", st.Manager, "Config revision", strconv.FormatInt(st.ConfigVersion, 10))
	fmt.Fprintln(w)
	rows := [][]string{{"NODE", "ID", "MANAGEMENT", "CLUSTER", "VOTES", "STATE", "ONLINE SINCE", "EPOCH", "VERSION"}}
	for _, n := range st.Nodes {
		name, state := n.Name, NodeState(n)
		if name == st.Local {
			name += " (local)"
			if state == "offline" {
				state = "no lease"
			}
		}
		if n.Witness {
			name += " (witness)"
		}
		rows = append(rows, []string{
			name, strconv.Itoa(n.ID), n.Mgmt, n.Cluster, strconv.Itoa(n.Votes), state, env.FormatTime(n.OnlineSince),
			strconv.FormatUint(n.Epoch, 10),
			n.Version,
		})
	}
	output.Table(w, rows...)
	for _, name := range st.Departing {
		fmt.Fprintf(w, "\n%s is leaving but still has a vote. Keep it running until this line disappears.\n", name)
	}
	if len(st.Departing) > 0 && st.Quorate && st.TotalVotes < st.ExpectedVotes {
		fmt.Fprintln(w,
			"If other voters are offline, bring them back online or remove them with 'sauh cluster remove NODE'.")
	}
}

// NodeState returns the state of a node in one word.
func NodeState(n api.NodeStatus) string {
	switch {
	case n.Lost:
		return "lost"
	case n.Fenced:
		return "fenced"
	case n.Leaving:
		return "leaving"
	case n.Online:
		return "online"
	}
	return "offline"
}

func clusterLeave(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "leave", Short: "Remove this node from the cluster",
		Example: "  sauh cluster leave\n  sauh cluster leave --yes", Args: command.Args(),
		Long: "Remove this node from the cluster. The node must have no guests, and the remaining voters that are\n" +
			"online must have quorum without it. On a terminal, the command asks for confirmation.",
	}
	confirmed := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if _, tty := output.Terminal(env.Stdin); tty && !*confirmed {
			st, err := c.ClusterStatus(ctx)
			if err != nil {
				return err
			}
			switch yes, err := env.Confirm(
				fmt.Sprintf("Remove node %s from cluster %s and delete its copy of the cluster configuration?",
					st.Local, st.Name),
			); {
			case err != nil:
				return err
			case !yes:
				return errors.New("nothing was changed")
			}
		}
		if err := c.Leave(ctx); err != nil {
			return explainInterrupt(ctx, err,
				"this node is still leaving the cluster; run 'sauh cluster status' on another node")
		}
		env.Say("this node left the cluster")
		return nil
	})
	return cmd
}

// explainInterrupt returns err or, after Ctrl-C, an error that says that the operation continues.
func explainInterrupt(ctx context.Context, err error, what string) error {
	if ctx.Err() != nil {
		return fmt.Errorf("interrupted: %s", what)
	}
	return err
}

func clusterDestroy(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "destroy NAME", Short: "Permanently destroy the cluster from its last node",
		Long: "This node must be the last member of the cluster and have no guests. The cluster configuration is\n" +
			"deleted from this node. Volumes are kept.",
		Example: "  sauh cluster destroy demo", Args: command.Args("NAME"),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.DestroyCluster(ctx, args[0]); err != nil {
				return explainInterrupt(ctx, err, "the cluster is still being destroyed; see 'sauh node status'")
			}
			env.Say("cluster %s destroyed", args[0])
			return nil
		}),
	}
}
