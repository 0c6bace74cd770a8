package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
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

func restoreCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore VOLUME [VMID]",
		Short: "Restore a guest from a backup",
		Args:  command.OptionalArgs(1, "VOLUME", "VMID"),
		Long: `Restore a VM or a container. VOLUME is a backup as shown by 'sauh backup list', or the path of an archive on
the node. Without VMID, the guest gets the ID that it had.

An existing guest with that ID must be stopped. It is replaced only after all data has been restored and
verified, so the storage needs space for both. Its snapshots are deleted, and disks that the backup does not
contain are kept as unused. On a terminal, the command asks for confirmation; elsewhere it requires --force.

If the guest no longer exists, it also gets back its port forwards, pool, backup and replication jobs, HA resource
and HA rules, as far as you may set them. The task names the rest. A copy of an existing guest gets none of them.`,
		Example: "  sauh backup restore backups:backup/vm/100/2026-01-02T03:04:05Z\n" +
			"  sauh backup restore /mnt/old/vzdump-qemu-100-2026_01_02-03_04_05.vma.zst 200 --storage nas --unique",
	}
	var r api.GuestRestoreRequest
	f := cmd.Flags()
	node := f.String("node", "", "node to restore on (default: that of the existing guest, or this node)")
	f.StringVar(&r.Storage, "storage", "", "storage for all disks (default: the storage that each disk was on)")
	f.StringVar(&r.Pool, "pool", "", "add the guest to this pool (default: yours, if you may create guests only there)")
	f.BoolVar(&r.Unique, "unique", false, "generate new MAC addresses and a new SMBIOS UUID")
	f.BoolVar(&r.Start, "start", false, "start the guest afterwards")
	f.BoolVar(&r.HAManaged, "ha", false, "make the guest HA-managed")
	f.BoolVar(&r.GuestOnly, "guest-only", false, "do not restore the guest's port forwards, pool, jobs and HA settings")
	f.BoolVar(&r.Force, "force", false, "replace an existing guest without asking")
	f.BoolVarP(&r.Force, "yes", "y", false, "same as --force")
	limit := f.Uint32("bwlimit", 0,
		"bandwidth limit in KiB/s; 0 means no limit (default: that of the storages or the cluster)")
	lenient := f.Bool("ignore-unpack-errors", false, "skip files of a container's archive that cannot be created")
	set := f.StringArray("set", nil, "override a guest option as KEY=VALUE; can be repeated")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) (err error) {
		if r.Archive, r.Kind, r.VMID, err = restoreTarget(cmd, args); err != nil {
			return err
		}
		if r.Params, err = overrides(cmd, r.Kind, *set); err != nil {
			return err
		}
		if *lenient && r.Kind != model.CT {
			return command.UsageError(cmd, "--ignore-unpack-errors applies only to containers")
		}
		r.Container = &api.ContainerSource{IgnoreUnpackErrors: *lenient}
		if r.Bandwidth.KiB = int64(*limit); *limit == 0 && f.Changed("bwlimit") {
			r.Bandwidth.KiB = api.NoLimit
		}
		if len(args) == 1 {
			if err := checkSameGuest(ctx, c, *node, r); err != nil {
				return err
			}
		}
		return runRestore(ctx, env, c, *node, r)
	})
	return cmd
}

// backupName finds the type and the guest ID in the name of an archive or of a backup in a repository.
var backupName = regexp.MustCompile(`(?:vzdump-(qemu|lxc|openvz)-(\d+)-[^/]*|:backup/(vm|ct)/(\d+)/[^/]+)$`)

// restoreTarget reads the arguments of a restore.
func restoreTarget(cmd *cobra.Command, args []string) (archive string, kind model.GuestKind, id model.VMID, err error) {
	archive, kind, number := args[0], model.CT, ""
	if _, err := os.Stat(archive); err == nil {
		if archive, err = filepath.Abs(archive); err != nil {
			return "", "", 0, err
		}
	}
	m := backupName.FindStringSubmatch(archive)
	if m != nil {
		number = m[2] + m[4]
	}
	if m != nil && m[3] == "vm" || strings.Contains(path.Base(archive), ".vma") {
		kind = model.VM
	}
	switch {
	case strings.Contains(archive, "backup/config/") || strings.HasSuffix(archive, ".dump"):
		return "", "", 0, command.UsageError(cmd,
			"%s is a backup of the cluster configuration; see 'sauh cluster restore'",
			archive)
	case !path.IsAbs(archive) && !strings.Contains(archive, ":"):
		return "", "", 0, command.UsageError(cmd, "%s is neither a file nor a volume ID from 'sauh backup list'",
			archive)
	case len(args) > 1:
		number = args[1]
	case number == "":
		return "", "", 0, command.UsageError(cmd, "the name of %s has no guest ID; specify VMID", archive)
	}
	id, err = model.ParseVMID(number)
	return archive, kind, id, err
}

func overrides(cmd *cobra.Command, kind model.GuestKind, pairs []string) (map[string]string, error) {
	params := map[string]string{}
	for _, pair := range pairs {
		key, value, ok := strings.Cut(pair, "=")
		if !ok || !pveconf.KeysOf(kind).Settable(key) {
			return nil, command.UsageError(cmd, "--set must be KEY=VALUE with an option of a %s, not %q", kind.Noun(),
				key)
		}
		params[key] = value
	}
	return params, nil
}

