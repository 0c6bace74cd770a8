package cluster

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

func clusterSnapshots(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "snapshots", Short: "List this node's snapshots of the cluster configuration",
		Long: "Each node saves the configuration within five minutes of a change, and within seconds when a node " +
			"joins or\n" +
			"leaves. It keeps the newest 12 snapshots and one for each of 14 days. Pass a file to 'sauh cluster " +
			"restore'\n" +
			"to rebuild a cluster from it.",
		Example: "  sauh cluster snapshots", Args: command.Args(),
	}
	out := env.OutputFlag(cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		list, err := c.ConfigSnapshots(ctx)
		if err != nil {
			return err
		}
		return out.Print(list, func(w io.Writer) {
			rows := [][]string{{"NAME", "CLUSTER", "TAKEN", "SIZE", "FILE"}}
			for _, s := range list {
				cluster := s.Cluster
				if s.Error != "" {
					cluster = "(unreadable)"
				}
				rows = append(rows, []string{
					s.Name, cluster, env.FormatTime(s.Time), units.FormatBytes(s.Size), s.Path,
				})
			}
			output.Table(w, rows...)
		})
	})
	return cmd
}

func clusterBackup(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "backup FILE", Short: "Save the cluster configuration to a file",
		Long: "The file has guest configurations, storages, users and all secrets of the cluster, unencrypted, " +
			"but no disks.\n" +
			"If FILE is a directory, the backup gets a name with the time. Use - for standard output.\n" +
			"An existing file is replaced only if it is a backup or empty.",
		Example: "  sauh cluster backup /root/cluster.gz\n  ssh n1 sauh cluster backup - > cluster.gz",
		Args:    command.Args("FILE"),
	}
	snapshot := cmd.Flags().String("snapshot", "",
		"save this snapshot of 'sauh cluster snapshots' instead of the current configuration")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		file := args[0]
		if _, tty := output.Terminal(env.Stdout); file == "-" && tty {
			return command.UsageError(cmd, "a backup is not text; redirect standard output, or specify a file")
		}
		b, err := c.Backup(ctx, *snapshot)
		if err != nil {
			return err
		}
		if file == "-" {
			_, err := env.Stdout.Write(b.Data)
			return err
		}
		if file, err = backupPath(file, b.Filename); err != nil {
			return err
		}
		if err := sys.WriteFile(file, b.Data); err != nil {
			return err
		}
		env.Say("configuration saved to %s; it contains the cluster's secrets, so keep it safe and off the cluster",
			file)
		return nil
	})
	return cmd
}

// backupPath returns the path to write the backup to. If file is a directory, the backup gets the suggested name in it.
// It refuses to replace anything but an empty file or an earlier backup, and a missing parent directory, which may be a
// missing mount.
func backupPath(file, suggested string) (string, error) {
	info, err := os.Lstat(file)
	if target, statErr := os.Stat(file); statErr == nil && target.IsDir() {
		file = filepath.Join(file, filepath.Base(suggested))
		info, err = os.Lstat(file)
	}
	if err == nil && !info.Mode().IsRegular() {
		return "", fmt.Errorf("%s is not a regular file; specify another file, or - for standard output", file)
	}
	if err == nil && info.Size() > 0 {
		return file, checkIsBackup(file)
	}
	if _, err := os.Stat(filepath.Dir(file)); err != nil {
		return "", fmt.Errorf("cannot save to %s: %w", file, err)
	}
	return file, nil
}

func checkIsBackup(file string) error {
	f, err := os.Open(file)
	if err != nil {
		return fmt.Errorf("cannot save to %s: %w", file, err)
	}
	defer f.Close()
	start := make([]byte, len(model.BackupSignature))
	if zr, notGzip := gzip.NewReader(f); notGzip == nil {
		_, err = io.ReadFull(zr, start)
	} else {
		_, err = f.ReadAt(start, 0)
	}
	if err != nil || string(start) != model.BackupSignature {
		return fmt.Errorf("%s exists and is not a configuration backup; specify another file, or delete it first", file)
	}
	return nil
}

// rebuildFlags are the flags that recover and restore share.
type rebuildFlags struct {
	yes, dryRun bool
	survivors   []string
	out         *command.Printer
}

func newRebuildFlags(env *command.Env, cmd *cobra.Command) *rebuildFlags {
	f := &rebuildFlags{out: env.OutputFlag(cmd)}
	cmd.Flags().BoolVarP(&f.yes, "yes", "y", false, "confirm that the lost nodes are powered off and stay off")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "only show what would happen")
	cmd.Flags().StringSliceVar(&f.survivors, "survivors", nil,
		"other nodes that are still running and will join again, such as n2,n6")
	return f
}

// confirm shows the plan, and reports whether to carry it out.
func (f *rebuildFlags) confirm(env *command.Env, p api.RecoveryPlan) (bool, error) {
	if p.Refusal != "" {
		return false, errors.New(p.Refusal)
	}
	if err := f.out.Print(p, func(w io.Writer) { printPlan(env, w, p) }); err != nil {
		return false, err
	}
	for _, warning := range p.Warnings {
		env.Warn("WARN: " + warning)
	}
	if f.dryRun || f.yes {
		return !f.dryRun, nil
	}
	if _, tty := output.Terminal(env.Stdin); !tty {
		return false,
			errors.New("nothing was changed; make sure that the lost nodes are powered off, and repeat with --yes")
	}
	yes, err := env.Confirm("Are the lost nodes powered off, and shall " + p.Node + " continue without them?")
	if err == nil && !yes {
		err = errors.New("nothing was changed")
	}
	return yes, err
}

