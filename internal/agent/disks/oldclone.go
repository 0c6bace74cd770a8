package disks

import (
	"context"
	"slices"
	"strings"
)

// Earlier releases cloned a running guest with mirror jobs. This file cleans up after such a clone that was interrupted
// before an upgrade.

// cloneNode begins the names of its block nodes and jobs.
const cloneNode = "clone-"

type cloneJob struct {
	ID     string `json:"device"`
	Status string `json:"status"`
}

func (m machine) cloneJobs(ctx context.Context) ([]cloneJob, error) {
	var all []cloneJob
	err := m.do(ctx, "query-block-jobs", nil, &all)
	return slices.DeleteFunc(all, func(j cloneJob) bool { return !strings.HasPrefix(j.ID, cloneNode) }), err
}

// dropClones resumes the guest, ends the mirrors and closes their volumes. It is idempotent.
func (m machine) dropClones(ctx context.Context, logf Logf) error {
	if m.ClonePaused() {
		if err := m.resume(ctx); err != nil {
			return err
		}
		if err := m.NoteClonePaused(false); err != nil {
			return err
		}
	}
	if m.Spec().GuestAgent {
		thaw(ctx, m, logf)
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
			if j.Status == "concluded" {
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
