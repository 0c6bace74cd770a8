package vzdump

import (
	"cmp"
	"context"
	"errors"
	"path"
	"path/filepath"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/worker"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/core/vzdump"
	"sauh.dev/sauh/internal/storage"
)

// run is one task.
type run struct {
	*Service
	o        vzdump.Options
	task     *task.Task
	at       backup.Location
	outcomes []vzdump.Outcome
}

func (r *run) logf(format string, args ...any) { r.task.Logf(format, args...) }

func (r *run) all(ctx context.Context, ids []model.VMID) error {
	for _, w := range r.o.Warnings {
		r.logf("NOTE: %s", w)
	}
	done, err := r.takeTurn(ctx, r.o, r.task)
	if err != nil {
		return err
	}
	defer done()
	if len(ids) == 0 && !r.o.Cluster {
		r.logf("node %s has no guests to back up", r.Node)
		return nil
	}
	if err = r.hook(ctx, "job-init"); err == nil {
		err = r.each(ctx, ids)
	}
	if err != nil {
		r.hookOrWarn(ctx, "job-abort")
		return err
	}
	return errors.Join(summarize(r.outcomes), r.hook(ctx, "job-end"))
}

// each makes the backups. Their failures are in r.outcomes; it returns what ends the whole run.
func (r *run) each(ctx context.Context, ids []model.VMID) (err error) {
	if r.o.Storage != "" {
		release, err := r.Storages.Hold(ctx, "a backup", r.o.Storage)
		if err != nil {
			return err
		}
		defer release()
	}
	if r.at, err = r.locate(ctx, r.o); err != nil {
		return err
	}
	if ctx, err = r.limited(ctx); err != nil {
		return err
	}
	if err := r.hook(ctx, "job-start"); err != nil {
		return err
	}
	if r.o.Cluster {
		r.record(ctx, 0, r.cluster)
	}
	for _, id := range ids {
		if ctx.Err() != nil {
			break
		}
		r.record(ctx, id, func(ctx context.Context) (backup.Result, error) { return r.guest(ctx, id) })
	}
	return causeOf(ctx)
}

// limited applies the run's bandwidth limit and I/O priority.
func (r *run) limited(ctx context.Context) (context.Context, error) {
	var asked pveconf.BandwidthRequest
	if kib := r.o.BandwidthKiB; kib != nil {
		asked.KiB = cmp.Or(*kib, -1)
	}
	limit, err := r.Storages.Bandwidth(pveconf.TransferBackup, asked, r.o.Storage)
	if limit > 0 {
		r.logf("bandwidth limit: %s/s", units.FormatBytes(limit))
	}
	return worker.WithIOPriority(storage.WithBandwidth(ctx, limit), r.o.IONice), err
}

// record makes one backup, prunes the older ones if it succeeds, and adds its outcome.
func (r *run) record(ctx context.Context, id model.VMID, create func(context.Context) (backup.Result, error)) {
	out, began := vzdump.Outcome{VMID: id}, time.Now()
	if g, err := r.Files.Owner(id); err == nil {
		out.Name = g.Config.Name()
	}
	r.logf("starting the backup of %s", subjectOf(id))
	res, err := create(ctx)
	if r.o.Storage != "" {
		r.Catalog.Changed(r.o.Storage)
	}
	out.Duration = time.Since(began)
	if err != nil {
		out.Error = strings.ReplaceAll(err.Error(), "\n", "; ")
		r.logf("ERROR: backup of %s failed: %s", subjectOf(id), out.Error)
	} else {
		out.Volume, out.Size = r.volume(res.Info.Name), res.Info.Size
		r.logf("created %s in %s: read %s, stored %s", out.Volume, out.Duration.Round(100*time.Millisecond),
			units.FormatBytes(res.Read), units.FormatBytes(res.Stored))
		r.prune(ctx, res.Info)
	}
	r.outcomes = append(r.outcomes, out)
}

// volume returns the volume ID of a backup, or its path if the target is no storage.
func (r *run) volume(name string) string {
	if r.o.Storage == "" {
		return filepath.Join(r.at.Dump, path.Base(name))
	}
	return r.o.Storage + ":" + name
}

func (r *run) prune(ctx context.Context, created backup.Info) {
	if !r.o.Remove {
		return
	}
	if err := r.pruneLike(ctx, created); err != nil {
		r.logf("WARN: the backup is complete, but older ones were not pruned: %v", err)
	}
}

func (r *run) pruneLike(ctx context.Context, created backup.Info) error {
	retention, err := vzdump.ParseRetention(r.o.Prune)
	if r.o.Storage != "" {
		retention, _, err = r.Catalog.Retention(r.o.Storage, r.o.Prune)
	}
	if err != nil {
		return err
	}
	return r.Catalog.PruneAfter(ctx, r.at, retention, created, r.logf)
}

func (r *run) writeOptions(id model.VMID, name string) backup.WriteOptions {
	values := vzdump.NotesValues{Cluster: r.Cluster, Node: r.Node, GuestName: name, VMID: id}
	return backup.WriteOptions{
		Compression: r.o.Compression, Threads: r.o.Threads, Protected: r.o.Protected,
		Notes: vzdump.ExpandNotes(r.o.NotesTemplate, values),
	}
}

// cluster backs up the cluster's configuration.
func (r *run) cluster(ctx context.Context) (backup.Result, error) {
	dump, err := r.ClusterDump(ctx, r.at.Repository != nil)
	if err != nil {
		return backup.Result{}, err
	}
	storage.Phase(ctx, model.PhaseBackup)
	return r.Engine.Backup(ctx, r.at, backup.Request{
		Manifest: backup.Manifest{
			Type: backup.Cluster, Time: r.nextTime(ctx, 0), Files: map[string][]byte{backup.ClusterDump: dump},
		},
		WriteOptions: backup.WriteOptions{Notes: "Configuration of cluster " + r.Cluster},
	})
}

// progressLogEvery keeps the log of a backup that takes hours short.
const progressLogEvery = 10 * time.Second

// loggingProgress also writes the progress to the task's log, which is all that Proxmox VE's clients show.
func (r *run) loggingProgress(ctx context.Context) context.Context {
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