func printPlan(env *command.Env, w io.Writer, p api.RecoveryPlan) {
	fields := []string{"Cluster", p.Cluster, "Only voter", p.Node, "Lost nodes", strings.Join(p.Lost, ", ")}
	if len(p.Survivors) > 0 {
		fields = append(fields, "Other survivors", strings.Join(p.Survivors, ", "))
	}
	if p.BackupTime != 0 {
		fields = append(fields, "Backup taken", env.FormatTime(p.BackupTime))
	}
	output.Fields(w, fields...)
	if len(p.Guests) == 0 {
		return
	}
	rows := [][]string{{"VMID", "NAME", "NODE", "AFTERWARDS"}}
	for _, g := range p.Guests {
		next := "waits until " + g.Node + " joins again or is removed"
		switch g.Outcome {
		case api.GuestRecoveredByHA:
			next = "recovered by HA"
		case api.GuestCanFailOver:
			next = "can be moved with 'sauh vm failover'"
		}
		rows = append(rows, []string{g.VMID.String(), g.Name, g.Node, next})
	}
	fmt.Fprintln(w)
	output.Table(w, rows...)
}

func (f *rebuildFlags) done(env *command.Env, p api.RecoveryPlan, verb string) {
	if f.out.Structured() {
		return
	}
	env.Say("cluster %s was %s on node %s and has quorum", p.Cluster, verb, p.Node)
	if len(p.Lost)+len(p.Survivors) > 0 {
		env.Say("add each other node again with 'sauh cluster key' here and 'sauh cluster join' there, " +
			"or give it up with 'sauh cluster remove NODE --force'")
	}
}

func clusterRecover(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "recover", Short: "Continue on this node after most nodes were lost for good",
		Long: "Make this node the only voter of a cluster that has lost its majority, with the configuration that " +
			"this node\n" +
			"has. Its guests keep running, and HA recovers the guests of the lost nodes where it can. " +
			"Power off the lost\n" +
			"nodes first: the command refuses while it detects one. Run it on one node only.",
		Example: "  sauh cluster recover --dry-run\n  sauh cluster recover --yes\n  sauh cluster recover --survivors " +
			"n2 --yes",
		Args: command.Args(),
	}
	f := newRebuildFlags(env, cmd)
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
		plan, err := c.PlanRecovery(ctx, f.survivors)
		if err != nil {
			return err
		}
		if yes, err := f.confirm(env, plan); !yes {
			return err
		}
		upid, err := c.Recover(ctx, plan.Cluster, f.survivors)
		if err != nil {
			return err
		}
		if err := followRecovery(ctx, env, c, upid); err != nil {
			return explainInterrupt(ctx, err, "the recovery is still running; see 'sauh task status "+upid+"'")
		}
		f.done(env, plan, "recovered")
		return nil
	})
	return cmd
}

// apiRestartTimeout is how long a recovering node may fail to report on the task, because its API restarts.
const apiRestartTimeout = 2 * time.Minute

func followRecovery(ctx context.Context, env *command.Env, c *client.Client, upid string) error {
	for shown, progress := 1, time.Now(); ; { // the first line only names the task
		read := 0
		err := c.WaitTask(ctx, upid, func(line string) {
			if read++; read <= shown || strings.HasPrefix(line, "TASK ") {
				return
			}
			if shown, progress = read, time.Now(); command.IsNotable(line) {
				env.Warn(line)
			} else {
				fmt.Fprintln(env.Stderr, line)
			}
		}, nil)
		if failed := new(client.TaskError); err == nil || errors.As(err, &failed) ||
			time.Since(progress) > apiRestartTimeout {
			return err
		}
		if !wait.Sleep(ctx, command.PollMax) {
			return ctx.Err()
		}
	}
}

func clusterRestore(env *command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "restore FILE", Short: "Rebuild a lost cluster on this node from a backup",
		Long: "FILE is from 'sauh cluster backup' or 'sauh cluster snapshots'; - reads standard input. " +
			"This node must not be\n" +
			"in a cluster, unless its store is damaged and it has no quorum. It takes the place of the node of its " +
			"name.\n" +
			"The other nodes then join under their old names, and get their guests back.",
		Example: "  sauh cluster restore cluster.gz --dry-run\n  sauh cluster restore cluster.gz --yes",
		Args:    command.Args("FILE"),
	}
	f := newRebuildFlags(env, cmd)
	name := cmd.Flags().String("node-name", "", "name of this node (default: from agent.json, or the host name)")
	cmd.RunE = env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
		backup, err := readBackup(ctx, env, args[0])
		if err != nil {
			return err
		}
		r := api.RestoreRequest{NodeName: *name, Survivors: f.survivors, DryRun: true}
		plan, err := c.Restore(ctx, r, backup)
		if err != nil {
			return err
		}
		if yes, err := f.confirm(env, plan); !yes {
			return err
		}
		r.DryRun = false
		if _, err := c.Restore(ctx, r, backup); err != nil {
			return explainInterrupt(ctx, err, "the restore is still running; see 'sauh cluster status'")
		}
		f.done(env, plan, "restored")
		return nil
	})
	return cmd
}

// maxBackup is the size of the largest backup that a node accepts.
const maxBackup = 256 << 20

func readBackup(ctx context.Context, env *command.Env, file string) ([]byte, error) {
	in := command.CancelableReader(ctx, env.Stdin)
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in = f
	}
	data, err := io.ReadAll(io.LimitReader(in, maxBackup+1))
	if len(data) > maxBackup {
		return nil, fmt.Errorf("%s is too large to be a configuration backup", file)
	}
	return data, err
}
