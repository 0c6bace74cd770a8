package cluster

import (
	"context"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func nodeDrain(env *command.Env) *cobra.Command {
	o := api.DrainOptions{Parallel: 3}
	cmd := &cobra.Command{
		Use: "drain NODE", Short: "Live-migrate all running guests off a node",
		Long: `The node enters maintenance mode and accepts no guests until you run 'sauh ha maintenance off NODE'.
HA resources then migrate back; other guests stay on their new nodes.

The guests that are fastest to migrate go first, together with their local disks. Containers are
restarted, but only on a node that has checked that it can start them. Stopped guests stay on the node.

Guests that cannot leave keep running. The command fails if a guest remains or is down afterwards, and
names each with the reason.`,
		Example: "  sauh node drain n2\n  sauh node drain n2 --parallel 2 --bandwidth 500", Args: command.Args("NODE"),
	}
	cmd.Flags().IntVar(&o.Parallel, "parallel", o.Parallel, "maximum number of concurrent migrations")
	cmd.Flags().Int64Var(&o.BandwidthMiB, "bandwidth", 0,
		"total bandwidth limit for all migrations in MiB/s; 0 means no limit")
	cmd.Flags().Int64Var(&o.MemoryMiB, "memory", 0,
		"maximum total memory of concurrently migrating guests in MiB; 0 means no limit")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if o.Parallel < 1 || o.BandwidthMiB < 0 || o.MemoryMiB < 0 {
			return command.UsageError(cmd,
				"--parallel must be at least 1, and --bandwidth and --memory must not be negative")
		}
		upid, err := c.DrainNode(ctx, args[0], o)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "drain of node "+args[0], nil); err != nil {
			return err
		}
		env.Say("node %s drained; it stays in maintenance mode until you run 'sauh ha maintenance off %s'",
			args[0], args[0])
		return nil
	})
	return cmd
}
