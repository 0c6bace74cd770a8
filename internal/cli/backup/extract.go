package backup

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/host/sys"
)

func extractCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "extract VOLUME FILE", Short: "Save a backup of the cluster configuration to a file",
		Long: "'sauh cluster restore' reads the file. FILE must not exist; use - for standard output. A backup from\n" +
			"a repository contains the cluster's secrets, and one from an unencrypted storage does not.",
		Example: "  sauh backup extract backups:backup/config/0/2026-01-02T03:04:05Z /root/cluster.gz",
		Args:    command.Args("VOLUME", "FILE"),
	}
	node := cmd.Flags().String("node", client.LocalNode, "node that reads the storage")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		file := args[1]
		if _, tty := output.Terminal(env.Stdout); file == "-" && tty {
			return command.UsageError(cmd, "a backup is not text; redirect standard output, or specify a file")
		}
		if _, err := os.Lstat(file); err == nil && file != "-" {
			return fmt.Errorf("%s exists; specify another file, or delete it first", file)
		}
		b, err := c.ExtractClusterBackup(ctx, *node, args[0])
		if err != nil {
			return err
		}
		if file == "-" {
			_, err := env.Stdout.Write(b.Data)
			return err
		}
		if err := sys.WriteFile(file, b.Data); err != nil {
			return err
		}
		env.Say("configuration saved to %s; 'sauh cluster restore' rebuilds a lost cluster from it", file)
		return nil
	})
	return cmd
}
