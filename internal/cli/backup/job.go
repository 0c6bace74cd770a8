package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

const jobExample = "  sauh backup job create nightly --all --schedule 21:00 --storage backups --keep-daily 7"

func jobCommand(env *command.Env) *cobra.Command {
	return command.Group("job", "Manage scheduled backups", jobExample+"\n  sauh backup job list",
		jobCreate(env), jobList(env), jobShow(env), jobSet(env), jobRun(env), jobRemove(env))
}

func addJobFlags(cmd *cobra.Command) optionFlags {
	return addOptionFlags(cmd,
		command.Setting{Flag: "schedule", Key: "schedule", Help: "when to run, such as 21:00, 'sat 02:00' or '*/4:00'"},
		command.Setting{Flag: "vmid", Key: "vmid", Help: "comma-separated list of the guests to back up"},
		command.Setting{Flag: "node", Key: "node", Help: "back up only the guests that are on this node"},
		command.Setting{Flag: "comment", Key: "comment", Help: "comment"},
		command.Setting{
			Flag: "disable", Key: "disable", Help: "disable the job; use --disable=false to enable it",
			Bool: true,
		},
		command.Setting{
			Flag: "repeat-missed", Key: "repeat-missed", Help: "catch up on a run that a node has missed",
			Bool: true,
		},
		command.Setting{
			Flag: "notify", Key: "mailnotification",
			Help: "when to notify: always or failure (default: always)",
		},
	)
}

// withEnabled converts --disable to the API's parameter.
func withEnabled(params map[string]string) map[string]string {
	if disable, set := params["disable"]; set {
		params["enabled"] = map[string]string{"0": "1", "1": "0"}[disable]
		delete(params, "disable")
	}
	return params
}

func jobCreate(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "create ID", Short: "Create a backup job", Args: command.Args("ID"),
		Long: "Select the guests with --vmid, --pool or --all. Each run also backs up the cluster's configuration.\n" +
			"The schedule is a Proxmox VE calendar event; 'sauh replication schedule' previews one.",
		Example: jobExample + "\n  sauh backup job create shop --pool shop --schedule 'sat 02:00' --storage backups",
	}
	flags := addJobFlags(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params, err := flags.newParams(cmd, nil)
		if err != nil {
			return err
		}
		if params["schedule"] == "" {
			return command.UsageError(cmd, "specify when the job runs, such as --schedule 21:00")
		}
		params["id"] = args[0]
		if err := c.CreateBackupJob(ctx, withEnabled(params)); err != nil {
			return err
		}
		env.Say("backup job %s created", args[0])
		return nil
	})
	return cmd
}

func jobSet(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set ID", Short: "Update or disable a backup job", Args: command.Args("ID"),
		Long: "The --keep flags together replace the job's retention, and a new selection replaces the old one.",
		Example: "  sauh backup job set nightly --keep-daily 7 --keep-weekly 4\n" +
			"  sauh backup job set nightly --disable\n  sauh backup job set nightly --delete bwlimit",
	}
	flags := addJobFlags(cmd)
	remove := cmd.Flags().StringSlice("delete", nil, "comma-separated list of settings to reset to their defaults")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		params, err := flags.params(cmd)
		if err != nil {
			return err
		}
		if len(params)+len(*remove) == 0 {
			return command.UsageError(cmd, "nothing to change: specify a setting, such as --schedule, or --delete")
		}
		var keys []string
		for _, word := range *remove {
			if slices.Contains(keepRules(), word) {
				return command.UsageError(cmd, "specify the --keep flags that remain, or --delete prune-backups")
			}
			renamed := map[string]string{"notes": "notes-template", "notify": "mailnotification", "disable": "enabled"}
			keys = append(keys, cmp.Or(renamed[word], word))
		}
		if err := c.SetBackupJob(ctx, args[0], withEnabled(params), keys); err != nil {
			return err
		}
		env.Say("backup job %s updated", args[0])
		return nil
	})
	return cmd
}

// jobFields converts a job from the API to text.
func jobFields(env *command.Env, job map[string]any) map[string]string {
	fields := map[string]string{}
	for key, value := range job {
		fields[key] = fieldText(value)
	}
	for _, key := range []string{"next-run", "last-run", "last-success"} {
		if unix, err := strconv.ParseInt(fields[key], 10, 64); err == nil {
			fields[key] = env.FormatTime(unix)
		}
	}
	return fields
}

func fieldText(value any) string {
	var parts []string
	switch v := value.(type) {
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	case []any:
		for _, item := range v {
			parts = append(parts, fieldText(item))
		}
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(v)) {
			parts = append(parts, key+"="+fieldText(v[key]))
		}
	default:
		return fmt.Sprint(v)
	}
	return strings.Join(parts, ",")
}