// checkSameGuest is for a restore without a VMID argument. It fails if the guest that now has the backup's ID is not
// known to be the guest in the backup, so that the restore does not replace it.
func checkSameGuest(ctx context.Context, c *client.Client, node string, r api.GuestRestoreRequest) error {
	g, err := c.Guest(ctx, r.VMID)
	if err != nil {
		return nil //nolint:nilerr // runRestore reports it
	}
	b := client.Backup{Unassigned: true} // an archive given by its path is in no backup list, so its guest is unknown
	if !path.IsAbs(r.Archive) {
		if b, err = c.FindBackup(ctx, cmp.Or(node, g.Node), r.Archive); err != nil || !b.Former && !b.Unassigned {
			return err
		}
	}
	verb := "is not"
	if b.Unassigned {
		verb = "may not be"
	}
	return model.Errorf(model.ErrExists, "guest %s %s the guest in the backup, although it has the same ID; specify "+
		"a free ID, or %[1]s to replace it", r.VMID, verb)
}

func runRestore(ctx context.Context, env *command.Env, c *client.Client, node string, r api.GuestRestoreRequest) error {
	old, err := c.Guest(ctx, r.VMID)
	switch {
	case errors.Is(err, model.ErrNotFound):
		old.Node = client.LocalNode
		if r.Pool == "" {
			if r.Pool, err = c.OnlyPool(ctx, r.VMID); err != nil {
				return err
			}
		}
	case err != nil:
		return err
	case !r.Force && old.Kind() == r.Kind:
		if err := confirmReplace(env, old); err != nil {
			return err
		}
		r.Force = true
	}
	if node == "" {
		node = old.Node
	}
	upid, err := c.RestoreBackup(ctx, node, r)
	if err == nil {
		err = env.WaitTask(ctx, c, upid, "restore of guest "+r.VMID.String(), nil)
	}
	if err == nil {
		env.Say("guest %s restored from %s", r.VMID, r.Archive)
	}
	return err
}

func confirmReplace(env *command.Env, g model.Guest) error {
	if _, tty := output.Terminal(env.Stdin); !tty {
		return fmt.Errorf("guest %s already exists; specify another ID, or replace it with --force", g.VMID)
	}
	name := ""
	if g.Name != "" {
		name = " (" + output.OneLine(g.Name) + ")"
	}
	yes, err := env.Confirm(fmt.Sprintf("Replace guest %s%s on node %s, and delete its disks and snapshots?",
		g.VMID, name, g.Node))
	if err == nil && !yes {
		err = errors.New("nothing was changed")
	}
	return err
}

func verifyCommand(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "verify VOLUME",
		Short: "Check a backup, and optionally whether it boots",
		Args:  command.Args("VOLUME"),
		Long: `Read all data of a backup and check it. The result is recorded and shown by 'sauh backup list'. The exit status
is not 0 if the check fails.

With --boot, the backup is restored into a temporary guest without a network, which is started and then removed.
A VM with a guest agent has booted when the agent answers. For other guests, the command says what it observed.`,
		Example: "  sauh backup verify backups:backup/vm/100/2026-01-02T03:04:05Z --boot",
	}
	var r api.VerifyRequest
	f := cmd.Flags()
	node := f.String("node", client.LocalNode, "node that reads the backup and runs the temporary guest")
	f.BoolVar(&r.Boot, "boot", false, "also start the backup in a temporary guest")
	f.DurationVar(&r.Timeout, "timeout", 0,
		"time that the guest has to boot (default "+api.DefaultBootTimeout.String()+")")
	f.StringVar(&r.Storage, "target-storage", "", "storage for the temporary guest (default: where each disk was)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		switch r.Volume = args[0]; {
		case !strings.Contains(r.Volume, ":backup/"):
			return command.UsageError(cmd, "%s is not the volume ID of a backup from 'sauh backup list'", r.Volume)
		case !r.Boot && (f.Changed("timeout") || r.Storage != ""):
			return command.UsageError(cmd, "--timeout and --target-storage require --boot")
		case f.Changed("timeout") && r.Timeout < time.Second:
			return command.UsageError(cmd, "--timeout must be at least 1s")
		}
		return runVerify(ctx, env, c, *node, r)
	})
	return cmd
}

func runVerify(ctx context.Context, env *command.Env, c *client.Client, node string, r api.VerifyRequest) error {
	upid, err := c.VerifyBackup(ctx, node, r)
	if err == nil {
		err = env.WaitTask(ctx, c, upid, "verification", nil)
	}
	if err != nil {
		return err
	}
	env.Say("%s is intact", r.Volume)
	if !r.Boot {
		return nil
	}
	return c.WaitTask(ctx, upid, func(line string) { // the task has ended, so this only reads its log
		if _, evidence, ok := strings.Cut(line, api.BootEvidence); ok {
			env.Say("%s%s", api.BootEvidence, evidence)
		}
	}, func(model.Progress) {})
}
