// Package guestnet implements `sauh net`, which manages guest networks and port forwards. A node's own interfaces are
// in package network. Start reading at [Commands].
package guestnet

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/sdn"
)

// Commands returns the top-level command for guest networks.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{command.Group("net", "Manage guest networks and port forwards",
		"  sauh net create office\n  sauh vm set 100 --net0 virtio,bridge=office\n  sauh net forward add 100 22",
		create(env), list(env), show(env), remove(env), forwards(env), reserve(env), release(env),
		diff(env), apply(env), revert(env), unlock(env))}
}

func create(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create NETWORK", Short: "Create a private network that spans the cluster, with DHCP, DNS and NAT",
		Example: "  sauh net create office\n  sauh net create backend --subnet 10.20.0.0/22 --nat=false",
		Args:    command.Args("NETWORK"),
	}
	subnet := cmd.Flags().String("subnet", "", "IPv4 subnet (default: a free /24)")
	nat := cmd.Flags().Bool("nat", true, "let guests connect to the outside")
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		r := api.NetworkRequest{Name: args[0], NoNAT: !*nat}
		if r.Subnet, err = netip.ParsePrefix(*subnet); err != nil && *subnet != "" {
			return command.UsageError(cmd, "--subnet must be a subnet such as 10.100.0.0/24, not %q", *subnet)
		}
		n, err := c.CreateNetwork(ctx, r)
		if err != nil {
			return err
		}
		return out.Print(n, func(io.Writer) {
			env.Say("created network %s with subnet %s; connect a guest with bridge=%[1]s", n.Name, n.Subnet)
		})
	})
	return cmd
}

// status summarizes a network's nodes: "available", or the nodes on which it is not.
func status(n api.GuestNetwork) string {
	var parts []string
	for _, state := range []string{api.NetworkError, api.NetworkPending, api.NetworkOffline} {
		var nodes []string
		for _, on := range n.Nodes {
			if on.Status == state {
				nodes = append(nodes, on.Node)
			}
		}
		if len(nodes) > 0 {
			parts = append(parts, state+": "+strings.Join(nodes, ","))
		}
	}
	return cmp.Or(strings.Join(parts, "; "), api.NetworkAvailable)
}

func list(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the guest networks", Example: "  sauh net list", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		networks, err := c.Networks(ctx)
		if err != nil {
			return err
		}
		return out.Print(networks, func(w io.Writer) {
			rows := [][]string{{"NAME", "ZONE", "TYPE", "SUBNET", "GATEWAY", "DHCP", "NAT", "STATUS"}}
			for _, n := range networks {
				rows = append(rows, []string{
					n.Name, n.Zone, n.Type, n.Subnet, n.Gateway, output.YesNo(n.DHCP), output.YesNo(n.NAT), status(n),
				})
			}
			output.Table(w, rows...)
			// Reading the pending changes needs SDN.Audit on /sdn. The list does not, so an error is ignored.
			if pending, err := c.NetworkChanges(ctx); err == nil && len(pending.Changes)+len(pending.Problems) > 0 {
				env.Warn("NOTE: this list omits pending changes; see 'sauh net diff'")
			}
		})
	})
	return cmd
}

func find(ctx context.Context, c *client.Client, name string) (api.GuestNetwork, error) {
	all, err := c.Networks(ctx)
	if i := slices.IndexFunc(all, func(n api.GuestNetwork) bool { return n.Name == name }); i >= 0 {
		return all[i], nil
	}
	return api.GuestNetwork{}, cmp.Or(err, sdn.NoNetwork(name))
}

// details is the output of `sauh net show`.
type details struct {
	api.GuestNetwork
	Addresses []api.NetworkAddress `json:"addresses"`
	Forwards  []api.PortForward    `json:"forwards"`
}

func show(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show NETWORK", Short: "Show a guest network with its status, addresses and port forwards",
		Example: "  sauh net show office", Args: command.Args("NETWORK"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		var d details
		if d.GuestNetwork, err = find(ctx, c, args[0]); err != nil {
			return err
		}
		if d.Addresses, err = c.NetworkAddresses(ctx); err != nil {
			return err
		}
		if d.Forwards, err = c.Forwards(ctx); err != nil {
			return err
		}
		d.Addresses = slices.DeleteFunc(d.Addresses, func(a api.NetworkAddress) bool { return a.VNet != d.Name })
		d.Forwards = slices.DeleteFunc(d.Forwards, func(f api.PortForward) bool { return f.Network != d.Name })
		return out.Print(d, d.print)
	})
	return cmd
}

func (d details) print(w io.Writer) {
	output.Fields(w, "name", d.Name, "zone", d.Zone, "type", d.Type, "tag", output.Number(d.Tag), "subnet", d.Subnet,
		"gateway", d.Gateway, "DHCP", output.YesNo(d.DHCP), "NAT", output.YesNo(d.NAT), "DNS domain", d.Domain)
	nodes := [][]string{{"NODE", "STATUS", "MESSAGE"}}
	for _, on := range d.Nodes {
		nodes = append(nodes, []string{on.Node, on.Status, on.Message})
	}
	addresses := [][]string{{"ADDRESS", "USED BY", "NAME", "MAC", "RESERVED"}}
	for _, a := range d.Addresses {
		addresses = append(addresses, []string{a.IP, userOf(a), a.Hostname, a.MAC, output.YesNo(a.Reserved)})
	}
	for _, rows := range [][][]string{nodes, addresses, forwardRows(d.Forwards)} {
		if len(rows) > 1 {
			fmt.Fprintln(w)
			output.Table(w, rows...)
		}
	}
}

func userOf(a api.NetworkAddress) string {
	switch {
	case a.Gateway != 0:
		return "gateway"
	case a.Node != "":
		return "node " + a.Node
	case a.VMID != 0:
		return "guest " + a.VMID.String()
	}
	return ""
}

func remove(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove NETWORK", Short: "Remove a guest network that no guest uses, and the permissions on it",
		Example: "  sauh net remove office", Args: command.Args("NETWORK"),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.DeleteNetwork(ctx, args[0]); err != nil {
			return err
		}
		env.Say("removed network %s", args[0])
		return nil
	})
	return cmd
}

func reserve(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "reserve NETWORK ADDRESS", Short: "Reserve an address, so that DHCP gives it only to one NIC or to none",
		Example: "  sauh net reserve office 10.100.0.50 --mac BC:24:11:00:00:01",
		Args:    command.Args("NETWORK", "ADDRESS"),
	}
	mac := cmd.Flags().String("mac", "", "MAC address of the NIC that gets the address")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		n, err := find(ctx, c, args[0])
		if err != nil {
			return err
		}
		if err := c.ReserveAddress(ctx, n, args[1], *mac); err != nil {
			return err
		}
		env.Say("reserved %s in network %s", args[1], n.Name)
		return nil
	})
	return cmd
}

func release(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "release NETWORK ADDRESS", Short: "End the reservation of an address",
		Example: "  sauh net release office 10.100.0.50", Args: command.Args("NETWORK", "ADDRESS"),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		n, err := find(ctx, c, args[0])
		if err != nil {
			return err
		}
		if err := c.ReleaseAddress(ctx, n, args[1]); err != nil {
			return err
		}
		env.Say("released %s in network %s", args[1], n.Name)
		return nil
	})
	return cmd
}
