package storage

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func storageCopy(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "copy VOLUME TARGET", Short: "Copy a disk volume under a new name, or to another storage or node",
		Long: "TARGET is the ID of the new volume. The copy has no snapshots, and is not attached to a guest.",
		Example: "  sauh storage copy tank:vm-100-disk-0 tank:vm-101-data --target-node n2\n" +
			"  sauh storage copy tank:vm-100-disk-0 nas:101/vm-101-data.qcow2",
		Args: command.Args("VOLUME", "TARGET"),
	}
	node := nodeFlag(cmd)
	targetNode := cmd.Flags().String("target-node", "", "node that gets the copy (default: the node of the source)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if name, volume, _ := strings.Cut(args[0], ":"); name == "" || volume == "" {
			return command.UsageError(cmd, "invalid volume ID %q: expected STORAGE:NAME, as listed by "+
				"'sauh storage content STORAGE'", args[0])
		}
		upid, err := c.CopyVolume(ctx, *node, api.VolumeCopy{Volume: args[0], Target: args[1], TargetNode: *targetNode})
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "copy of "+args[0], nil); err != nil {
			return err
		}
		env.Say("%s copied to %s", args[0], args[1])
		return nil
	})
	return cmd
}
