package vm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/model"
)

// cancelTimeout is how long a cancelled migration may take to roll back.
const cancelTimeout = time.Minute

func vmMigrate(env guestEnv) *cobra.Command {
	var r api.MigrateRequest
	cmd := &cobra.Command{
		Use: "migrate VMID", Short: "Migrate a guest to another node",
		Long: `Use --online to live-migrate a running guest. Its disks on non-shared storages are copied as well.
Ctrl-C cancels the migration and leaves the guest on the source node.

If the guest dirties memory faster than the network can transfer it, the allowed downtime is raised,
up to 500 ms. If the guest needs a longer pause, --convergence selects the strategy:
  throttle  Throttle the vCPUs, and abort if that does not help.
  postcopy  Resume on the target and fetch the rest there. A node failure then restarts the guest.
  none      Wait for a lower load, for up to 10 minutes or 5 times the first round, if longer.`,
		Example: "  sauh vm migrate 100 --check\n  sauh vm migrate 100 --to n2 --online\n" +
			"  sauh vm migrate 100 --to n2 --online --convergence postcopy --bwlimit 500000",
	}
	cmd.Flags().BoolVar(&r.Online, "online", false, "live-migrate a running guest")
	return migrationCommand(env, cmd, &r, migrateFlags(cmd, &r))
}

// migrationCommand completes a command that migrates a guest. r holds its other flags once applyFlags has been called.
func migrationCommand(env guestEnv, cmd *cobra.Command, r *api.MigrateRequest, applyFlags func()) *cobra.Command {
	cmd.Args = command.ArgsWithTarget("VMID")
	cmd.Flags().StringVar(&r.Target, "to", "", "target node (required without --check)")
	check := cmd.Flags().Bool("check", false, "only report which nodes can take the guest, and why the others cannot")
	out := env.OutputFlag(cmd)
	cmd.RunE = onGuest(env, func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		if r.Target == "" && !*check {
			return command.UsageError(cmd, "%s needs --to NODE", cmd.CommandPath())
		}
		if r.Target == node {
			return fmt.Errorf("%s %d is already on node %s", env.guestNoun(), id, node)
		}
		applyFlags()
		if *check {
			if *r != (api.MigrateRequest{
				Target: r.Target, Online: r.Online, Restart: r.Restart, TargetStorage: r.TargetStorage,
			}) {
				return command.UsageError(cmd,
					"--check uses the default migration settings; only --to and --targetstorage apply")
			}
			return checkMigration(ctx, c, out, node, id, *r)
		}
		upid, err := beginMigration(ctx, c, node, id, *r)
		if err != nil {
			return err
		}
		mv := &migration{env: env, c: c, id: id, from: node, to: r.Target, upid: upid}
		mv.progress = newProgress(env.Env, out)
		if err := mv.follow(ctx); err != nil {
			return err
		}
		return mv.report(out)
	})
	return cmd
}

// beginTimeout is how long the source may take to accept a migration. It exceeds the 30 s after which the local agent
// (the per-node daemon) reports the source as unresponsive.
const beginTimeout = 35 * time.Second

// beginMigration starts the migration task. It ignores Ctrl-C until the task ID is known, because cancelling requires
// that ID.
func beginMigration(
	ctx context.Context, c *client.Client, node string, id model.VMID, r api.MigrateRequest,
) (string, error) {
	detachedCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), beginTimeout)
	defer stop()
	return c.Migrate(detachedCtx, node, id, r)
}

// bandwidthFlag adds --bwlimit. The returned function returns the limit in KiB/s, 0 without the flag, or api.NoLimit.
func bandwidthFlag(cmd *cobra.Command, defaults string) func() int64 {
	limit := cmd.Flags().Uint32("bwlimit", 0, "bandwidth limit in KiB/s; 0 means no limit (default: "+defaults+")")
	return func() int64 {
		if *limit == 0 && cmd.Flags().Changed("bwlimit") {
			return api.NoLimit
		}
		return int64(*limit)
	}
}

func targetStorageFlag(cmd *cobra.Command, r *api.MigrateRequest) {
	cmd.Flags().StringVar(&r.TargetStorage, "targetstorage", "",
		"target storage for local disks, or SOURCE:TARGET pairs separated by commas (default: the same names)")
}

