package study

import (
	"context"
	"errors"
	"fmt"
	"time"

	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/study/journal"
	"sauh.dev/sauh/internal/study/result"
	"sauh.dev/sauh/internal/study/testbed"
)

const (
	// fileMiB takes an emulated guest several seconds to send, so most migrations fall into one download.
	fileMiB = 64
	// The rates of the Transfers workload, in bytes per second, are low enough for two emulated guests to leave two
	// cores free for their migrations.
	streamRate, transferMiB, transferRate = 128 << 10, 2, 256 << 10
)

// workload is what a guest does while it migrates, in addition to writing its ledger (the records for write
// verification). A nil workload does nothing.
type workload struct {
	*runner
	guest *testbed.Guest
	video *testbed.Video
	// end stops the activity that lasts for the whole experiment. It is nil once it has been called.
	end func(context.Context) error
}

func (r *runner) startWorkload(ctx context.Context, g *testbed.Guest) (w *workload, err error) {
	w = &workload{runner: r, guest: g}
	switch e := r.experiment; e.Load {
	case result.Video:
		w.video, err = r.testbed.StartVideo(ctx, g)
		w.end = func(context.Context) error { return w.video.Stop() }
	case result.Dirty:
		w.end = func(ctx context.Context) error { return r.testbed.Dirty(ctx, g, 0, false) }
		// The migration of the baseline VM, which runs without Sauh for comparison, would never converge with
		// incompressible data, so those experiments write compressible data. They also wait until the guest has dirtied
		// its whole area once.
		if err = r.testbed.Dirty(ctx, g, e.DirtyMiBPS, !e.Baseline); err == nil && e.Baseline {
			wait.Sleep(ctx, testbed.DirtyMiB*time.Second/time.Duration(e.DirtyMiBPS))
			err = ctx.Err()
		}
	case result.Transfers:
		stream, err := r.testbed.StartStream(g, streamRate)
		if err != nil {
			return nil, err
		}
		downloads := r.testbed.StartDownloads(g, transferMiB, transferRate)
		w.end = func(ctx context.Context) error {
			files := downloads(ctx)
			return r.recordTransfers(append([]journal.Transfer{stream()}, files...))
		}
	}
	if err != nil {
		return nil, err
	}
	return w, nil
}

// stop ends the workload, and reports what broke. It is idempotent.
func (w *workload) stop(ctx context.Context) error {
	if w == nil || w.end == nil {
		return nil
	}
	end := w.end
	w.end = nil
	return end(ctx)
}

// abort stops the workload and the ledger client, and ignores errors. It is for an experiment that has already failed
// or finished.
func (w *workload) abort(ctx context.Context) {
	if w != nil {
		_ = errors.Join(w.stop(ctx), w.guest.StopLedger())
	}
}

// watch is called before a migration. The returned function records how the workload fared during it.
func (w *workload) watch(t *result.Trial) func(context.Context, journal.MigrationResult) error {
	var downloads func(context.Context) []journal.Transfer
	if w.experiment.Load == result.Download {
		downloads = w.testbed.StartDownloads(w.guest, fileMiB, 0)
	}
	return func(ctx context.Context, m journal.MigrationResult) error {
		if w.video != nil && m.Succeeded() {
			sum := w.video.Count(m.Begin, m.End+testbed.ObserveAfter)
			t.Set(result.Frames, float64(sum.Frames))
			t.Set(result.LostFrames, float64(sum.Lost))
			t.Set(result.Stalls, float64(sum.Stalls))
			t.Set(result.VideoPauseMS, sum.LongestMS)
		}
		if downloads == nil {
			return nil
		}
		var bytes int64
		var took, pause time.Duration
		all := downloads(ctx)
		for _, d := range all {
			bytes, took, pause = bytes+d.Bytes, took+d.Duration(), max(pause, d.Stall)
		}
		t.Set(result.FileMiBPS, mib(bytes)/took.Seconds())
		t.SetMS(result.FilePauseMS, pause)
		return w.recordTransfers(all)
	}
}

// recordTransfers adds transfers to the journal. The error names those that broke.
func (r *runner) recordTransfers(all []journal.Transfer) (err error) {
	r.recorder.Edit(func(run *journal.Run) { run.Transfers = append(run.Transfers, all...) })
	for _, t := range all {
		if !t.OK {
			err = errors.Join(err, fmt.Errorf("%s from %s: %s", t.Kind, t.Guest, t.Reason))
		}
	}
	return err
}
