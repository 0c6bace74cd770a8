package storage

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/storage"
)

func storageFree(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "free VOLUME", Short: "Delete a volume", Args: command.Args("VOLUME"),
		Long: `Delete a volume. A disk or a snippet that a guest uses is refused. For an ISO image that guests
use, the command names them and, on a terminal, asks for confirmation. It also asks before it deletes a backup.`,
		Example: "  sauh storage free nas:100/vm-100-disk-1.qcow2",
	}
	node := nodeFlag(cmd)
	confirm := env.ConfirmFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		name, vol, ok := strings.Cut(args[0], ":")
		if !ok || name == "" || vol == "" {
			return command.UsageError(cmd,
				"invalid volume ID %q: expected STORAGE:NAME, as listed by 'sauh storage content STORAGE'", args[0])
		}
		question := ""
		if strings.HasPrefix(vol, storage.Backup+"/") {
			question = "Permanently delete the backup " + args[0] + "?"
		} else if strings.HasPrefix(vol, storage.ISO+"/") {
			// Errors are ignored: a node of an earlier release cannot report which guests use a file, and the deletion
			// reports any other error itself.
			if use, _ := c.FileUse(ctx, *node, args[0]); warnOfUse(env, args[0], use) {
				question = "Delete it anyway?"
			}
		}
		if question != "" {
			if err := confirm(func() string { return question }); err != nil {
				return err
			}
		}
		if err := c.DeleteVolume(ctx, *node, args[0]); err != nil {
			return err
		}
		env.Say("volume %s deleted", args[0])
		return nil
	})
	return cmd
}

// warnOfUse names the guests that use an ISO image, and reports whether there are any.
func warnOfUse(env *command.Env, volume string, use api.FileUse) bool {
	var guests []string
	for _, g := range use.Guests {
		guests = append(guests, strings.TrimSuffix(fmt.Sprintf("guest %s (%s)", g.VMID, g.Name), " ()"))
	}
	if use.Hidden > 0 {
		guests = append(guests, output.Plural(use.Hidden, "guest")+" that you cannot see")
	}
	if len(guests) == 0 {
		return false
	}
	env.Warn(fmt.Sprintf("WARN: %s is used by %s; eject it from their CD-ROM drives, or starting them manually "+
		"will fail",
		volume, strings.Join(guests, ", ")))
	return true
}