// migrateFlags adds the migration options. The returned function completes r after the flags are parsed.
func migrateFlags(cmd *cobra.Command, r *api.MigrateRequest) func() {
	f := cmd.Flags()
	limit := bandwidthFlag(cmd, "datacenter.cfg, storage.cfg, migrate_speed")
	targetStorageFlag(cmd, r)
	f.StringVar(&r.Type, "migration-type", "",
		"secure (encrypted) or insecure memory transfer (default: datacenter.cfg, or secure)")
	f.StringVar(&r.Network, "migration-network", "",
		"migration network, such as 10.10.3.0/24 (default: datacenter.cfg, or the cluster network)")
	f.DurationVar(&r.Downtime, "downtime", 0,
		"initial downtime limit, such as 300ms (default: migrate_downtime, or 100ms)")
	f.StringVar(&r.Convergence, "convergence", "",
		"strategy if the migration does not converge: throttle, postcopy or none (default throttle)")
	f.IntVar(&r.Channels, "channels", 0, "number of additional parallel connections (default 2; "+
		"none with post-copy or without encryption)")
	f.StringVar(&r.Compression, "compression", "", "zstd or none (default zstd for encrypted migrations "+
		"with a link or bandwidth limit of up to 2.5 Gbit/s; none with post-copy)")
	multipath := f.Bool("multipath", false,
		"use both networks at once, which adds 200 ms of downtime (default: datacenter.cfg, or one network)")
	return func() {
		r.BandwidthKiB = limit()
		if f.Changed("multipath") {
			r.Multipath = map[bool]string{true: "1", false: "0"}[*multipath]
		}
		if r.Channels == 0 && f.Changed("channels") {
			r.Channels = -1 // let the API reject it; 0 would select the default
		}
	}
}

// migration is a migration that the command follows.
type migration struct {
	env      guestEnv
	c        *client.Client
	id       model.VMID
	from, to string
	upid     string
	progress *progress
}

// follow waits for the migration to finish, and cancels it if ctx is done first.
func (mv *migration) follow(ctx context.Context) error {
	defer mv.progress.end()
	what := fmt.Sprintf("migration of %s %d to node %s", mv.env.guestNoun(), mv.id, mv.to)
	err := mv.env.WaitTask(ctx, mv.c, mv.upid, what, mv.progress.show)
	if ctx.Err() == nil {
		return err
	}
	detachedCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer stop()
	mv.progress.end()
	if err := mv.c.CancelTask(detachedCtx, mv.upid); err != nil {
		return fmt.Errorf("cancel the %s: %w", what, err)
	}
	err = mv.c.WaitTask(detachedCtx, mv.upid, nil, mv.progress.show)
	mv.progress.end()
	var ended *client.TaskError
	switch {
	case err == nil:
		fmt.Fprintln(mv.env.Stderr, "too late to cancel: the guest has already been migrated")
		return nil
	case errors.As(err, &ended):
		return fmt.Errorf("%s cancelled: the guest remains on node %s", what, mv.from)
	}
	return fmt.Errorf("cancelled the %s, but could not confirm that it stopped: %w; see 'sauh task status %s'",
		what, err, mv.upid)
}

func (mv *migration) report(out *command.Printer) error {
	p := mv.progress.last
	result := map[string]any{
		"vmid": mv.id, "from": mv.from, "to": mv.to, "task": mv.upid, "total_ms": p.TotalMS,
		"downtime_ms":       p.DowntimeMS,
		"transferred_bytes": p.TransferredBytes, "rounds": p.Round,
	}
	return out.Print(result, func(w io.Writer) {
		if p.TotalMS == 0 {
			fmt.Fprintf(w, "%s %d migrated from node %s to node %s\n", mv.env.guestNoun(), mv.id, mv.from, mv.to)
			return
		}
		fmt.Fprintf(w, "%s %d migrated from node %s to node %s in %s, downtime %s\n",
			mv.env.guestNoun(), mv.id, mv.from, mv.to,
			output.Milliseconds(p.TotalMS), output.Milliseconds(p.DowntimeMS))
	})
}

// progress displays a migration's progress: as one rewritten line on a terminal, otherwise as one line per change, and
// not at all with structured output.
type progress struct {
	w     io.Writer
	width int  // of the terminal, 0 for none
	dirty bool // the terminal has an unfinished line
	last  model.Progress
}

func newProgress(env *command.Env, out *command.Printer) *progress {
	if out.Structured() {
		return &progress{w: io.Discard}
	}
	if fd, tty := output.Terminal(env.Stdout); tty {
		return &progress{w: env.Stdout, width: output.Columns(fd)}
	}
	return &progress{w: env.Stdout}
}

func (p *progress) show(now model.Progress) {
	p.last = now
	if p.width == 0 {
		fmt.Fprintln(p.w, output.ProgressLine(now))
		return
	}
	fmt.Fprint(p.w, output.RewriteLine(output.ProgressBar(now, p.width), p.width))
	p.dirty = true
}

// end leaves the cursor at the beginning of a line.
func (p *progress) end() {
	if p.dirty {
		fmt.Fprintln(p.w)
	}
	p.dirty = false
}
