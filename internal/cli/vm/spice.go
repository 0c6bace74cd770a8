package vm

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

func vmSPICE(env guestEnv) *cobra.Command {
	var proxy string
	cmd := &cobra.Command{
		Use: "spice VMID [FILE]", Short: "Create a connection file for a guest's SPICE display",
		Long: "Open the file with remote-viewer within " + access.SPICELifetime.String() + ".\n" +
			"Without FILE, it is written to standard output. The guest's display (vga) must be qxl or virtio.",
		Example: "  sauh vm spice 100 web.vv && remote-viewer web.vv\n" +
			"  ssh root@n1 sauh vm spice 100 | remote-viewer -",
		Args: command.OptionalArgs(1, "VMID", "FILE"),
	}
	cmd.Flags().StringVar(&proxy, "proxy", "",
		"name or address of the node that the viewer connects to (default: the node you logged in to, or the guest's)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
			config, err := c.SPICEProxy(ctx, node, id, proxy)
			if err != nil {
				return err
			}
			if len(args) == 1 {
				_, err = env.Stdout.Write(config.File())
				return err
			}
			if err := os.WriteFile(args[1], config.File(), 0o600); err != nil {
				return fmt.Errorf("save connection file: %w", err)
			}
			env.Say("saved %s; open it with remote-viewer within %s", args[1], access.SPICELifetime)
			return nil
		})(cmd, args[:1])
	}
	return cmd
}
