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
)

func replicationCommand(env *command.Env) *cobra.Command {
	return command.Group("replication", "Keep copies of guests' disks on other nodes",
		"  sauh replication add 100 --to n2 --schedule '*/15'\n  sauh replication list",
		replicationAdd(env), replicationSet(env), replicationList(env), replicationStatus(env), replicationRun(env), replicationRemove(env))
}

func replicationAdd(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "add VMID", Short: "Copy a guest's disks to another node, again and again",
		Long: "The first time everything is sent, then what has changed. The disks must be in ZFS pools or directories that both nodes have;\n" +
			"those in directories are copied only while the guest runs.\n" +
			"A schedule is a time as Proxmox VE writes it: */15, 22:30, 'mon..fri 8..18:0/30', daily; or 'every 30s'.",
		Example: "  sauh replication add 100 --to n2 --schedule '*/15' --rate 50", Args: command.Args("VMID"),
	}
	set := command.SettingFlags(cmd.Flags(), append([]command.Setting{{Flag: "to", Key: "target", Help: "the node that keeps the copies (needed)"}}, replicationSettings()...)...)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		guest, err := model.ParseVMID(args[0])
		if err != nil {
			return err
		}
		values := set.Values(cmd.Flags())
		if values["target"] == "" {
			return command.UsageError(cmd, "name the node that is to keep the copies: --to n2")
		}
		all, err := c.Replications(ctx)
		if err != nil {
			return err
		}
		id := freeReplication(all, guest)
		if err := c.AddReplication(ctx, id, values); err != nil {
			return err
		}
		env.Say("replication job %s copies the disks of guest %s to node %s", id, guest, values["target"])
		return nil
	})
	return cmd
}

// replicationSettings are those that can be changed later, too.
func replicationSettings() []command.Setting {
	return []command.Setting{
		{Flag: "schedule", Key: "schedule", Help: "when (default: */15)"},
		{Flag: "rate", Key: "rate", Help: "MB a second at most (default: no limit)"},
		{Flag: "max-loss", Key: "max-loss", Help: "for how many seconds of its work HA may set the guest back (default: until the second sync after the last is due; 0: never without your word)"},
		{Flag: "comment", Key: "comment", Help: "a note"},
	}
}

func replicationSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set JOB", Short: "Change a job, or have it rest", Args: takesJob,
		Example: "  sauh replication set 100-0 --schedule 'every 30s'\n  sauh replication set 100-0 --disable\n  sauh replication set 100-0 --delete rate",
	}
	set := command.SettingFlags(cmd.Flags(), append(replicationSettings(), command.Setting{Flag: "disable", Key: "disable", Help: "have the job rest, until --disable=false", Bool: true})...).WithEditFlags(cmd.Flags())
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		e, err := set.Edit(cmd)
		if err != nil {
			return err
		}
		if err := c.SetReplication(ctx, args[0], e); err != nil {
			return err
		}
		env.Say("replication job %s changed", args[0])
		return nil
	})
	return cmd
}

// takesJob demands the name of a job.
func takesJob(cmd *cobra.Command, args []string) error {
	if err := command.Args("JOB")(cmd, args); err != nil {
		return err
	}
	if _, _, err := pveconf.ParseReplicationID(args[0]); err != nil {
		guest, _, _ := strings.Cut(args[0], "-")
		if _, err := model.ParseVMID(guest); err != nil {
			guest = "100"
		}
		return command.UsageError(cmd, "%q is no replication job: its name is the guest's id and a number, such as %s-0; 'sauh replication list' shows them", args[0], guest)
	}
	return nil
}

// freeReplication is the first name that no job of a guest has.
func freeReplication(all []api.Replication, guest model.VMID) string {
	for n := 0; ; n++ {
		id := fmt.Sprintf("%s-%d", guest, n)
		if !slices.ContainsFunc(all, func(r api.Replication) bool { return r.ID == id }) {
			return id
		}
	}
}

