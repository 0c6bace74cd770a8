package storage

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func replicationSchedule(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "schedule SCHEDULE", Short: "Show the next runs of a schedule", Args: command.Args("SCHEDULE"),
		Example: "  sauh replication schedule 'mon..fri 8..18:0/30' --count 5",
	}
	count, out := cmd.Flags().Int("count", 10, "number of runs to show, at most 100"), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if *count < 1 || *count > 100 {
			return command.UsageError(cmd, "--count must be between 1 and 100")
		}
		runs, err := c.NextRuns(ctx, args[0], *count)
		if err != nil {
			return err
		}
		if len(runs) == 0 {
			return fmt.Errorf("schedule %q has no future run time; check its date", args[0])
		}
		return out.Print(runs, func(w io.Writer) {
			rows := [][]string{{"TIME", "UTC"}}
			for _, run := range runs {
				rows = append(rows, []string{env.FormatTime(run.Timestamp), run.UTC})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}
