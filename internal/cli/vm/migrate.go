package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
)

// cancelTimeout is how long a cancelled migration may take to put everything back.
const cancelTimeout = time.Minute

func (m *Main) vmMigrate() *cobra.Command {
	var r api.MigrateRequest
	cmd := &cobra.Command{
		Use: "migrate VMID", Short: "Move a guest to another node", Args: takesTo("VMID"),
		Long: "With --online a running guest moves while it runs. Ctrl-C cancels the migration; the guest then stays where it was. Disks on\n" +
			"storages that are not shared are copied along with a running guest.\n\n" +
			"A guest that writes memory faster than the network carries it may stand still a little longer at first, and then\n" +
			"  --convergence throttle  slows its processors down, and gives up if that does not help\n" +
			"  --convergence postcopy  lets it go on at the target at once, which fetches the rest: if a node is lost meanwhile, the guest starts anew\n" +
			"  --convergence none      waits until it is less busy, ten minutes or five times the first round, whichever is longer",
		Example: "  sauh vm migrate 100 --to n2 --online\n  sauh vm migrate 100 --to n2 --online --convergence postcopy --bwlimit 500000",
	}
	cmd.Flags().StringVar(&r.Target, "to", "", "the node to move to (needed)")
	cmd.Flags().BoolVar(&r.Online, "online", false, "move it while it runs")
	wishes := migrateFlags(cmd, &r)
	out := m.outputFlag(cmd)
	cmd.RunE = m.onGuest(func(ctx context.Context, c *client.Client, node string, id model.VMID) error {
		if r.Target == "" {
			return usageError(cmd, "%s needs --to NODE", cmd.CommandPath())
		}
		if r.Target == node {
			return fmt.Errorf("guest %d is already on node %s", id, node)
		}
		wishes()
		upid, err := begin(ctx, c, node, id, r)
		if err != nil {
			return err
		}
		mv := &move{m: m, c: c, id: id, from: node, to: r.Target, upid: upid}
		mv.progress = m.newProgress(out)
		if err := mv.follow(ctx); err != nil {
			return err
		}
		return mv.report(out)
	})
	return cmd
}

// beginTimeout is how long the source may take to accept a migration: more than the 30 s after which the agent here says that it does not answer.
const beginTimeout = 35 * time.Second

// begin starts the task. Ctrl-C waits until its id is known: without the id it could not be cancelled.
func begin(ctx context.Context, c *client.Client, node string, id model.VMID, r api.MigrateRequest) (string, error) {
	late, stop := context.WithTimeout(context.WithoutCancel(ctx), beginTimeout)
	defer stop()
	return c.Migrate(late, node, id, r)
}

// migrateFlags adds how the guest shall move. What it returns completes r once the flags are known.
func migrateFlags(cmd *cobra.Command, r *api.MigrateRequest) func() {
	f := cmd.Flags()
	limit := f.Uint32("bwlimit", 0, "the most that the copy may take, in KiB a second; 0 is no limit (default: datacenter.cfg, migrate_speed)")
	f.StringVar(&r.TargetStorage, "targetstorage", "", "where disks go that only the guest's node has (default: the storage of the same name)")
	f.StringVar(&r.Type, "migration-type", "", "secure or insecure: whether the memory is encrypted on its way (default: datacenter.cfg, else secure)")
	f.StringVar(&r.Network, "migration-network", "", "the network to take, such as 10.10.3.0/24 (default: datacenter.cfg, else the cluster network)")
	f.DurationVar(&r.Downtime, "downtime", 0, "how long the guest may stand still at first, such as 300ms (default: migrate_downtime, else 100ms)")
	f.StringVar(&r.Convergence, "convergence", "", "what to do if the guest writes too fast: throttle, postcopy or none (default throttle)")
	f.IntVar(&r.Channels, "channels", 0, "further connections to copy over at the same time (default 2; none in post-copy and without encryption)")
	f.StringVar(&r.Compression, "compression", "", "zstd or none (default zstd where the memory is encrypted, none in post-copy)")
	multipath := f.Bool("multipath", false, "use both networks at once; the guest stands still 200 ms longer (default: datacenter.cfg, else one network)")
	return func() {
		if r.BandwidthKiB = int64(*limit); *limit == 0 && cmd.Flags().Changed("bwlimit") {
			r.BandwidthKiB = api.NoLimit
		}
		if f.Changed("multipath") {
			r.Multipath = map[bool]string{true: "1", false: "0"}[*multipath]
		}
		if r.Channels == 0 && f.Changed("channels") {
			r.Channels = -1 // for the API to refuse, where 0 is what is usual
		}
	}
}

