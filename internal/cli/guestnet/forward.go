package guestnet

import (
	"context"
	"fmt"
	"io"
	"net"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
)

func forwards(env *command.Env) *cobra.Command {
	return command.Group("forward", "Forward ports of the nodes to guests",
		"  sauh net forward add 100 22\n  sauh net forward list",
		addForward(env), listForwards(env), removeForward(env))
}

func protocolFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("protocol", "tcp", "tcp or udp")
}

func parsePort(cmd *cobra.Command, text string) (int, error) {
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil || port == 0 {
		return 0, command.UsageError(cmd, "%q is not a port; use 1 to 65535", text)
	}
	return int(port), nil
}

func addForward(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add VMID GUEST-PORT", Short: "Forward a port of every node to a guest",
		Args:    command.Args("VMID", "GUEST-PORT"),
		Example: "  sauh net forward add 100 22\n  sauh net forward add 100 443 --port 443 --source 192.0.2.0/24",
	}
	var f api.PortForward
	cmd.Flags().IntVar(&f.Port, "port", 0,
		fmt.Sprintf("port on the nodes (default: a free one from %d to %d)", sdn.FirstForwardPort, sdn.LastForwardPort))
	cmd.Flags().StringVar(&f.Network, "network", "", "network of the guest's NIC (default: the first with a gateway)")
	cmd.Flags().StringVar(&f.Source, "source", "", "accept only clients with this address or in this subnet")
	protocol, out := protocolFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		if f.VMID, err = model.ParseVMID(args[0]); err != nil {
			return err
		}
		if f.GuestPort, err = parsePort(cmd, args[1]); err != nil {
			return err
		}
		f.Protocol = *protocol
		added, err := c.AddForward(ctx, f)
		if err != nil {
			return err
		}
		return out.Print(added, func(io.Writer) {
			env.Say("forwarding %s %s to port %d of guest %s", added.Protocol,
				net.JoinHostPort(added.Address, strconv.Itoa(added.Port)), added.GuestPort, added.VMID)
		})
	})
	return cmd
}

func forwardRows(all []api.PortForward) [][]string {
	rows := [][]string{{"PROTOCOL", "ADDRESS", "PORT", "VMID", "GUEST-PORT", "NETWORK", "SOURCE"}}
	for _, f := range all {
		rows = append(rows, []string{
			f.Protocol, f.Address, strconv.Itoa(f.Port), f.VMID.String(), strconv.Itoa(f.GuestPort), f.Network,
			f.Source,
		})
	}
	return rows
}

func listForwards(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list [VMID]", Short: "List the port forwards", Example: "  sauh net forward list 100",
		Args: command.OptionalArgs(0, "VMID"),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		all, err := c.Forwards(ctx)
		if err != nil {
			return err
		}
		if len(args) > 0 {
			id, err := model.ParseVMID(args[0])
			if err != nil {
				return err
			}
			all = slices.DeleteFunc(all, func(f api.PortForward) bool { return f.VMID != id })
		}
		return out.Print(all, func(w io.Writer) { output.Table(w, forwardRows(all)...) })
	})
	return cmd
}

func removeForward(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove PORT", Short: "Remove the forward of a port of the nodes", Args: command.Args("PORT"),
		Example: "  sauh net forward remove 22100",
	}
	protocol := protocolFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		port, err := parsePort(cmd, args[0])
		if err != nil {
			return err
		}
		if err := c.RemoveForward(ctx, *protocol, port); err != nil {
			return err
		}
		env.Say("removed the forward of %s port %d", *protocol, port)
		return nil
	})
	return cmd
}
