package storage

import (
	"cmp"
	"context"
	"errors"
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
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/wait"
)

func replicationCommand(env *command.Env) *cobra.Command {
	return command.Group("replication", "Manage storage replication",
		"  sauh replication add 100 --to n2\n  sauh replication list",
		replicationAdd(env), replicationSet(env), replicationList(env), replicationStatus(env), replicationRun(env),
		replicationVerify(env), replicationRemove(env), replicationSchedule(env))
}

func replicationAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add VMID", Short: "Create a replication job",
		Long: `A job is synchronous by default: each flushed write reaches both nodes before the guest sees it
succeed, so a failover loses no data. The disks must be on ZFS, LVM, LVM-thin or directory storages
that exist on both nodes. If the replica fails, the guest continues with one copy, or is paused if the
job is --strict. A new job reboots a running container with volumes on ZFS, LVM-thin or a local XFS.

With --schedule or --max-loss, the job is scheduled, and a failover loses all writes since its last
sync. This requires ZFS or directory storages. The schedule is a Proxmox VE calendar event (*/15,
22:30, 'mon..fri 8..18:0/30', daily) or an interval ('every 30s').`,
		Example: "  sauh replication add 100 --to n2\n" +
			"  sauh replication add 101 --to n2 --schedule '*/15' --rate 50",
		Args: command.Args("VMID"),
	}
	set := command.SettingFlags(cmd.Flags(), append([]command.Setting{
		{Flag: "to", Key: "target", Help: "target node for the replicas (default: one that could run the guest)"},
		{
			Flag: "mode", Key: "mode",
			Help: "sync or scheduled (default: sync, unless --schedule or --max-loss is given)",
		},
	}, replicationSettings()...)...)
	moveTo := cmd.Flags().String("move-to", "",
		"move the disks from shared storages to this local storage, and wait for the first sync")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		guest, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		values := set.Values(cmd.Flags())
		job, err := addReplication(ctx, c, guest, *moveTo, values)
		if err != nil {
			return err
		}
		if job.UPID != "" {
			if err := env.WaitTask(ctx, c, job.UPID, "setup of replication job "+job.ID, nil); err != nil {
				return err
			}
		}
		env.Say("replication job %s created: guest %s is replicated to node %s", job.ID, guest, job.Target)
		if job.UPID == "" && values["schedule"] == "" && values["max-loss"] == "" {
			env.Say("the guest can fail over once the replica is in sync; wait for that with 'sauh replication run "+
				"%s' while the guest runs", job.ID)
		}
		return nil
	})
	return cmd
}

// addReplication uses Proxmox VE's API method, unless the server has to choose the target or move the disks.
func addReplication(
	ctx context.Context, c *client.Client, guest model.VMID, moveTo string, values map[string]string,
) (api.NewReplication, error) {
	if moveTo != "" || values["target"] == "" {
		return c.SetUpReplication(ctx, guest, moveTo, values)
	}
	all, err := c.Replications(ctx)
	job := api.NewReplication{ID: freeJobID(all, guest), Target: values["target"]}
	if err != nil {
		return job, err
	}
	return job, c.AddReplication(ctx, job.ID, values)
}

// replicationSettings returns the settings that can also be changed later.
func replicationSettings() []command.Setting {
	return []command.Setting{
		{
			Flag: "schedule", Key: "schedule",
			Help: "schedule of a scheduled job; a failover loses the writes since the last sync",
		},
		{Flag: "rate", Key: "rate", Help: "rate limit in MB/s (default: no limit)"},
		{
			Flag: "max-loss", Key: "max-loss", Help: "maximum data loss in seconds that HA accepts on failover; " +
				"0 allows manual failover only (default: two schedule intervals, at least 60)",
		},
		{Flag: "strict", Key: "strict", Bool: true, Help: "with mode sync, pause the guest if its replica fails"},
		{Flag: "comment", Key: "comment", Help: "comment"},
	}
}

func replicationSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set JOB", Short: "Update or disable a replication job", Args: jobArg,
		Long: "After a change of the mode, the guest cannot fail over until the job has synced in its new " +
			"mode. Both\n" +
			"nodes must be online for that change.",
		Example: "  sauh replication set 100-0 --mode sync\n  sauh replication set 100-0 --mode scheduled --schedule " +
			"'*/5'\n" +
			"  sauh replication set 100-0 --schedule 'every 30s'\n  sauh replication set 100-0 --disable\n" +
			"  sauh replication set 100-0 --delete rate\n  sauh replication set 101-0 --strict=false",
	}
	set := command.SettingFlags(cmd.Flags(), append(replicationSettings(),
		command.Setting{Flag: "mode", Key: "mode", Help: "sync, or scheduled together with --schedule or --max-loss"},
		command.Setting{
			Flag: "disable", Key: "disable", Help: "disable the job; use --disable=false to enable it", Bool: true,
		},
	)...).WithEditFlags(cmd.Flags())
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.Edit(cmd)
		if err != nil {
			return err
		}
		if err := c.SetReplication(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("replication job %s updated", args[0])
		return nil
	})
	return cmd
}

// jobArg requires a job ID as the argument.
func jobArg(cmd *cobra.Command, args []string) error {
	if err := command.Args("JOB")(cmd, args); err != nil {
		return err
	}
	if _, _, err := pveconf.ParseReplicationID(args[0]); err != nil {
		guest, _, _ := strings.Cut(args[0], "-")
		if _, err := model.ParseVMID(guest); err != nil {
			guest = "100"
		}
		return command.UsageError(cmd, "invalid replication job ID %q: expected VMID-NUMBER, such as %s-0; "+
			"run 'sauh replication list' to list the jobs", args[0], guest)
	}
	return nil
}

// freeJobID returns the first unused job ID of a guest.
func freeJobID(all []api.Replication, guest model.VMID) string {
	for n := 0; ; n++ {
		id := fmt.Sprintf("%s-%d", guest, n)
		if !slices.ContainsFunc(all, func(r api.Replication) bool { return r.ID == id }) {
			return id
		}
	}
}

func replicationList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List replication jobs and their lag", Example: "  sauh replication list",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Replications(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{
				{
					"JOB", "FROM", "TO", "SCHEDULE", "LAST SYNC", "LAG", "NEXT SYNC", "DURATION", "SENT", "FAILURES",
					"STATUS",
				},
			}
			for _, r := range all {
				rows = append(rows, replicationRow(env, r))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func replicationRow(env *command.Env, r api.Replication) []string {
	if r.Synchronous() {
		return synchronousRow(env, r)
	}
	last, lag, took, sent := "never", "", "", ""
	if r.State.Sync != 0 {
		last, lag = env.FormatTime(r.State.Sync), time.Since(time.Unix(r.State.Sync, 0)).Round(time.Second).String()
		took, sent = fmt.Sprintf("%.1fs", r.State.Seconds), units.FormatBytes(r.State.Bytes)
	}
	next := ""
	if r.Next != 0 {
		next = env.FormatTime(r.Next)
	}
	status := "OK"
	switch {
	case r.IdleReason != "" && r.State.Error != "":
		status = r.IdleReason + "; " + r.State.Error
	case r.IdleReason != "":
		status = r.IdleReason
	case r.Running:
		status = "running"
	case r.State.Error != "":
		status = r.State.Error
	}
	return []string{
		r.ID, r.Source, r.Target, cmp.Or(r.Values["schedule"], "*/15"), last, lag, next, took, sent,
		strconv.Itoa(r.State.Failures), status,
	}
}

func replicationStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "List failovers to replicas, and the status of synchronous jobs",
		Example: "  sauh replication status", Args: command.Args(),
		Long: "After a failover, a guest runs from its replicas, which reflect the last sync. When the failed node\n" +
			"returns, the guest's original disks are retained under the names in the KEPT column. Delete them\n" +
			"with 'sauh storage free' when you no longer need them; the guest is then removed from this list.\n\n" +
			"A second table has the synchronous jobs, if there are any. For them as JSON, use 'sauh replication list'.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Failovers(ctx)
		if err != nil {
			return err
		}
		jobs, err := c.Replications(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{{"VMID", "FAILED NODE", "NEW NODE", "SINCE", "LAST SYNC", "MAX LOSS", "KEPT", "CHANGED"}}
			for _, f := range all {
				rows = append(rows, failoverRows(env, f)...)
			}
			output.Table(w, rows...)
			printSynchronous(w, jobs)
		})
	})
	return cmd
}

