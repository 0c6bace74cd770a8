package disks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// finalBytes is how much may be left to copy when the guest is paused for the end of a clone.
const finalBytes = 16 << 20

// maxPasses is how many times a mirror may copy the amount of its disk's data before the guest is slowed down.
const maxPasses = 3

// largeBurst is the least amount of data that counts for a disk whose guest cannot be slowed down.
const largeBurst = 4 << 30

// cloneJob is a block job that fills a clone's volume.
type cloneJob struct {
	ID     string `json:"device"`
	Status string `json:"status"`
	Ready  bool   `json:"ready"`
	Done   int64  `json:"offset"`
	Total  int64  `json:"len"`
	Error  string `json:"error"`
}

func (j cloneJob) ended() bool { return j.Status == "concluded" }

func (m machine) cloneJobs(ctx context.Context) ([]cloneJob, error) {
	var all []cloneJob
	err := m.do(ctx, "query-block-jobs", nil, &all)
	return slices.DeleteFunc(all, func(j cloneJob) bool { return !strings.HasPrefix(j.ID, cloneNode) }), err
}

// mirror fills all targets with their disks as they are at its end, while hold keeps the guest's file systems
// consistent. dropClones must follow.
func (m machine) mirror(ctx context.Context, all []target, hold func() (end func()), logf Logf) error {
	n := int64(len(all))
	share := (storage.Bandwidth(ctx) + n - 1) / n
	for _, t := range all {
		err := m.do(ctx, "blockdev-mirror", qmp.LimitMirror(map[string]any{
			"job-id": t.node, "device": m.nodeOf(t.disk.volume), "target": t.node, "sync": "full", "auto-dismiss": false,
		}, share), nil)
		if err != nil {
			return fmt.Errorf("%s: %w", t.key, err)
		}
	}
	if err := m.catchUp(ctx, all, logf); err != nil {
		return err
	}
	for _, t := range all { // the guest waits for the rest
		if err := m.do(ctx, "block-job-set-speed", map[string]any{"device": t.node, "speed": 0}, nil); err != nil {
			return fmt.Errorf("%s: %w", t.key, err)
		}
	}
	thaw := hold()
	jobs, err := m.finishMirrors(ctx, all)
	thaw()
	for i, j := range jobs {
		logf("%s: %s copied", all[i].key, units.FormatBytes(j.Total))
	}
	return err
}

func caughtUp(j cloneJob) bool { return j.Ready && j.Total-j.Done <= finalBytes }

// catchUp returns when all mirrors have caught up. Those that the guest's writes keep behind are made synchronous.
func (m machine) catchUp(ctx context.Context, all []target, logf Logf) error {
	data, synchronous := make([]int64, len(all)), make([]bool, len(all))
	var copied int64
	advanced := time.Now()
	for {
		jobs, err := m.mirrorJobs(ctx, all)
		if err != nil || every(jobs, caughtUp) {
			return err
		}
		var done int64
		for i, j := range jobs {
			data[i] = cmp.Or(data[i], j.Total) // later totals include what the guest has rewritten
			done += j.Done
		}
		if done != copied {
			copied, advanced = done, time.Now()
		} else if slices.Contains(synchronous, true) && time.Since(advanced) > followLimit {
			return fmt.Errorf("the clone's storage took no writes for %s; check it and clone again", followLimit)
		}
		for _, i := range outrun(jobs, data) {
			if synchronous[i] {
				continue
			}
			change := map[string]any{"id": jobs[i].ID, "type": "mirror", "copy-mode": "write-blocking"}
			err := m.do(ctx, "block-job-change", change, nil) // QEMU has it since 8.2
			if synchronous[i] = err == nil; synchronous[i] {
				logf("%s: the guest writes faster than the copy, so its writes now wait for the clone's storage", all[i].key)
			} else if jobs[i].Done > maxPasses*max(data[i], largeBurst) {
				return fmt.Errorf("%s: the guest writes faster than the copy and QEMU cannot slow it down (%w); "+
					"raise the bandwidth limit, or clone a snapshot", all[i].key, err)
			}
		}
		if err := sleep(ctx, fillPace); err != nil {
			return err
		}
	}
}

