package vm

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
)

func vmCloudInit(env guestEnv) *cobra.Command {
	cmd := &cobra.Command{
		Use: "cloudinit VMID [user|network|meta]", Short: "Show a guest's cloud-init configuration",
		Long: `Without a file name, list the cloud-init options and those that changed since the guest started.
With a file name, print that file as it will be generated at the next start, without the password.

Create the cloud-init drive with 'sauh vm set VMID --set scsi9=STORAGE:cloudinit'. It is regenerated
at every start.`,
		Example: "  sauh vm set 100 --set ciuser=ann --set ipconfig0=ip=dhcp\n  sauh vm cloudinit 100\n" +
			"  sauh vm cloudinit 100 user",
	}
	cmd.Args = command.OptionalArgs(1, "VMID", "FILE")
	out := env.OutputFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		kind := ""
		if len(args) > 1 {
			kind = args[1]
		}
		if len(args) > 1 && !slices.Contains([]string{"user", "network", "meta"}, kind) {
			return command.UsageError(cmd, "unknown cloud-init file %q: use user, network or meta", kind)
		}
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			if kind != "" {
				text, err := c.CloudInitText(ctx, node, id, kind)
				if err != nil {
					return err
				}
				return out.Print(text, func(w io.Writer) { fmt.Fprint(w, text) })
			}
			rows, err := c.CloudInitRows(ctx, node, id)
			if err != nil {
				return err
			}
			shown := make([]pending.Row, len(rows))
			for i, r := range rows {
				shown[i] = pending.Row{Key: r.Key, Value: r.Value, Pending: r.Pending, Delete: r.Delete}
			}
			return out.Print(pendingJSON(shown), func(w io.Writer) {
				printPending(w, shown, "CURRENT", fmt.Sprintf("guest %d has no cloud-init options", id))
			})
		})(cmd, args[:1])
	}
	return cmd
}
