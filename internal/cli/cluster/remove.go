package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func clusterRemove(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove NODE", Short: "Remove a permanently powered-off node from the cluster", Args: command.Args("NODE"),
		Example: "  sauh cluster remove n3\n  sauh cluster remove n3 --force\n  sauh cluster remove n3 --force --yes",
		Long: `Remove an offline node from the cluster. Its certificate stops working, and a new node can take its
name and addresses. All users must log in again, because the node knows the keys that sign logins.

A node that still owns guests requires --force. The command lists these guests and asks for
confirmation. They become orphaned: their configurations, IDs and disks are kept until you restore or
discard them with 'sauh vm orphan'. If the command is interrupted, run it again.`,
	}
	force := cmd.Flags().Bool("force", false, "remove the node even if it owns guests, which become orphaned")
	confirmed := cmd.Flags().BoolP("yes", "y", false, "with --force, do not ask for confirmation")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if *force {
			return forceRemove(ctx, env, c, args[0], *confirmed)
		}
		// only to list the settings that name the node; RemoveNode reports any error
		plan, _ := c.PlanRemoval(ctx, args[0])
		if err := c.RemoveNode(ctx, args[0]); err != nil {
			return err
		}
		env.Say("node %s removed from the cluster", args[0])
		printReferences(env.Stdout, plan)
		return nil
	})
	return cmd
}

func forceRemove(ctx context.Context, env *command.Env, c *client.Client, node string, confirmed bool) error {
	plan, err := c.PlanRemoval(ctx, node)
	// An interrupted removal may already have deleted the node's record, so --yes continues without a plan.
	if err != nil && (!confirmed || !errors.Is(err, model.ErrNotFound)) {
		return err
	}
	printGuestsToOrphan(env.Stdout, plan)
	printReferences(env.Stdout, plan)
	if !confirmed {
		if _, tty := output.Terminal(env.Stdin); !tty {
			return fmt.Errorf("nothing was changed; to remove the node, run 'sauh cluster remove %s --force --yes'",
				node)
		}
		switch yes, err := env.Confirm(fmt.Sprintf("Remove node %s and orphan %s?",
			node, output.Plural(len(plan.Guests), "guest"))); {
		case err != nil:
			return err
		case !yes:
			return errors.New("nothing was changed")
		}
	}
	upid, err := c.ForceRemoveNode(ctx, node)
	if err != nil {
		return err
	}
	if err := env.WaitTask(ctx, c, upid, "removal of node "+node, nil); err != nil {
		return err
	}
	env.Say("node %s removed from the cluster", node)
	if len(plan.Guests) > 0 {
		env.Say("see its guests with 'sauh vm orphan list'")
	}
	return nil
}

func printGuestsToOrphan(w io.Writer, plan api.NodeRemoval) {
	if len(plan.Guests) == 0 {
		return
	}
	fmt.Fprintf(w,
		"Removing %s orphans these guests. Their local disks are lost unless the machine or a replica has them.\n",
		plan.Node)
	rows := [][]string{{"VMID", "NAME", "LOCAL DISKS", "SHARED DISKS", "REPLICAS"}}
	for _, g := range plan.Guests {
		rows = append(rows, []string{
			g.VMID.String(), g.Name, strings.Join(g.LocalDisks, ","), strings.Join(g.SharedDisks, ","),
			strings.Join(g.Replicas, ","),
		})
	}
	output.Table(w, rows...)
}

func printReferences(w io.Writer, plan api.NodeRemoval) {
	if len(plan.References) == 0 {
		return
	}
	fmt.Fprintf(w, "These settings name %s. They are kept, and apply to a new node of that name.\n", plan.Node)
	rows := [][]string{{"SETTING", "TO CHANGE IT"}}
	for _, r := range plan.References {
		rows = append(rows, []string{r.What, r.Command})
	}
	output.Table(w, rows...)
}
