package guestnet

import (
	"context"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func diff(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "diff", Short: "Show the pending changes of zones, VNets and subnets", Example: "  sauh net diff",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		pending, err := c.NetworkChanges(ctx)
		if err != nil {
			return err
		}
		return out.Print(pending, func(w io.Writer) {
			rows := [][]string{{"KIND", "ID", "STATE", "SETTINGS"}}
			for _, change := range pending.Changes {
				rows = append(rows, []string{change.Kind, change.ID, change.State, strings.Join(change.Settings, " ")})
			}
			if len(pending.Changes) > 0 {
				output.Table(w, rows...)
			} else if len(pending.Problems) == 0 {
				env.Warn("NOTE: no changes are pending")
			}
			for _, problem := range pending.Problems {
				env.Warn("WARN: " + problem)
			}
			if pending.Locked {
				env.Warn("NOTE: a client has locked the configuration; if it has failed, run 'sauh net unlock'")
			}
		})
	})
	return cmd
}

func apply(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "apply", Short: "Apply the pending changes, and wait for the nodes", Example: "  sauh net apply",
		Long: "Apply the pending changes of zones, VNets and subnets, and wait for the online nodes. " +
			"If a network does not work on one of them, the command exits with status 1; the changes stay in force.",
		Args: command.Args(),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		upid, err := c.ApplySDN(ctx)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "apply the guest networks", nil); err != nil {
			return err
		}
		env.Say("applied the guest networks")
		return nil
	})
	return cmd
}

func revert(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "revert", Short: "Discard the pending changes", Example: "  sauh net revert", Args: command.Args(),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.RollBackSDN(ctx); err != nil {
			return err
		}
		env.Say("discarded the pending changes")
		return nil
	})
	return cmd
}

func unlock(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "unlock", Short: "Release a lock that an API client has left on the configuration",
		Example: "  sauh net unlock", Args: command.Args(),
	}
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		if err := c.UnlockSDN(ctx); err != nil {
			return err
		}
		env.Say("the configuration is unlocked")
		return nil
	})
	return cmd
}
