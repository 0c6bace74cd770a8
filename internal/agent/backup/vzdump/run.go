package vzdump

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// run is one vzdump task, which backs up one or more guests.
type run struct {
	*Service
	opts     vzdump.Options
	task     *task.Task
	location backup.Location
	outcomes []vzdump.Outcome
	guestLog guestLog
}

// prepare connects to a stream, or checks the storage, before there is a task.
func (r *run) prepare(ctx context.Context, ids []model.VMID) (err error) {
	switch {
	case r.opts.Stream != "" && len(ids) != 1:
		return model.Invalidf("stdout", "you can only backup a single VM with option --stdout")
	case r.opts.Stream != "":
		r.location.Stream, err = backup.DialStream(ctx, r.opts.Stream)
	case r.opts.Storage == "" || r.opts.Empty():
	// a job's failure belongs in a task and a notification, whereas a user wants the error at once
	case r.opts.JobID != "":
	case r.opts.Script != "": // the hook script may make the storage available
	default:
		if _, err = r.Catalog.Locate(ctx, r.opts.Storage); errors.Is(err, model.ErrNotFound) {
			return fmt.Errorf("%w; choose a storage from `sauh storage list` with --storage", err)
		}
	}
	return err
}

func (r *run) closeStream() {
	if r.location.Stream != nil {
		r.location.Stream.Close()
	}
}

func (r *run) execute(ctx context.Context, ids []model.VMID) error {
	r.logJobStart()
	err := r.runSerialized(ctx, ids)
	failures := summarize(r.outcomes)
	r.logJobEnd(err, failures)
	if ctx.Err() != nil && err != nil {
		return err // the cancellation also explains any failed backup
	}
	return errors.Join(failures, err)
}

// runSerialized waits for the node's previous run, and then runs the job hooks and the backups. It returns the error
// that aborted the whole run.
func (r *run) runSerialized(ctx context.Context, ids []model.VMID) error {
	done, err := r.acquireRunSlot(ctx, r.opts, r.task)
	if err != nil {
		return err
	}
	defer done()
	if len(ids) == 0 && !r.opts.Cluster {
		r.logf("node %s has no guests to back up", r.Node)
		return nil
	}
	if err = r.hook(ctx, "job-init"); err == nil {
		err = r.backUpEach(ctx, ids)
	}
	if err == nil {
		err = r.hook(ctx, "job-end")
	}
	if err != nil {
		r.hookOrWarn(ctx, "job-abort")
	}
	return err
}

// backUpEach creates the backups, and adds their results to r.outcomes. It returns only an error that aborts the whole
// run.
func (r *run) backUpEach(ctx context.Context, ids []model.VMID) (err error) {
	if r.opts.Storage != "" {
		release, err := r.Storages.Hold(ctx, "a backup", r.opts.Storage)
		if err != nil {
			return err
		}
		defer release()
		if r.location, err = r.Catalog.Locate(ctx, r.opts.Storage); err != nil {
			return err
		}
	}
	if ctx, err = r.withLimits(ctx); err != nil {
		return err
	}
	if err := r.hook(ctx, "job-start"); err != nil {
		return err
	}
	if r.opts.Cluster {
		r.outcomes = append(r.outcomes, r.backUpAndPrune(ctx, 0, r.backUpCluster))
	}
	for _, id := range ids {
		if ctx.Err() != nil {
			break
		}
		r.backUpGuest(ctx, id)
	}
	return causeOf(ctx)
}

// withLimits returns a context with the run's bandwidth limit and I/O priority.
func (r *run) withLimits(ctx context.Context) (context.Context, error) {
	var requested pveconf.BandwidthRequest
	if kib := r.opts.BandwidthKiB; kib != nil {
		requested.KiB = cmp.Or(*kib, -1)
	}
	limit, err := r.Storages.Bandwidth(pveconf.TransferBackup, requested, r.opts.Storage)
	if limit > 0 {
		r.logf("bandwidth limit: %s/s", units.FormatBytes(limit))
	}
	return worker.WithIOPriority(storage.WithBandwidth(ctx, limit), r.opts.IONice), err
}

