package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func clusterAddress(env *command.Env) *cobra.Command {
	set := &cobra.Command{
		Use: "set CIDR", Short: "Give the web UI and the API an address that survives a node's failure",
		Long: "The address must be unused and in the nodes' management subnet. One node with quorum holds it. " +
			"It moves\n" +
			"when that node fails, is isolated or is drained. A new address or name gets a new certificate, " +
			"so clients\n" +
			"that have pinned the old one, such as 'sauh login', must log in again.",
		Example: "  sauh cluster address set 192.168.1.10/24\n  sauh cluster address set 192.168.1.10/24 --name " +
			"cloud.example.com",
		Args: command.Args("CIDR"),
	}
	name := set.Flags().String("name", "", "DNS name of the address, for its certificate; '' removes the name")
	show := &cobra.Command{
		Use: "show", Short: "Show the cluster address and its holder", Example: "  sauh cluster address show",
		Args: command.Args(),
	}
	setOut, showOut := env.OutputFlag(set), env.OutputFlag(show)
	set.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		given := name
		if !set.Flags().Changed("name") {
			given = nil
		}
		st, err := c.SetClusterAddress(ctx, args[0], given)
		if err != nil {
			return err
		}
		return setOut.Print(st, func(w io.Writer) { printAddress(w, st) })
	})
	show.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		st, err := c.ClusterAddress(ctx)
		if err != nil {
			return err
		}
		return showOut.Print(st, func(w io.Writer) { printAddress(w, st) })
	})
	remove := &cobra.Command{
		Use: "remove", Short: "Remove the cluster address", Example: "  sauh cluster address remove",
		Args: command.Args(),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			if err := c.RemoveClusterAddress(ctx); err != nil {
				return err
			}
			env.Say("cluster address removed; use the nodes' own addresses")
			return nil
		}),
	}
	return command.Group("address", "Manage the address that moves between the nodes",
		"  sauh cluster address set 192.168.1.10/24\n  sauh cluster address show", set, show, remove)
}

func printAddress(w io.Writer, st api.ClusterAddressStatus) {
	if st.Address == "" {
		fmt.Fprintln(w, "the cluster has no address; set one with 'sauh cluster address set CIDR'")
		return
	}
	fields := []string{
		"Address", st.Address, "URL", st.URL, "Holder", cmp.Or(st.Holder, "none"), "Fingerprint", st.Fingerprint,
	}
	for _, node := range slices.Sorted(maps.Keys(st.Problems)) {
		fields = append(fields, "Not on "+node, st.Problems[node])
	}
	output.Fields(w, fields...)
}