func replicationList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "list", Short: "List the jobs, and how old the copies are", Example: "  sauh replication list", Args: command.Args()}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Replications(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{{"JOB", "FROM", "TO", "SCHEDULE", "LAST SYNC", "LAG", "NEXT SYNC", "DURATION", "SENT", "FAILURES", "STATUS"}}
			for _, r := range all {
				rows = append(rows, replicationRow(env, r))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func replicationRow(env *command.Env, r api.Replication) []string {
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
	case r.Rests != "" && r.State.Error != "":
		status = r.Rests + "; " + r.State.Error
	case r.Rests != "":
		status = r.Rests
	case r.Running:
		status = "running"
	case r.State.Error != "":
		status = r.State.Error
	}
	return []string{r.ID, r.Source, r.Target, cmp.Or(r.Values["schedule"], "*/15"), last, lag, next, took, sent, strconv.Itoa(r.State.Failures), status}
}

func replicationStatus(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "List guests that went on from copies, and where what they had written last is kept", Example: "  sauh replication status", Args: command.Args(),
		Long: "A guest whose node was lost goes on from its disks as they were at the last sync. When the node is back, its own disks are kept under the names in KEPT:\n" +
			"delete them by 'sauh storage free' when nobody needs them any more; then the guest is not listed any longer.",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		all, err := c.Failovers(ctx)
		if err != nil {
			return err
		}
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{{"VMID", "LOST NODE", "GOES ON ON", "SINCE", "AS IT WAS AT", "LOST AT MOST", "KEPT", "CHANGED"}}
			for _, f := range all {
				rows = append(rows, failoverRows(env, f)...)
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func failoverRows(env *command.Env, f api.Failover) (rows [][]string) {
	row := []string{f.Guest.String(), f.From, f.To, env.FormatTime(f.At), env.FormatTime(f.Sync), fmt.Sprintf("%.1fs", f.Lost)}
	if !f.Settled {
		return [][]string{append(row, "its disks, when "+f.From+" is back", "")}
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
		Use: "run JOB", Short: "Run a job now, and wait until the copies are up to date", Example: "  sauh replication run 100-0", Args: takesJob,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			all, err := c.Replications(ctx)
			if err != nil {
				return err
			}
			node := client.LocalNode // which says what is wrong with a job that nobody knows
			for _, r := range all {
				if r.ID == args[0] && r.Source != "" {
					node = r.Source
				}
			}
			upid, err := c.RunReplication(ctx, node, args[0])
			if err != nil {
				return err
			}
			if err := env.WaitTask(ctx, c, upid, "replication "+args[0], nil); err != nil {
				return err
			}
			env.Say("replication %s: the copies are up to date", args[0])
			return nil
		}),
	}
}

func replicationRemove(env *command.Env) *cobra.Command {
	var keep, force bool
	patience := 20 * time.Second // the copies are gone within a few, if the target answers
	cmd := &cobra.Command{
		Use: "remove JOB", Short: "End a job and delete its copies", Example: "  sauh replication remove 100-0", Args: takesJob,
		Long: "The guest's node does it within seconds, or as soon as the target answers; until then the job is listed, and there can be no other to that node.",
	}
	cmd.Flags().BoolVar(&keep, "keep", false, "leave the copies on the target")
	cmd.Flags().BoolVar(&force, "force", false, "forget the job at once, and leave everything that it has made")
	cmd.Flags().DurationVar(&patience, "timeout", patience, "how long to wait until it is gone; it goes later all the same")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		if err := c.RemoveReplication(ctx, args[0], keep, force); err != nil {
			return err
		}
		left, there, err := stillThere(ctx, c, args[0], patience)
		switch {
		case errors.Is(err, model.ErrForbidden): // to look at jobs takes another right
			env.Say("replication job %s is being removed", args[0])
		case err != nil:
			return err
		case !there:
			env.Say("replication job %s is removed", args[0])
		default:
			env.Say("replication job %s is being removed, and is listed until that is done: %s", args[0], cmp.Or(left.State.Error, "what it does now comes to its end first"))
		}
		return nil
	})
	return cmd
}

// stillThere waits until a job that is being removed is gone, and returns it if it is there after that time.
func stillThere(ctx context.Context, c *client.Client, id string, patience time.Duration) (job api.Replication, there bool, err error) {
	const pace = 200 * time.Millisecond // the node looks for jobs once a second
	for deadline := time.Now().Add(patience); ; {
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
		select {
		case <-ctx.Done():
			return job, false, ctx.Err()
		case <-time.After(pace):
		}
	}
}