func failoverRows(env *command.Env, f api.Failover) (rows [][]string) {
	row := []string{
		f.Guest.String(), f.From, f.To, env.FormatTime(f.At), env.FormatTime(f.Sync), fmt.Sprintf("%.1fs", f.Lost),
	}
	switch {
	case f.Synchronous && f.Lost == 0:
		return [][]string{append(row[:len(row)-1], "none", "nothing; the disks on "+f.From+" become the replica", "")}
	case f.Synchronous: // the old volumes keep their names, and are not overwritten
		for _, volume := range f.Volumes {
			rows = append(rows, append(slices.Clone(row), volume+" on "+f.From, "unknown"))
		}
		return rows
	case !f.Settled:
		return [][]string{append(row, "pending until "+f.From+" returns", "")}
	}
	for _, k := range f.Kept {
		changed := "unknown"
		if k.Bytes >= 0 {
			changed = units.FormatBytes(k.Bytes)
		}
		rows = append(rows, append(slices.Clone(row), k.Volume, changed))
	}
	return rows
}

func replicationRun(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "run JOB", Short: "Run a replication job now and wait for it to finish",
		Example: "  sauh replication run 100-0", Args: jobArg,
		Long: "For a synchronous job, the command waits until the replica is in sync.",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			node, err := jobNode(ctx, c, args[0])
			if err != nil {
				return err
			}
			upid, err := c.RunReplication(ctx, node, args[0])
			if err != nil {
				return err
			}
			if err := env.WaitTask(ctx, c, upid, "replication job "+args[0], nil); err != nil {
				return err
			}
			env.Say("replication job %s: replicas are up to date", args[0])
			return nil
		}),
	}
}

// jobNode returns the node of a job's guest. For an unknown job it returns the local node, which reports the error.
func jobNode(ctx context.Context, c *client.Client, id string) (string, error) {
	all, err := c.Replications(ctx)
	for _, r := range all {
		if r.ID == id && r.Source != "" {
			return r.Source, nil
		}
	}
	return client.LocalNode, err
}

func replicationRemove(env *command.Env) *cobra.Command {
	var keep, force bool
	timeout := 20 * time.Second // the replicas are deleted within seconds if the target responds
	cmd := &cobra.Command{
		Use: "remove JOB", Short: "Delete a replication job and its replicas",
		Example: "  sauh replication remove 100-0", Args: jobArg,
		Long: "The guest's node removes the job within seconds, or as soon as the target node is reachable. Until\n" +
			"then, the job remains listed and the guest cannot have another job to that node.",
	}
	cmd.Flags().BoolVar(&keep, "keep", false, "keep the replicas on the target node")
	cmd.Flags().BoolVar(&force, "force", false, "remove the job immediately, without any cleanup")
	cmd.Flags().DurationVar(&timeout, "timeout", timeout,
		"how long to wait for the removal, which continues in the background afterwards")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.RemoveReplication(ctx, args[0], keep, force); err != nil {
			return err
		}
		job, exists, err := awaitRemoval(ctx, c, args[0], timeout)
		switch {
		case errors.Is(err, model.ErrForbidden): // listing jobs requires another privilege
			env.Say("replication job %s is being removed", args[0])
		case err != nil:
			return err
		case !exists:
			env.Say("replication job %s removed", args[0])
		default:
			env.Say("replication job %s is being removed and remains listed until then: %s",
				args[0], cmp.Or(job.State.Error, "waiting for its current operation to finish"))
		}
		return nil
	})
	return cmd
}

// awaitRemoval waits until a job has been removed. It returns the job if it still exists after the timeout.
func awaitRemoval(
	ctx context.Context, c *client.Client, id string, timeout time.Duration,
) (job api.Replication, exists bool, err error) {
	const interval = 200 * time.Millisecond // the node looks for jobs once a second
	for deadline := time.Now().Add(timeout); ; {
		all, err := c.Replications(ctx)
		if err != nil {
			return job, false, err
		}
		i := slices.IndexFunc(all, func(r api.Replication) bool { return r.ID == id })
		switch {
		case i < 0:
			return job, false, nil
		case !time.Now().Before(deadline):
			return all[i], true, nil
		}
		if !wait.Sleep(ctx, interval) {
			return job, false, ctx.Err()
		}
	}
}
