package vm

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

func destroyCommand(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "destroy VMID", Short: "Delete a stopped guest and its volumes",
		Long: "Delete a stopped guest with its volumes, snapshots, port forwards, permissions and pool " +
			"membership. Its\n" +
			"backups stay. On a terminal, the command names these settings and asks for confirmation.",
		Example: "  sauh vm destroy 100 --purge",
	}
	purge := cmd.Flags().Bool("purge", false, "also remove the guest from HA, replication and backup jobs")
	unreferenced := cmd.Flags().Bool("destroy-unreferenced-disks", false,
		"also delete volumes that belong to the guest but are not referenced in its configuration")
	confirm := env.ConfirmFlag(cmd)
	destroy := func(ctx context.Context, c *client.Client, node string, id model.VMID) (string, error) {
		if err := confirm(func() string { return destroyQuestion(ctx, c, id, *purge) }); err != nil {
			return "", err
		}
		return c.DestroyGuest(ctx, node, id, *purge, *unreferenced)
	}
	return guestTask(env, cmd, "deletion", "deleted", destroy)
}

// destroyQuestion names the guest, and what is deleted with it.
func destroyQuestion(ctx context.Context, c *client.Client, id model.VMID, purge bool) string {
	name := "guest " + id.String()
	if g, err := c.Guest(ctx, id); err == nil && g.Name != "" {
		name += " (" + output.OneLine(g.Name) + ")"
	}
	var removed, kept strings.Builder
	references, err := c.GuestReferences(ctx, id)
	if err != nil {
		fmt.Fprintf(&removed, "  - any other settings that refer to it, which cannot be listed: %s\n",
			output.OneLine(err.Error()))
	}
	for _, r := range references {
		list := &removed
		if r.NeedsPurge() && !purge {
			list = &kept
		}
		fmt.Fprintf(list, "  - %s\n", output.OneLine(r.String()))
	}
	question := "Destroying " + name + " deletes:\n  - its disks and snapshots\n" + removed.String()
	if kept.Len() > 0 {
		question += "Only --purge removes:\n" + kept.String()
	}
	return question + "Destroy " + name + "?"
}
