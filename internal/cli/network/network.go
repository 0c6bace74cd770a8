// Package network implements `sauh network`, which edits a node's bridges, bonds, VLANs and addresses. Start reading at
// [Commands].
package network

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/netconf"
	"sauh.dev/sauh/internal/core/nettrial"
)

// Commands returns the top-level command for node networking.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{command.Group("network", "Manage a node's bridges, bonds, VLANs and addresses",
		"  sauh network create vmbr1 --type bridge --ports ens7\n  sauh network diff\n  sauh network apply",
		list(env), show(env), create(env), set(env), remove(env), diff(env), apply(env), revert(env))}
}

func nodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", client.LocalNode, "node that has the interfaces")
}

// commandLine returns a `sauh network` command for the same node.
func commandLine(verb, node string) string {
	if node == client.LocalNode {
		return "'sauh network " + verb + "'"
	}
	return "'sauh network " + verb + " --node " + node + "'"
}

// field returns a field of an interface as one line.
func field(i client.Interface, key string) string {
	switch v := i[key].(type) {
	case nil:
		return ""
	case []any:
		var items []string
		for _, item := range v {
			items = append(items, fmt.Sprint(item))
		}
		return strings.Join(items, "; ")
	default:
		return strings.Join(strings.Fields(fmt.Sprint(v)), " ")
	}
}

func yesNo(i client.Interface, key string) string {
	if field(i, key) == "1" {
		return "yes"
	}
	return "no"
}

func list(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List a node's network interfaces, including staged changes",
		Example: "  sauh network list --node n2", Args: command.Args(),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		interfaces, err := c.Interfaces(ctx, *node)
		if err != nil {
			return err
		}
		return out.Print(interfaces, func(w io.Writer) {
			rows := [][]string{{"NAME", "TYPE", "ACTIVE", "AUTOSTART", "PORTS", "ADDRESS", "GATEWAY", "MTU", "COMMENT"}}
			for _, i := range interfaces {
				both := func(key string) string { return strings.TrimSpace(field(i, key) + " " + field(i, key+"6")) }
				rows = append(rows, []string{
					field(i, "iface"), field(i, "type"), yesNo(i, "active"), yesNo(i, "autostart"),
					cmp.Or(field(i, "bridge_ports"), field(i, "slaves"), field(i, "vlan-raw-device")),
					both("cidr"), both("gateway"), field(i, "mtu"), field(i, "comments"),
				})
			}
			output.Table(w, rows...)
			// Reading the status needs Sys.Audit. The list does not, so an error is ignored.
			if st, err := c.NetworkStatus(ctx, *node); err == nil && st.ReadOnly != "" {
				env.Warn("NOTE: " + st.ReadOnly)
			} else if st.Changes != "" {
				env.Warn("NOTE: this list includes staged changes; see " + commandLine("diff", *node))
			}
		})
	})
	return cmd
}

func show(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show INTERFACE", Short: "Show the settings of a network interface", Example: "  sauh network show vmbr0",
		Args: command.Args("INTERFACE"),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		i, err := c.Interface(ctx, *node, args[0])
		if err != nil {
			return withFlagNames(err)
		}
		return out.Print(i, func(w io.Writer) {
			pairs := []string{"name", field(i, "iface"), "type", field(i, "type"), "active", yesNo(i, "active")}
			for _, s := range settings() {
				switch {
				case !s.boolean:
					pairs = append(pairs, s.flag, field(i, s.param))
				case s.flag == "autostart" || field(i, "type") == netconf.Bridge:
					pairs = append(pairs, s.flag, yesNo(i, s.param))
				}
			}
			output.Fields(w, append(pairs, "IPv4 method", field(i, "method"), "IPv6 method", field(i, "method6"),
				"other options", field(i, "options"), "defined in", field(i, "file"))...)
		})
	})
	return cmd
}

func diff(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "diff", Short: "Show the staged changes to /etc/network/interfaces",
		Example: "  sauh network diff --node n2",
		Args:    command.Args(),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		st, err := c.NetworkStatus(ctx, *node)
		if err != nil {
			return err
		}
		return out.Print(st, func(w io.Writer) {
			for line := range strings.Lines(st.Changes) {
				parts := strings.Split(strings.TrimRight(line, "\r\n"), "\t")
				for n := range parts {
					parts[n] = output.Escape(parts[n])
				}
				fmt.Fprintln(w, strings.Join(parts, "\t"))
			}
			if st.Changes == "" {
				env.Warn("NOTE: " + cmp.Or(st.ReadOnly, "no changes are staged"))
			} else if st.Conflict != "" {
				env.Warn("WARN: " + st.Conflict)
			}
		})
	})
	return cmd
}

func apply(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "apply", Short: "Apply the staged changes, and roll them back if they cut the node off",
		Long: "Apply the staged changes. The node rolls them back if the reload fails, or if it no longer reaches a " +
			"node, gateway or storage that it reached before. The command then exits with status 1, " +
			"and the changes stay staged.",
		Example: "  sauh network apply\n  sauh network apply --node n2 --wait 60s", Args: command.Args(),
	}
	node := nodeFlag(cmd)
	wait := cmd.Flags().Duration("wait", 0,
		"how long the network may take to work again; outlasts the lease only if no HA-managed guest depends on "+
			"the node")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if cmd.Flags().Changed("wait") && (*wait < time.Second || *wait > nettrial.MaxWait) {
			return command.UsageError(cmd, "--wait must be between 1s and %.0fs", nettrial.MaxWait.Seconds())
		}
		st, statusErr := c.NetworkStatus(ctx, *node)
		upid, err := c.ApplyNetwork(ctx, *node, *wait)
		if err != nil {
			return withFlagNames(err)
		}
		switch err := c.WaitNetworkTask(ctx, upid, env.Warn); {
		case errors.As(err, new(*client.TaskError)):
			return err
		case err != nil:
			return fmt.Errorf("the result is unknown (%w); see 'sauh task status %s'", err, upid)
		case statusErr != nil || st.Changes != "":
			env.Say("applied the network changes")
		}
		return nil
	})
	return cmd
}

func revert(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "revert", Short: "Discard the staged changes", Example: "  sauh network revert --node n2",
		Args: command.Args(),
	}
	node := nodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.RevertNetwork(ctx, *node); err != nil {
			return err
		}
		env.Say("discarded the staged network changes")
		return nil
	})
	return cmd
}