// move is a migration that somebody watches.
type move struct {
	m        *Main
	c        *client.Client
	id       model.VMID
	from, to string
	upid     string
	progress *progress
}

// follow waits for the end, and cancels the migration when ctx is done before.
func (mv *move) follow(ctx context.Context) error {
	defer mv.progress.end()
	what := fmt.Sprintf("migration of guest %d to node %s", mv.id, mv.to)
	err := mv.m.wait(ctx, mv.c, mv.upid, what, mv.progress.show)
	if ctx.Err() == nil {
		return err
	}
	late, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelTimeout)
	defer stop()
	mv.progress.end()
	if err := mv.c.CancelTask(late, mv.upid); err != nil {
		return fmt.Errorf("cancel the %s: %w", what, err)
	}
	err = mv.c.WaitTask(late, mv.upid, nil, mv.progress.show)
	mv.progress.end()
	var ended *client.TaskError
	switch {
	case err == nil:
		fmt.Fprintln(mv.m.Stderr, "too late to cancel: the guest had moved already")
		return nil
	case errors.As(err, &ended):
		return fmt.Errorf("%s cancelled: it stays on node %s", what, mv.from)
	}
	return fmt.Errorf("cancelled the %s, but did not see its end: %w; see 'sauh task status %s'", what, err, mv.upid)
}

func (mv *move) report(out *output) error {
	p := mv.progress.last
	result := map[string]any{
		"vmid": mv.id, "from": mv.from, "to": mv.to, "task": mv.upid, "total_ms": p.TotalMS, "downtime_ms": p.DowntimeMS,
		"transferred_bytes": p.TransferredBytes, "rounds": p.Round,
	}
	return out.print(result, func(w io.Writer) {
		if p.TotalMS == 0 {
			fmt.Fprintf(w, "guest %d moved from node %s to node %s\n", mv.id, mv.from, mv.to)
			return
		}
		fmt.Fprintf(w, "guest %d moved from node %s to node %s in %s, stopped for %s\n", mv.id, mv.from, mv.to, ms(p.TotalMS), ms(p.DowntimeMS))
	})
}

func ms(n int64) string { return (time.Duration(n) * time.Millisecond).String() }

// progress shows a migration: on a terminal as one line that is rewritten, else as
// one line for each change, and not at all when JSON was asked for.
type progress struct {
	w     io.Writer
	width int  // of the terminal, 0 for none
	dirty bool // an unfinished line stands on the terminal
	last  model.MigrationProgress
}

func (m *Main) newProgress(out *output) *progress {
	if out.data() {
		return &progress{w: io.Discard}
	}
	if fd, tty := terminal(m.Stdout); tty {
		return &progress{w: m.Stdout, width: columns(fd)}
	}
	return &progress{w: m.Stdout}
}

// eraseRest is the terminal's sequence that clears the line to the right of the cursor.
const eraseRest = "\x1b[K"

// rewritten puts text in the place of a terminal's line. It is cut to fit, because what wraps stays behind.
func rewritten(text string, width int) string {
	line := []rune(oneLine(text))
	return "\r" + string(line[:min(len(line), max(width-1, 0))]) + eraseRest
}

func (p *progress) show(now model.MigrationProgress) {
	p.last = now
	if p.width == 0 {
		fmt.Fprintln(p.w, progressLine(now))
		return
	}
	fmt.Fprint(p.w, rewritten(progressLine(now), p.width))
	p.dirty = true
}

// end leaves the cursor at the beginning of a line.
func (p *progress) end() {
	if p.dirty {
		fmt.Fprintln(p.w)
	}
	p.dirty = false
}

func progressLine(p model.MigrationProgress) string {
	if p.Phase == "copy" && p.Round == 0 { // of a disk or a file, and no migration
		return bar(p.TransferredBytes, p.TotalBytes)
	}
	s := p.Phase
	if p.Round > 0 {
		s += fmt.Sprintf(", round %d", p.Round)
	}
	if p.TotalBytes > 0 || p.TransferredBytes > 0 {
		s += fmt.Sprintf(": transferred %s, remaining %s", units.FormatBytes(p.TransferredBytes), units.FormatBytes(p.RemainingBytes))
	}
	if p.Round > 0 { // the rest is of the memory
		s += fmt.Sprintf(", dirty rate %s/s, expected downtime %s", units.FormatBytes(p.DirtyBytesPerSec), ms(p.ExpectedDowntimeMS))
	}
	return s
}
