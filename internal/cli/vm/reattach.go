package vm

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
	"sauh.dev/sauh/internal/core/model"
)

func reattachCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "reattach VMID", Short: "Attach what a recovery left behind",
		Long: `A guest is recovered without the CDs, unused volumes, pending disks and saved memory that only its
failed node has. This command puts them back into the configuration. For a local volume, first migrate
the guest back to the node that has it.

A disk becomes an unused volume if its key is taken, or if HA could not recover the guest with it.
Saved memory always does, and is never resumed.`,
		Example: "  sauh vm reattach 100 --list\n  sauh vm reattach 100\n  sauh vm reattach 100 --only unused0 " +
			"--discard",
		Args: command.Args("VMID"),
	}
	only := cmd.Flags().String("only", "", "only the line with this key or volume")
	discard := cmd.Flags().Bool("discard", false, "stop reporting the lines instead; no volume is deleted")
	list := cmd.Flags().Bool("list", false, "show what would be attached, and change nothing")
	cmd.MarkFlagsMutuallyExclusive("list", "discard")
	cmd.MarkFlagsMutuallyExclusive("list", "only")
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		if *list {
			all, err := c.LeftBehind(ctx, node, id)
			if err != nil {
				return err
			}
			return out.Print(all, func(w io.Writer) { printLeftBehind(w, all) })
		}
		all, err := c.Reattach(ctx, node, id, *only, *discard)
		if err != nil {
			return err
		}
		var blocked []error
		for _, r := range all {
			if r.Blocked != "" {
				blocked = append(blocked, fmt.Errorf("cannot reattach %s (%s): %s", r.Key, r.Volume, r.Blocked))
			}
		}
		return errors.Join(append(blocked, out.Print(all, func(w io.Writer) { printReattached(w, all) }))...)
	})
	return cmd
}

func withNote(text string, r api.Reattachment) string {
	return strings.TrimSuffix(text+": "+r.Note, ": ")
}

func printLeftBehind(w io.Writer, all []api.Reattachment) {
	if len(all) == 0 {
		fmt.Fprintln(w, "nothing is left behind")
	}
	for _, r := range all {
		outcome := withNote("would be attached as "+r.As, r)
		if r.Blocked != "" {
			outcome = "cannot be attached now: " + r.Blocked
		}
		fmt.Fprintf(w, "%s (%s) %s\n", r.Key, r.Volume, outcome)
	}
}

func printReattached(w io.Writer, all []api.Reattachment) {
	for _, r := range all {
		switch {
		case r.As != "":
			fmt.Fprintln(w, withNote("attached "+r.Volume+" as "+r.As, r))
		case r.Blocked == "":
			fmt.Fprintln(w, withNote(fmt.Sprintf("discarded %s (%s)", r.Key, r.Volume), r))
		}
	}
}
