// Package disk implements `sauh disk`, which manages a node's physical disks and the pools on them. Start reading at
// [Commands].
package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/units"
)

// Commands returns the top-level command for disks.
func Commands(env *command.Env) []*cobra.Command {
	return []*cobra.Command{command.Group("disk", "Manage a node's physical disks and pools",
		"  sauh disk list\n  sauh disk zfs create tank /dev/sdb --add-storage",
		diskList(env), diskSMART(env), diskWipe(env), diskInit(env),
		zfsCommand(env), lvmCommand(env), thinCommand(env), directoryCommand(env))}
}

func nodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", client.LocalNode, "node that has the disks")
}

// listCommand returns the `list` command of a group.
func listCommand[T any](env *command.Env, group, short string,
	list func(*client.Client, context.Context, string) ([]T, error), header []string, row func(T) []string,
) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: short, Example: "  sauh " + group + " list --node n2", Args: command.Args(),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		items, err := list(c, ctx, *node)
		if err != nil {
			return err
		}
		return out.Print(items, func(w io.Writer) {
			rows := [][]string{header}
			for _, item := range items {
				rows = append(rows, row(item))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func diskList(env *command.Env) *cobra.Command {
	return listCommand(env, "disk", "List a node's disks and partitions", (*client.Client).Disks,
		[]string{"DEVICE", "TYPE", "SIZE", "USE", "MODEL", "SERIAL"}, func(d client.Disk) []string {
			if d.Parent != "" {
				d.Type = "partition"
			}
			return []string{d.Path, d.Type, units.FormatBytes(d.Size), cmp.Or(d.Use, "unused"), d.Model, d.Serial}
		})
}

func diskSMART(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "smart DEVICE", Short: "Show a disk's SMART health report", Example: "  sauh disk smart /dev/sdb",
		Args: command.Args("DEVICE"),
	}
	node, out := nodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		h, err := c.DiskHealth(ctx, *node, args[0])
		if err != nil {
			return err
		}
		return out.Print(h, func(w io.Writer) {
			fmt.Fprintf(w, "health: %s\n\n", output.Escape(h.Health))
			if len(h.Attributes) == 0 {
				for line := range strings.SplitSeq(h.Text, "\n") {
					fmt.Fprintln(w, output.Escape(line))
				}
				return
			}
			rows := [][]string{{"ID", "ATTRIBUTE", "VALUE", "WORST", "THRESHOLD", "FAILED", "RAW"}}
			for _, a := range h.Attributes {
				rows = append(rows, []string{
					a.ID, a.Name, strconv.Itoa(a.Value), strconv.Itoa(a.Worst), strconv.Itoa(a.Threshold), a.Fail,
					a.Raw,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// confirmFlag adds --yes and returns a function that asks the user unless it is set.
func confirmFlag(env *command.Env, cmd *cobra.Command) func(action, node string) error {
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	return func(action, node string) error {
		if *yes {
			return nil
		}
		where := "node " + node
		if node == client.LocalNode {
			where = "the node that this command is connected to"
		}
		ok, err := env.Confirm(fmt.Sprintf("%s on %s? This cannot be undone.", action, where))
		if err == nil && !ok {
			err = errors.New("nothing was changed: answer yes, or use --yes")
		}
		return err
	}
}

// waitAndReport waits for a task, and prints the message done if it succeeds.
func waitAndReport(ctx context.Context, env *command.Env, c *client.Client, upid, what, done string) error {
	if err := env.WaitTask(ctx, c, upid, what, nil); err != nil {
		return err
	}
	env.Say("%s", done)
	return nil
}

func diskWipe(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "wipe DEVICE", Short: "Erase the signatures and partition table of a disk that is not in use",
		Example: "  sauh disk wipe /dev/sdb --node n2", Args: command.Args("DEVICE"),
	}
	node, confirm := nodeFlag(cmd), confirmFlag(env, cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := confirm("Wipe "+args[0], *node); err != nil {
			return err
		}
		upid, err := c.WipeDisk(ctx, *node, args[0])
		if err != nil {
			return err
		}
		return waitAndReport(ctx, env, c, upid, "wipe of "+args[0], args[0]+" wiped")
	})
	return cmd
}

func diskInit(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "init DEVICE", Short: "Write an empty GPT partition table to an unused disk",
		Example: "  sauh disk init /dev/sdb", Args: command.Args("DEVICE"),
	}
	node := nodeFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		upid, err := c.InitGPT(ctx, *node, args[0])
		if err != nil {
			return err
		}
		return waitAndReport(ctx, env, c, upid, "initialization of "+args[0], args[0]+" initialized")
	})
	return cmd
}
