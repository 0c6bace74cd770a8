package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
)

func pruneBackups(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "prune [VMID]", Short: "Delete the backups that a retention does not keep",
		Args: command.OptionalArgs(0, "VMID"),
		Long: "The rules apply to each guest, from --keep-last to --keep-yearly. Each rule keeps the newest " +
			"backup of\n" +
			"as many periods as it names, and skips the periods in which an earlier rule keeps one. Without rules,\n" +
			"the storage's prune-backups setting applies. Protected backups and renamed archives are always kept.\n" +
			"On a terminal, the command names the backups and asks for confirmation.",
		Example: "  sauh backup prune --storage backups --keep-daily 7 --keep-weekly 4 --dry-run\n" +
			"  sauh backup prune 100 --storage backups --keep-last 3",
	}
	filter, out := filterFlags(cmd, "storage to prune (required)"), env.OutputFlag(cmd)
	dryRun := cmd.Flags().Bool("dry-run", false, "only show what would be deleted")
	kind := cmd.Flags().String("type", "", "only backups of this type: vm, ct or config")
	rules, confirm := retentionFlags(cmd), env.ConfirmFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		f, err := filter(args)
		types := map[string]string{"": "", "vm": "qemu", "qemu": "qemu", "ct": "lxc", "lxc": "lxc", "config": "config"}
		typ, known := types[*kind]
		switch {
		case err != nil:
			return err
		case f.Storage == "":
			return command.UsageError(cmd, "%s needs --storage", cmd.CommandPath())
		case !known:
			return command.UsageError(cmd, "invalid type %q: use vm, ct or config", *kind)
		}
		places, skipped, err := c.BackupPlaces(ctx, f)
		if err != nil {
			return err
		}
		warnSkipped(env, skipped)
		prune := client.Prune{Retention: rules(), Type: typ, VMID: f.VMID}
		marks, failures := []client.PruneMark{}, []error{}
		for _, at := range places {
			planned, err := c.PlanPrune(ctx, at, prune)
			if err == nil && !*dryRun && countRemoved(planned) > 0 {
				if err = confirm(func() string { return pruneQuestion(planned) }); err == nil {
					err = pruneAt(ctx, env, c, at, prune)
				}
			}
			if err == nil {
				marks = append(marks, planned...)
			} else if len(places) > 1 {
				err = fmt.Errorf("node %s: %w", at.Node, err)
			}
			failures = append(failures, err)
		}
		if !slices.Contains(failures, nil) {
			return failures[0]
		}
		return errors.Join(append(failures, out.Print(marks, func(w io.Writer) {
			printMarks(env, w, marks, *dryRun)
		}))...)
	})
	return cmd
}

// retentionFlags adds the --keep flags. The returned function formats them as a value of prune-backups.
func retentionFlags(cmd *cobra.Command) func() string {
	names := keepRules()
	for i, what := range []string{"", "hours", "days", "weeks", "months", "years"} {
		help := "keep one backup for each of the last `N` " + what + " that have backups"
		if what == "" {
			help = "keep the last `N` backups"
		}
		cmd.Flags().Uint(names[i], 0, help)
	}
	return func() string {
		var rules []string
		for _, name := range names {
			if f := cmd.Flags().Lookup(name); f.Changed {
				rules = append(rules, name+"="+f.Value.String())
			}
		}
		return strings.Join(rules, ",")
	}
}

func pruneAt(ctx context.Context, env *command.Env, c *client.Client, at client.BackupPlace, p client.Prune) error {
	upid, err := c.StartPrune(ctx, at, p)
	if err != nil {
		return err
	}
	return env.WaitTask(ctx, c, upid, "pruning "+at.Storage, nil)
}

func pruneQuestion(marks []client.PruneMark) string {
	var b strings.Builder
	for _, m := range marks {
		if m.Mark == "remove" {
			fmt.Fprintf(&b, "  %s\n", output.OneLine(m.ID))
		}
	}
	return b.String() + "Permanently delete " + output.Plural(countRemoved(marks), "backup") + "?"
}

func countRemoved(marks []client.PruneMark) (n int) {
	for _, m := range marks {
		if m.Mark == "remove" {
			n++
		}
	}
	return n
}

func printMarks(env *command.Env, w io.Writer, marks []client.PruneMark, dryRun bool) {
	rows := [][]string{{"BACKUP", "GUEST", "TIME", "NODE", "MARK"}}
	for _, m := range marks {
		rows = append(rows, []string{m.ID, output.Number(int(m.VMID)), env.FormatTime(m.Time), m.Node, m.Mark})
	}
	output.Table(w, rows...)
	result := "removed"
	if dryRun {
		result = "would be removed"
	}
	removed := countRemoved(marks)
	fmt.Fprintf(w, "%s %s, %d kept\n", output.Plural(removed, "backup"), result, len(marks)-removed)
}
