package block

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/host/wait"
)

// The states of a job that callers act on.
const (
	Running   = "running"
	Ready     = "ready"   // a mirror has caught up with the guest
	Pending   = "pending" // it waits for [Monitor.Finalize]
	Aborting  = "aborting"
	Concluded = "concluded"
)

// ErrAborted means that a job failed, or ended before it reached the awaited state.
var ErrAborted = errors.New("the disk copy was aborted")

// Job is a block job. QEMU keeps one that has concluded until [Monitor.Drop]. The zero value is no job.
type Job struct {
	ID     string `json:"id"`
	Status string `json:"status"`
	// Done and Total are in bytes, and may include the holes of a sparse disk.
	Done  int64  `json:"current-progress"`
	Total int64  `json:"total-progress"`
	Error string `json:"error"`
}

// Jobs lists the jobs whose IDs have a prefix.
func (m Monitor) Jobs(ctx context.Context, prefix string) (all []Job, err error) {
	err = m.do(ctx, "query-jobs", nil, &all)
	return slices.DeleteFunc(all, func(j Job) bool { return !strings.HasPrefix(j.ID, prefix) }), err
}

// Job returns a job, or the zero value if there is none.
func (m Monitor) Job(ctx context.Context, id string) (Job, error) {
	all, err := m.Jobs(ctx, id)
	if i := slices.IndexFunc(all, func(j Job) bool { return j.ID == id }); i >= 0 {
		return all[i], err
	}
	return Job{}, err
}

// await waits until reached accepts a job that has not failed. Errors: ErrAborted.
func (m Monitor) await(ctx context.Context, id string, reached func(Job) bool) (j Job, err error) {
	err = wait.Until(ctx, pollInterval, func() (_ bool, err error) {
		switch j, err = m.Job(ctx, id); {
		case err != nil:
			return false, err
		case j.Error == "" && reached(j):
			return true, nil
		case j.Status == Concluded || j.Status == "":
			return false, fmt.Errorf("%w: %s", ErrAborted, cmp.Or(j.Error, "the job has ended"))
		}
		return false, nil
	})
	return j, err
}

func inState(states ...string) func(Job) bool {
	return func(j Job) bool { return slices.Contains(states, j.Status) }
}

// sendAndAwait sends a command to a job and waits until it is in one of the states.
func (m Monitor) sendAndAwait(ctx context.Context, command, id string, states ...string) (Job, error) {
	// QEMU refuses the command if the job has just failed, and then the job has the better error.
	if err := m.do(ctx, command, map[string]string{"id": id}, nil); err != nil {
		return Job{}, m.explain(ctx, id, err)
	}
	return m.await(ctx, id, inState(states...))
}

// explain replaces QEMU's refusal of a command with the error of the job, if it has one.
func (m Monitor) explain(ctx context.Context, id string, err error) error {
	if isQMPError(err) {
		if j, _ := m.Job(ctx, id); j.Error != "" {
			return fmt.Errorf("%w: %s", ErrAborted, j.Error)
		}
	}
	return err
}

// Drop cancels a job unless it has concluded, and returns when it is gone. It is idempotent.
func (m Monitor) Drop(ctx context.Context, id string) error {
	return m.drop(ctx, func(j Job) bool { return j.ID == id })
}

// DropAll is Drop for all jobs whose IDs have a prefix.
func (m Monitor) DropAll(ctx context.Context, prefix string) error {
	return m.drop(ctx, func(j Job) bool { return strings.HasPrefix(j.ID, prefix) })
}

func (m Monitor) drop(ctx context.Context, selected func(Job) bool) error {
	return wait.Until(ctx, pollInterval, func() (bool, error) {
		all, err := m.Jobs(ctx, "")
		for _, j := range all { // a job may change its state meanwhile; the next round shows that
			switch {
			case err != nil || !selected(j):
			case j.Status == Concluded:
				err = m.doIgnoringRefusal(ctx, "job-dismiss", map[string]string{"id": j.ID})
			default:
				err = m.doIgnoringRefusal(ctx, "block-job-cancel", map[string]any{"device": j.ID, "force": true})
			}
		}
		return !slices.ContainsFunc(all, selected), err
	})
}

func (m Monitor) runBackupJob(ctx context.Context, id string, args map[string]any) error {
	args["job-id"], args["auto-dismiss"] = id, false
	err := m.do(ctx, "blockdev-backup", args, nil)
	if err == nil {
		_, err = m.await(ctx, id, inState(Concluded))
	}
	if err != nil {
		return err
	}
	return m.do(ctx, "job-dismiss", map[string]string{"id": id}, nil)
}
