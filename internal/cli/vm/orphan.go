package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func vmOrphan(env *command.Env) *cobra.Command {
	return command.Group("orphan", "Manage the guests of removed nodes",
		"  sauh vm orphan list\n  sauh vm orphan restore 100 --to n2",
		orphanList(env), orphanRestore(env), orphanDiscard(env))
}

func orphanList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List the guests whose node was removed", Example: "  sauh vm orphan list",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Orphans(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{{"VMID", "NAME", "FROM", "SINCE", "STOPPED", "LOCAL DISKS", "SHARED DISKS", "REPLICAS"}}
			for _, g := range all {
				stopped := "unknown"
				if g.Stopped {
					stopped = "yes"
				}
				rows = append(rows, []string{
					g.VMID.String(), g.Name, g.Node, env.FormatTime(g.At), stopped,
					strings.Join(g.LocalDisks, ","), strings.Join(g.SharedDisks, ","), strings.Join(g.Replicas, ","),
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// selectOrphans returns the orphaned guests (those of removed nodes) with the IDs in args, or else all that belonged to
// the node named by from.
func selectOrphans(
	ctx context.Context, cmd *cobra.Command, c *client.Client, args []string, from string,
) ([]api.OrphanedGuest, error) {
	if (len(args) == 0) == (from == "") {
		return nil, command.UsageError(cmd, "specify either guest IDs or --from NODE")
	}
	all, err := c.Orphans(ctx)
	if err != nil {
		return nil, err
	}
	if from != "" {
		if all = slices.DeleteFunc(all, func(g api.OrphanedGuest) bool { return g.Node != from }); len(all) == 0 {
			return nil, fmt.Errorf("no orphaned guest is from node %s; see 'sauh vm orphan list'", from)
		}
		return all, nil
	}
	var out []api.OrphanedGuest
	for _, arg := range args {
		id, err := model.ParseVMID(arg)
		if err != nil {
			return nil, err
		}
		i := slices.IndexFunc(all, func(g api.OrphanedGuest) bool { return g.VMID == id })
		if i < 0 {
			return nil, fmt.Errorf("guest %s is not orphaned; see 'sauh vm orphan list'", id)
		}
		out = append(out, all[i])
	}
	return out, nil
}

// eachOrphan calls do for each guest. It continues after a failure, so that one guest does not hold up the others.
func eachOrphan(
	ctx context.Context, env *command.Env, guests []api.OrphanedGuest, do func(api.OrphanedGuest) error,
) error {
	failed := 0
	for _, g := range guests {
		err := do(g)
		if err != nil && (len(guests) == 1 || ctx.Err() != nil) {
			return err
		}
		if err != nil {
			failed++
			fmt.Fprintln(env.Stderr, output.OneLine(err.Error()))
		}
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d guests remain orphaned; see 'sauh vm orphan list'", failed, len(guests))
	}
	return nil
}

func orphanRestore(env *command.Env) *cobra.Command {
	var r api.RestoreOrphanRequest
	cmd := &cobra.Command{
		Use: "restore [VMID...]", Short: "Restore orphaned guests onto a node",
		Example: "  sauh vm orphan restore 100 --to n2\n  sauh vm orphan restore --from n3 --to n3",
		Long: `The guest uses the disks that the node has: those on shared storage, local ones that survived a
reinstallation, or replicas. If disks are missing, the command lists them and changes nothing unless
you pass --accept-loss. The guest stays stopped, unless HA is set to start it.

A guest that could still be running on the removed machine, and that has a shared disk or replicas,
also requires --node-is-off.`,
	}
	to := cmd.Flags().String("to", "", "target node (required)")
	from := cmd.Flags().String("from", "", "restore all orphaned guests of this removed node")
	cmd.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false,
		"use replicas, and remove missing disks from the configuration")
	cmd.Flags().BoolVar(&r.NodeIsOff, "node-is-off", false,
		"confirm that the removed machine is powered off or reinstalled; if it is not, the guest runs twice")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if *to == "" {
			return command.UsageError(cmd, "specify the target node, such as --to n2")
		}
		guests, err := selectOrphans(ctx, cmd, c, args, *from)
		if err != nil {
			return err
		}
		return eachOrphan(ctx, env, guests, func(g api.OrphanedGuest) error {
			upid, err := c.RestoreOrphan(ctx, *to, g.VMID, r)
			if err == nil {
				err = env.WaitTask(ctx, c, upid, "restore of guest "+g.VMID.String(), nil)
			}
			if err == nil {
				env.Say("guest %s restored on node %s", g.VMID, *to)
			}
			return err
		})
	})
	return cmd
}

func orphanDiscard(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "discard [VMID...]", Short: "Delete the configurations of orphaned guests",
		Example: "  sauh vm orphan discard 100\n  sauh vm orphan discard --from n3 --yes",
		Long: `Delete an orphaned guest's configuration, firewall rules, permissions, HA resource and replication
jobs, and free its ID. Its disks and replicas are kept; delete them with 'sauh storage free'.
On a terminal, the command asks for confirmation.`,
	}
	from := cmd.Flags().String("from", "", "discard all orphaned guests of this removed node")
	sure := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		guests, err := selectOrphans(ctx, cmd, c, args, *from)
		if err != nil {
			return err
		}
		if _, tty := output.Terminal(env.Stdin); tty && !*sure {
			switch yes, err := env.Confirm("Delete the configuration of " + output.Plural(len(guests),
				"orphaned guest") + "?"); {
			case err != nil:
				return err
			case !yes:
				return errors.New("nothing was changed")
			}
		}
		return eachOrphan(ctx, env, guests, func(g api.OrphanedGuest) error {
			if err := c.DiscardOrphan(ctx, g.VMID); err != nil {
				return err
			}
			env.Say("guest %s discarded", g.VMID)
			for _, volume := range g.SharedDisks {
				env.Say("%s is kept; delete it with 'sauh storage free %s' once the removed machine is off",
					volume, output.ShellQuote(volume))
			}
			return nil
		})
	})
	return cmd
}