// backUpAndPrune creates one backup, prunes the older ones if it succeeds, and returns its outcome.
func (r *run) backUpAndPrune(
	ctx context.Context, id model.VMID, create func(context.Context) (backup.Result, error),
) vzdump.Outcome {
	out, began := vzdump.Outcome{VMID: id}, time.Now()
	if g, err := r.Files.Owner(id); err == nil {
		out.Name = g.Config.Name()
	}
	r.logf("starting the backup of %s", subjectOf(id))
	res, err := create(ctx)
	if r.opts.Storage != "" {
		r.Catalog.Changed(r.opts.Storage)
	}
	if out.Duration = time.Since(began); err == nil {
		out.Volume, out.Size = r.volume(res.Info.Name), res.Info.Size
		r.logf("created %s in %s: read %s, stored %s", out.Volume, out.Duration.Round(100*time.Millisecond),
			units.FormatBytes(res.Read), units.FormatBytes(res.Stored))
		r.prune(ctx, res.Info)
	} else {
		out.Error = strings.ReplaceAll(err.Error(), "\n", "; ")
		r.logf("ERROR: backup of %s failed: %s", subjectOf(id), out.Error)
	}
	return out
}

// volume returns the volume ID of a backup, or its path if the target is no storage.
func (r *run) volume(name string) string {
	switch {
	case r.location.Stream != nil:
		return "the archive on standard output"
	case r.opts.Storage == "":
		return filepath.Join(r.location.Dump, path.Base(name))
	}
	return r.opts.Storage + ":" + name
}

func (r *run) prune(ctx context.Context, created backup.Info) {
	if !r.opts.Remove || r.location.Stream != nil {
		return
	}
	if err := r.applyRetention(ctx, created); err != nil {
		r.logf("WARN: the backup is complete, but older ones were not pruned: %v", err)
	}
}

func (r *run) applyRetention(ctx context.Context, created backup.Info) error {
	retention, err := vzdump.ParseRetention(r.opts.Prune)
	if r.opts.Storage != "" {
		retention, _, err = r.Catalog.Retention(r.opts.Storage, r.opts.Prune)
	}
	if err != nil {
		return err
	}
	return r.Catalog.PruneAfter(ctx, r.location, retention, created, r.logf)
}

func (r *run) writeOptions(id model.VMID, name string) backup.WriteOptions {
	values := vzdump.NotesValues{Cluster: r.Cluster, Node: r.Node, GuestName: name, VMID: id}
	return backup.WriteOptions{
		Compression: r.opts.Compression, Threads: r.opts.Threads, Protected: r.opts.Protected,
		Notes: vzdump.ExpandNotes(r.opts.NotesTemplate, values),
	}
}

// backUpCluster backs up the cluster's configuration.
func (r *run) backUpCluster(ctx context.Context) (backup.Result, error) {
	dump, err := r.ClusterDump(ctx, r.location.Repository != nil)
	if err != nil {
		return backup.Result{}, err
	}
	identity, err := r.Catalog.Identify(ctx, 0)
	if err != nil {
		return backup.Result{}, err
	}
	storage.Phase(ctx, model.PhaseBackup)
	return r.Engine.Backup(ctx, r.location, backup.Request{
		Type: backup.Cluster, Time: r.nextTime(ctx, 0), Files: map[string][]byte{backup.ClusterDump: dump},
		Notes: "Configuration of cluster " + r.Cluster, Identity: identity,
	})
}

// progressLogEvery keeps the log of a backup that takes hours short.
const progressLogEvery = 10 * time.Second

// withProgressLog also writes the progress to the task's log, which is all that Proxmox VE's clients show.
func (r *run) withProgressLog(ctx context.Context) context.Context {
	began := time.Now()
	next, percent := began.Add(progressLogEvery), int64(0)
	return storage.WithProgress(ctx, func(done, total int64) {
		storage.Progress(ctx, done, total)
		now := time.Now()
		if total <= 0 || now.Before(next) || done*100/total == percent {
			return
		}
		next, percent = now.Add(progressLogEvery), done*100/total
		r.logf("%d%% (%s of %s) in %s", percent, units.FormatBytes(done), units.FormatBytes(total),
			now.Sub(began).Round(time.Second))
	})
}