// outrun returns the indexes of the mirrors that have copied their disks' data many times without catching up. It
// returns none while another mirror is still making normal progress, so that the guest waits as briefly as possible.
func outrun(jobs []cloneJob, data []int64) (indexes []int) {
	for i, j := range jobs {
		switch {
		case caughtUp(j):
		case j.Done <= maxPasses*data[i]:
			return nil
		default:
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func every(jobs []cloneJob, is func(cloneJob) bool) bool {
	return !slices.ContainsFunc(jobs, func(j cloneJob) bool { return !is(j) })
}

// mirrorJobs returns the jobs of the targets, in their order, and reports their progress. It fails if one has failed.
func (m machine) mirrorJobs(ctx context.Context, all []target) (jobs []cloneJob, err error) {
	found, err := m.cloneJobs(ctx)
	if err != nil {
		return nil, err
	}
	var done, total int64
	for _, t := range all {
		i := slices.IndexFunc(found, func(j cloneJob) bool { return j.ID == t.node })
		if i < 0 {
			return nil, fmt.Errorf("%s: QEMU has dropped the copy", t.key)
		}
		j := found[i]
		if j.Error != "" {
			return nil, fmt.Errorf("%s: copy failed: %s", t.key, j.Error)
		}
		jobs, done, total = append(jobs, j), done+j.Done, total+j.Total
	}
	storage.Progress(ctx, done, total)
	return jobs, nil
}

// awaitMirrors returns the jobs of the targets when all are in the wanted state.
func (m machine) awaitMirrors(ctx context.Context, all []target, wanted func(cloneJob) bool) ([]cloneJob, error) {
	for {
		jobs, err := m.mirrorJobs(ctx, all)
		if err != nil || every(jobs, wanted) {
			return jobs, err
		}
		if err := sleep(ctx, pollPace); err != nil {
			return nil, err
		}
	}
}

// finishMirrors pauses the guest while QEMU writes the rest, so that all copies show the same moment.
func (m machine) finishMirrors(ctx context.Context, all []target) (jobs []cloneJob, err error) {
	frozen, cancelFrozen := context.WithTimeout(ctx, followLimit)
	defer cancelFrozen()
	if _, err := m.awaitMirrors(frozen, all, caughtUp); err != nil { // freezing wrote the guest's caches out
		return nil, tooSlow(ctx, err, followLimit)
	}
	short, cancel := context.WithTimeout(ctx, quick)
	defer cancel()
	status, err := m.status(short)
	if err != nil {
		return nil, err
	}
	if status == "running" {
		if err := m.NoteClonePaused(true); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, m.resumeAfterClone(ctx)) }()
		if err := m.do(short, "stop", nil, nil); err != nil {
			return nil, err
		}
	}
	for _, t := range all { // without "force", a mirror that is ready completes its copy, and the guest keeps its own disk
		if err := m.do(short, "block-job-cancel", map[string]string{"device": t.node}, nil); err != nil {
			return nil, fmt.Errorf("%s: %w", t.key, err)
		}
	}
	jobs, err = m.awaitMirrors(short, all, cloneJob.ended)
	return jobs, tooSlow(ctx, err, quick)
}

// tooSlow explains the expiry of a limit that was set below ctx.
func tooSlow(ctx context.Context, err error, limit time.Duration) error {
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return fmt.Errorf("the clone's storage did not take the last writes within %s; check it and clone again", limit)
	}
	return err
}

// resumeAfterClone resumes a guest that a clone has paused. It may be called again.
func (m machine) resumeAfterClone(ctx context.Context) error {
	if !m.ClonePaused() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), quick)
	defer cancel()
	if err := m.do(ctx, "cont", nil, nil); err != nil {
		return err
	}
	return m.NoteClonePaused(false)
}

// dropClones ends the copies for clones that are under way, and closes their volumes. It may be called again.
func (m machine) dropClones(ctx context.Context) error {
	if err := m.resumeAfterClone(ctx); err != nil {
		return err
	}
	ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), snapTimeout)
	defer stop()
	if err := m.dropCloneJobs(ctx); err != nil {
		return err
	}
	var nodes []struct {
		Name string `json:"node-name"`
	}
	if err := m.do(ctx, "query-named-block-nodes", map[string]bool{"flat": true}, &nodes); err != nil {
		return err
	}
	for _, n := range nodes {
		if strings.HasPrefix(n.Name, cloneNode) {
			if err := m.do(ctx, "blockdev-del", map[string]string{"node-name": n.Name}, nil); err != nil {
				return err
			}
		}
	}
	return m.NoteCloned(false)
}

// dropCloneJobs returns when all jobs of clones are gone.
func (m machine) dropCloneJobs(ctx context.Context) error {
	ctx, stop := context.WithTimeout(ctx, quick)
	defer stop()
	for {
		jobs, err := m.cloneJobs(ctx)
		if err != nil || len(jobs) == 0 {
			return err
		}
		for _, j := range jobs { // a job may have changed its state meanwhile; the next round shows that
			if j.ended() {
				_ = m.do(ctx, "job-dismiss", map[string]string{"id": j.ID}, nil)
			} else {
				_ = m.do(ctx, "block-job-cancel", map[string]any{"device": j.ID, "force": true}, nil)
			}
		}
		if err := sleep(ctx, pollPace); err != nil {
			return err
		}
	}
}