func jobRow(f map[string]string) []string {
	guests, status := f["vmid"], f["last-status"]
	if f["pool"] != "" {
		guests = "pool " + f["pool"]
	} else if f["all"] == "1" {
		guests = "all"
	}
	if f["exclude"] != "" {
		guests += " except " + f["exclude"]
	}
	if f["node"] != "" {
		guests += " on " + f["node"]
	}
	if f["enabled"] == "0" {
		f["next-run"] = "disabled"
	}
	if f["problem"] != "" {
		status = "cannot run: " + f["problem"]
	}
	target := cmp.Or(f["storage"], f["dumpdir"], "default")
	return []string{f["id"], f["schedule"], guests, target, f["next-run"], cmp.Or(f["last-run"], "never"), status}
}

func jobList(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list", Short: "List backup jobs and their last results", Example: "  sauh backup job list",
		Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		jobs, err := c.BackupJobs(ctx)
		if err != nil {
			return err
		}
		return out.Print(jobs, func(w io.Writer) {
			rows := [][]string{{"ID", "SCHEDULE", "GUESTS", "STORAGE", "NEXT RUN", "LAST RUN", "STATUS"}}
			for _, job := range jobs {
				rows = append(rows, jobRow(jobFields(env, job)))
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func jobShow(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show ID", Short: "Show the settings and the last result of a backup job", Args: command.Args("ID"),
		Example: "  sauh backup job show nightly",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		job, err := c.BackupJob(ctx, args[0])
		if err != nil {
			return err
		}
		return out.Print(job, func(w io.Writer) {
			fields, pairs := jobFields(env, job), []string{"id", args[0]}
			for _, key := range slices.Sorted(maps.Keys(fields)) {
				if key != "id" && key != "type" {
					pairs = append(pairs, key, fields[key])
				}
			}
			output.Fields(w, pairs...)
		})
	})
	return cmd
}

func jobRun(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "run ID", Short: "Run a backup job now and wait for it to finish", Args: command.Args("ID"),
		Example: "  sauh backup job run nightly",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			tasks, err := c.RunBackupJob(ctx, args[0])
			if err != nil {
				return err
			}
			var errs []error
			for _, t := range tasks {
				switch {
				case ctx.Err() != nil:
				case t.UPID != "":
					errs = append(errs, env.WaitTask(ctx, c, t.UPID, "backup on node "+t.Node, nil))
				case t.Node != "":
					errs = append(errs, fmt.Errorf("backup on node %s: %s", t.Node, t.Error))
				default:
					errs = append(errs, errors.New(t.Error))
				}
			}
			if err := cmp.Or(errors.Join(errs...), ctx.Err()); err != nil {
				return err
			}
			env.Say("backup job %s finished", args[0])
			return nil
		}),
	}
}

func jobRemove(env *command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "remove ID", Short: "Delete a backup job, and keep its backups", Args: command.Args("ID"),
		Example: "  sauh backup job remove nightly",
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			if err := c.RemoveBackupJob(ctx, args[0]); err != nil {
				return err
			}
			env.Say("backup job %s removed", args[0])
			return nil
		}),
	}
}

func uncoveredCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "uncovered", Short: "List the guests that no backup job covers", Args: command.Args(),
		Long: "A job that is disabled or cannot run covers no guests. Notes name the disks and mount points that\n" +
			"the backups of the other guests omit.",
		Example: "  sauh backup uncovered",
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		guests, err := c.UncoveredGuests(ctx)
		if err == nil {
			err = noteOmittedVolumes(ctx, env, c, guests)
		}
		if err != nil {
			return err
		}
		return out.Print(guests, func(w io.Writer) {
			rows := [][]string{{"VMID", "TYPE", "NAME"}}
			for _, g := range guests {
				rows = append(rows, []string{g.VMID.String(), g.Type, g.Name})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// noteOmittedVolumes prints a note for each volume that the backup jobs omit. It skips the guests in uncovered, which
// no job backs up.
func noteOmittedVolumes(
	ctx context.Context, env *command.Env, c *client.Client, uncovered []client.UncoveredGuest,
) error {
	jobs, err := c.BackupJobs(ctx)
	if err != nil {
		return err
	}
	noted := map[client.OmittedVolume]bool{}
	for _, job := range jobs {
		omitted, err := c.OmittedVolumes(ctx, fieldText(job["id"]))
		if err != nil {
			return err
		}
		for _, v := range omitted {
			if !noted[v] && !slices.ContainsFunc(uncovered, func(g client.UncoveredGuest) bool {
				return g.VMID == v.VMID
			}) {
				env.Warn(fmt.Sprintf("NOTE: the backups of guest %s omit %s (%s): %s",
					v.VMID, v.Key, v.Volume, v.Reason))
			}
			noted[v] = true
		}
	}
	return nil
}
