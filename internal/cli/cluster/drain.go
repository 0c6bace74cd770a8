package cluster

import (
	"context"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
)

func nodeDrain(env *command.Env) *cobra.Command {
	o := api.EmptyOptions{Parallel: 3}
	cmd := &cobra.Command{
		Use: "drain NODE", Short: "Have all guests that run on a node leave it while they run, and none come",
		Long: "The node is in maintenance from then on, until 'sauh ha maintenance off NODE'; HA resources return after that, others stay where they are.\n" +
			"The quickest guests leave first, and take along disks that only the node has. What cannot leave is named at the end, and goes on running. Guests that are off stay.",
		Example: "  sauh node drain n2\n  sauh node drain n2 --parallel 2 --bandwidth 500", Args: command.Args("NODE"),
	}
	cmd.Flags().IntVar(&o.Parallel, "parallel", o.Parallel, "how many guests move at once")
	cmd.Flags().Int64Var(&o.BandwidthMiB, "bandwidth", 0, "MiB a second that all moves together may send; 0 for no bound")
	cmd.Flags().Int64Var(&o.MemoryMiB, "memory", 0, "MiB of memory that the guests may have which move at once; 0 for no bound")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if o.Parallel < 1 || o.BandwidthMiB < 0 || o.MemoryMiB < 0 {
			return command.UsageError(cmd, "--parallel is at least 1, and --bandwidth and --memory are not negative")
		}
		upid, err := c.EmptyNode(ctx, args[0], o)
		if err != nil {
			return err
		}
		if err := env.WaitTask(ctx, c, upid, "drain of node "+args[0], nil); err != nil {
			return err
		}
		env.Say("no guest runs on %s any more; it stays in maintenance until 'sauh ha maintenance off %s'", args[0], args[0])
		return nil
	})
	return cmd
}
