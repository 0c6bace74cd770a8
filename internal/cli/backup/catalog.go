package backup

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
)

const exampleBackup = "backups:backup/vm/100/2026-01-02T03:04:05Z"

// filterFlags adds --storage and --node. The returned function completes the filter with the optional VMID argument.
func filterFlags(cmd *cobra.Command, storageHelp string) func(args []string) (client.BackupFilter, error) {
	var f client.BackupFilter
	cmd.Flags().StringVar(&f.Storage, "storage", "", storageHelp)
	cmd.Flags().StringVar(&f.Node, "node", "", "only the backups that this node can reach (default: all nodes)")
	return func(args []string) (_ client.BackupFilter, err error) {
		if len(args) > 0 {
			f.VMID, err = model.ParseVMID(args[0])
		}
		return f, err
	}
}

func warnSkipped(env *command.Env, skipped []error) {
	for _, err := range skipped {
		env.Warn("WARN: " + err.Error())
	}
}

func listBackups(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "list [VMID]", Short: "List the backups in the cluster", Args: command.OptionalArgs(0, "VMID"),
		Long: "The size of a backup in a repository is that of the guest's disks; backups there share their data.\n" +
			"The notes begin with [former] if the guest was destroyed or is in another cluster, " +
			"and with [unassigned] if\n" +
			"it is not known which guest the backup is of. Only the backups of this cluster's guests are pruned.\n" +
			"A node or storage that cannot be reached is reported as a warning.",
		Example: "  sauh backup list\n  sauh backup list 100 --storage backups",
	}
	filter, out := filterFlags(cmd, "only the backups on this storage"), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		f, err := filter(args)
		if err != nil {
			return err
		}
		all, skipped, err := c.Backups(ctx, f)
		if err != nil {
			return err
		}
		warnSkipped(env, skipped)
		return out.Print(all, func(w io.Writer) {
			rows := [][]string{{"BACKUP", "GUEST", "TYPE", "TIME", "SIZE", "NODE", "PROTECTED", "VERIFIED", "NOTES"}}
			for _, b := range all {
				notes, _, _ := strings.Cut(b.Notes, "\n")
				notes = strings.TrimSpace(ownershipLabel(b) + " " + notes)
				rows = append(rows, []string{
					b.ID, output.Number(int(b.VMID)), backupKind(b.Type), env.FormatTime(b.Time),
					units.FormatBytes(b.Size),
					backupNode(b), output.YesNo(b.Protected), verificationLabel(b), notes,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

// ownershipLabel marks a backup that is not known to belong to the guest that now has its ID.
func ownershipLabel(b client.Backup) string {
	switch {
	case b.Former:
		return "[former]"
	case b.Unassigned:
		return "[unassigned]"
	}
	return ""
}

func backupKind(typ string) string {
	return strings.NewReplacer("qemu", "vm", "lxc", "ct").Replace(typ)
}

// describeSize explains the size of a backup in a repository, which shares its stored data with others.
func describeSize(b client.Backup) string {
	if strings.HasPrefix(b.Format, "kopia-") {
		return units.FormatBytes(b.Size) + " (before compression and deduplication)"
	}
	return units.FormatBytes(b.Size)
}

func backupNode(b client.Backup) string {
	if b.Shared {
		return "shared"
	}
	return b.Node
}

func verificationLabel(b client.Backup) string {
	switch v := b.Verification; {
	case v == nil:
		return ""
	case v.Boot != "":
		return v.State + ", boot " + v.Boot
	default:
		return v.State
	}
}

func backupNodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", "", "node that has the backup (default: search all nodes)")
}

func showBackup(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "show BACKUP", Short: "Show a backup and the guest configuration in it", Args: command.Args("BACKUP"),
		Example: "  sauh backup show " + exampleBackup,
	}
	node, out := backupNodeFlag(cmd), env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		b, err := c.FindBackup(ctx, *node, args[0])
		if err != nil {
			return err
		}
		shown := struct {
			client.Backup
			Config  string   `json:"config,omitempty"`
			Omitted []string `json:"omitted,omitempty"`
		}{Backup: b}
		var unreadable error
		if b.Type != "config" {
			shown.Config, unreadable = c.ConfigInBackup(ctx, b.Node, b.ID)
			shown.Omitted = omittedIn(b, shown.Config)
		}
		err = out.Print(shown, func(w io.Writer) {
			verification := verificationLabel(b)
			if verification != "" {
				verification += " (" + env.FormatTime(b.Verification.Time) + ")"
			}
			output.Fields(w, "backup", b.ID, "guest", output.Number(int(b.VMID)), "type", backupKind(b.Type),
				"time", env.FormatTime(b.Time), "format", b.Format, "size", describeSize(b), "node", backupNode(b),
				"encrypted", output.YesNo(b.Encrypted), "protected", output.YesNo(b.Protected), "verified",
				verification)
			printBlock(w, "notes", b.Notes)
			printBlock(w, "not in this backup", strings.Join(shown.Omitted, "\n"))
			printBlock(w, "configuration", shown.Config)
		})
		if unreadable != nil {
			return fmt.Errorf("read the configuration in the backup: %w", unreadable)
		}
		return err
	})
	return cmd
}

// omittedIn describes the disks and mount points in a backup's configuration whose data the backup lacks.
func omittedIn(b client.Backup, config string) (omitted []string) {
	kind := model.VM
	if b.Type == model.CT.Type() {
		kind = model.CT
	}
	saved, err := vzdump.ParseSavedConfig(kind, []byte(config))
	if err != nil {
		return []string{"unknown, because the configuration is invalid: " + err.Error()}
	}
	for _, d := range saved.Missing() {
		omitted = append(omitted, d.String())
	}
	return omitted
}

func printBlock(w io.Writer, title, text string) {
	if text != "" {
		fmt.Fprintf(w, "\n%s:\n", title)
	}
	for line := range strings.Lines(text) {
		fmt.Fprintf(w, "  %s\n", output.OneLine(strings.TrimRight(line, "\r\n")))
	}
}

func setBackup(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "set BACKUP", Short: "Update a backup's notes or protection", Args: command.Args("BACKUP"),
		Example: "  sauh backup set " + exampleBackup + " --protected --notes 'before the upgrade'",
	}
	node := backupNodeFlag(cmd)
	set := command.SettingFlags(cmd.Flags(),
		command.Setting{Flag: "notes", Key: "notes", Help: "notes; an empty text removes them"},
		command.Setting{
			Flag: "protected", Key: "protected", Bool: true,
			Help: "prevent removing and pruning the backup; use --protected=false to allow it",
		})
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		attributes := set.Values(cmd.Flags())
		if len(attributes) == 0 {
			return command.UsageError(cmd, "nothing to change: specify --notes or --protected")
		}
		b, err := c.FindBackup(ctx, *node, args[0])
		if err != nil {
			return err
		}
		if err := c.SetBackup(ctx, b, attributes); err != nil {
			return err
		}
		env.Say("backup %s updated", b.ID)
		return nil
	})
	return cmd
}

func removeBackup(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "remove BACKUP", Short: "Delete a backup", Args: command.Args("BACKUP"),
		Long: "Other backups are not affected, even incremental ones. A repository frees the space during its\n" +
			"maintenance, about a week later. On a terminal, the command asks for confirmation.",
		Example: "  sauh backup remove " + exampleBackup,
	}
	node, confirm := backupNodeFlag(cmd), env.ConfirmFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		b, err := c.FindBackup(ctx, *node, args[0])
		if err == nil {
			err = confirm(func() string { return "Permanently delete the backup " + output.OneLine(b.ID) + "?" })
		}
		if err != nil {
			return err
		}
		if err := c.DeleteVolume(ctx, b.Node, b.ID); err != nil {
			return err
		}
		env.Say("backup %s removed", b.ID)
		return nil
	})
	return cmd
}
