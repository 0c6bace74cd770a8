package storage

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// synchronousRow is the row of a synchronous job in `sauh replication list`.
func synchronousRow(env *command.Env, r api.Replication) []string {
	last, lag := "never", ""
	if r.State.Sync != 0 {
		last, lag = env.FormatTime(r.State.Sync), time.Since(time.Unix(r.State.Sync, 0)).Round(time.Second).String()
	}
	if r.State.Synchronous.Status == model.SyncInSync {
		lag = "0s" // regardless of clock skew between the nodes
	}
	failures := strconv.Itoa(r.State.Failures)
	return []string{r.ID, r.Source, r.Target, synchronousMode(r), last, lag, "", "", "", failures, synchronousStatus(r)}
}

func synchronousMode(r api.Replication) string {
	if slices.Contains([]string{"1", "on", "yes", "true"}, strings.ToLower(r.Values["strict"])) {
		return pveconf.ModeSync + ",strict"
	}
	return pveconf.ModeSync
}

// synchronousStatus begins with the replica's status, followed by the reasons.
func synchronousStatus(r api.Replication) string {
	parts := []string{r.State.Synchronous.Status}
	if r.State.Synchronous.Paused {
		parts = append(parts, "strict mode has paused the guest")
	}
	parts = append(parts, r.IdleReason, r.State.Error)
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), "; ")
}

// printSynchronous adds a table of the synchronous jobs, if there are any.
func printSynchronous(w io.Writer, jobs []api.Replication) {
	rows := [][]string{{"JOB", "FROM", "TO", "MODE", "STATUS"}}
	for _, r := range jobs {
		if r.Synchronous() {
			rows = append(rows, []string{r.ID, r.Source, r.Target, synchronousMode(r), synchronousStatus(r)})
		}
	}
	if len(rows) > 1 {
		fmt.Fprintln(w)
		output.Table(w, rows...)
	}
}

func replicationVerify(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "verify JOB", Short: "Compare a guest's disks with their synchronous replicas",
		Example: "  sauh replication verify 100-0", Args: jobArg,
		Long: "Both nodes read all replicated disks while the guest keeps running. If blocks differ, the command\n" +
			"fails and the job resyncs the replica.",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			node, err := jobNode(ctx, c, args[0])
			if err != nil {
				return err
			}
			upid, err := c.VerifyReplication(ctx, node, args[0])
			if err != nil {
				return err
			}
			if err := env.WaitTask(ctx, c, upid, "verification of replication job "+args[0], nil); err != nil {
				return err
			}
			env.Say("replication job %s: the replicas match the guest's disks", args[0])
			return nil
		}),
	}
}
