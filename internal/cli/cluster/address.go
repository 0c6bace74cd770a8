package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

const (
	// addressWait covers a restart of the agent (the per-node daemon) and an etcd leader election on a slow machine.
	addressWait = 2 * time.Minute
	addressPoll = 250 * time.Millisecond
)

func nodeAddress(env *command.Env) *cobra.Command {
	var r api.AddressChange
	var alreadyMoved, noWait bool
	cmd := &cobra.Command{
		Use: "address NODE", Short: "Change a node's management or cluster address",
		Long: "Assign the new address to an interface of the node first. The node's agent restarts, " +
			"and its guests keep\n" +
			"running. On a node with a single network, --mgmt changes both addresses. An interrupted change can be\n" +
			"repeated.\n\n" +
			"If a node has changed its addresses and cannot reach the others, run the command with --moved on " +
			"one of\n" +
			"the others.",
		Example: "  sauh node address n2 --mgmt 10.0.1.22\n  sauh node address n2 --moved --mgmt 10.8.1.2 --cluster " +
			"10.8.2.2",
		Args: command.Args("NODE"),
	}
	cmd.Flags().StringVar(&r.Mgmt, "mgmt", "", "new address on the management network")
	cmd.Flags().StringVar(&r.Cluster, "cluster", "", "new address on the cluster network")
	cmd.Flags().BoolVar(&r.KeepOld, "keep-old", false,
		"the old address stays assigned, so a Ceph monitor can keep using it")
	cmd.Flags().BoolVar(&alreadyMoved, "moved", false, "only record where an unreachable node is now")
	cmd.Flags().BoolVar(&noWait, "no-wait", false, "do not wait until the node is back under its new addresses")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		node, change := args[0], c.ChangeAddresses
		switch {
		case r.Mgmt == "" && r.Cluster == "":
			return command.UsageError(cmd, "nothing to change: specify --mgmt or --cluster")
		case alreadyMoved && r.KeepOld:
			return command.UsageError(cmd, "--keep-old does not apply to --moved")
		case alreadyMoved:
			change = c.RecordMove
		}
		to, err := change(ctx, node, r)
		switch {
		case err != nil:
			return err
		case to.LocalOnly:
			env.Say(
				"this node now connects to %s at its new addresses; the cluster records them as soon as it has quorum",
				node,
			)
			return nil
		case noWait && !alreadyMoved:
			env.Say("node %s is switching to %s (management) and %s (cluster)", node, to.Mgmt, to.Cluster)
			return nil
		case !alreadyMoved:
			if err := awaitAddresses(ctx, c, node, to); err != nil {
				return err
			}
		}
		env.Say("node %s has the addresses %s (management) and %s (cluster)", node, to.Mgmt, to.Cluster)
		return nil
	})
	return cmd
}

// awaitAddresses waits until the node has recorded its new addresses. The agent that c talks to may restart meanwhile.
func awaitAddresses(ctx context.Context, c *client.Client, node string, to api.AddressResult) error {
	done := func(n api.NodeStatus) bool {
		return (n.Name == node || node == client.LocalNode) && n.Mgmt == to.Mgmt && n.Cluster == to.Cluster
	}
	limit := time.After(addressWait)
	for {
		if st, err := c.ClusterStatus(ctx); err == nil && slices.ContainsFunc(st.Nodes, done) {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-limit:
			return fmt.Errorf("node %s has switched to its new addresses, but this command cannot see them in the "+
				"cluster yet; check `sauh cluster status` on another node, and if %[1]s is offline there, "+
				"run `sauh node address %[1]s --moved --mgmt %s --cluster %s` on it", node, to.Mgmt, to.Cluster)
		case <-time.After(addressPoll):
		}
	}
}
