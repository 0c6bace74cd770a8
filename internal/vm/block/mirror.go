package block

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/vm/qmp"
)

// mirrorBuffer is QEMU's default for how many bytes a mirror copies before it first waits for its speed limit.
const mirrorBuffer = 16 << 20

// largeDisk is the size from which a full mirror gets twice that buffer, because it zeroes holes one buffer at a time.
const largeDisk = 512 << 30

// Mirror describes a job that copies a disk while the guest writes to it.
type Mirror struct {
	ID string
	// Source is the node that the guest writes.
	Source string
	// Target has all options of the target's top node, which the caller has added. It is reopened so that it
	// turns zeroes into holes. The caller reopens it before the guest uses it.
	Target map[string]any
	// Version is that of the running process.
	Version qmp.Version
	// Bandwidth limits the copy, in bytes per second. 0 is no limit.
	Bandwidth int64
	// Switch prepares the job for [Monitor.Complete]. Otherwise it ends with [Monitor.Detach].
	Switch bool
	// CatchUp is set if the target has older content of the source, so the mirror copies only new writes. It is called
	// once the mirror records those, and sends the older ones with [Monitor.CopyChanges]. It may be nil.
	CatchUp func(ctx context.Context) error
	// HidesBase says that Source is a raw node above an image that may have a backing file. It must be small, because
	// it is copied while the guest is paused.
	HidesBase bool
	// Paused runs f while the guest is paused. It resumes the guest even if the context has ended. Only
	// HidesBase needs it.
	Paused func(f func() error) error

	large bool // a full mirror of a largeDisk
}

func (j Mirror) target(discard, detectZeroes string) map[string]any {
	options := maps.Clone(j.Target)
	options["discard"], options["detect-zeroes"] = discard, detectZeroes
	return options
}

// checkVersion refuses an unsupported QEMU, as an earlier Sauh release may have started it, because it can lose writes
// or crash. The exception is 10.0, which always marks the whole disk as dirty in startThrottled.
func (j Mirror) checkVersion() error {
	if v := qemubug.Version(j.Version); !v.Supported() && (v.Major != 10 || v.Minor != 0) {
		return model.Errorf(model.ErrInvalid, "the guest still runs on QEMU %s, which cannot copy a disk safely; "+
			"restart it with `sauh vm reboot`, or shut it down, and retry", v)
	}
	return nil
}

// pause runs f while the guest is paused, and limits how long that takes.
func (j Mirror) pause(ctx context.Context, f func(context.Context, Mirror) error) error {
	return j.Paused(func() error {
		limited, cancel := context.WithTimeout(ctx, commandTimeout)
		defer cancel()
		err := f(limited, j)
		if err != nil && ctx.Err() == nil && limited.Err() != nil {
			return fmt.Errorf("the copy did not start within %s; check both storages and retry", commandTimeout)
		}
		return err
	})
}

// StartMirrors starts mirrors, and waits for their targets to take the first data. The guest's writes do not wait for
// the targets until [Monitor.BlockWrites]. After an error, the caller drops the jobs. DESIGN.md explains
// the sequence.
func (m Monitor) StartMirrors(ctx context.Context, all ...Mirror) error {
	// The jobs stay paused until all have started: each graph change blocks QEMU while another job has requests in
	// flight.
	var paused []string
	for _, j := range all {
		err := j.checkVersion()
		switch {
		case err != nil:
			return err
		case j.CatchUp != nil:
			paused, err = append(paused, j.ID), m.startRecording(ctx, j)
		case j.HidesBase:
			err = j.pause(ctx, m.copyAndStart)
		default:
			paused, err = append(paused, j.ID), m.startFullPaused(ctx, j)
		}
		if err != nil {
			return m.explain(ctx, j.ID, err)
		}
	}
	for _, j := range all {
		if j.CatchUp != nil {
			if err := j.CatchUp(ctx); err != nil {
				return err
			}
		}
	}
	for _, id := range paused {
		if _, err := m.sendAndAwait(ctx, "job-resume", id, Running, Ready); err != nil {
			return err
		}
	}
	return nil
}

// startNewWrites starts a mirror of new writes, and returns when it records them.
func (m Monitor) startNewWrites(ctx context.Context, j Mirror) error {
	if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
		return err
	}
	if err := m.start(ctx, j, "none", j.Bandwidth); err != nil {
		return err
	}
	_, err := m.await(ctx, j.ID, isRecording)
	return err
}

// isRecording reports whether a mirror has reached its main loop, from where it misses no write.
func isRecording(j Job) bool { return j.Total > 0 || j.Status == Ready }

// startRecording starts a mirror of new writes, and leaves the job paused. It then records writes and copies none.
func (m Monitor) startRecording(ctx context.Context, j Mirror) error {
	if err := m.startNewWrites(ctx, j); err != nil {
		return err
	}
	_, err := m.sendAndAwait(ctx, "job-pause", j.ID, "paused", "standby")
	return err
}

// copyAndStart copies the source with a backup job, which also reads what seems unallocated, and mirrors new writes.
func (m Monitor) copyAndStart(ctx context.Context, j Mirror) error {
	args := map[string]any{"device": j.Source, "target": j.Target["node-name"], "sync": "full"}
	if err := m.runBackupJob(ctx, j.ID, args); err != nil {
		return fmt.Errorf("copy %s: %w", j.Source, err)
	}
	return m.startNewWrites(ctx, j)
}

// startFullPaused starts a full mirror that records all writes, and leaves the job paused.
func (m Monitor) startFullPaused(ctx context.Context, j Mirror) error {
	if started, err := m.startSparse(ctx, j); started || err != nil {
		return err
	}
	if err := m.Reopen(ctx, j.target("ignore", "off")); err != nil {
		return err
	}
	if err := m.startThrottled(ctx, j); err != nil {
		return err
	}
	// A reopen blocks all of QEMU until the target has completed its requests. A paused job has none.
	if _, err := m.sendAndAwait(ctx, "job-pause", j.ID, "paused", "standby"); err != nil {
		return err
	}
	if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
		return err
	}
	return m.setSpeed(ctx, j.ID, j.Bandwidth)
}

// startThrottled starts a mirror that stops after one buffer, and returns when it records all writes.
func (m Monitor) startThrottled(ctx context.Context, j Mirror) error {
	size, err := m.Size(ctx, j.Source)
	if err != nil {
		return err
	}
	j.large = size >= largeDisk
	if err := m.start(ctx, j, "full", 1); err != nil {
		return err
	}
	first, err := m.await(ctx, j.ID, isRecording)
	if err == nil && first.Total < size && !qemubug.Version(j.Version).Supported() {
		return fmt.Errorf("QEMU %s did not mark the whole disk for copying and could lose writes; retry while the "+
			"guest is stopped", j.Version)
	}
	return err
}

func (m Monitor) start(ctx context.Context, j Mirror, sync string, speed int64) error {
	args := map[string]any{
		"job-id": j.ID, "device": j.Source, "target": j.Target["node-name"], "sync": sync, "speed": speed,
		"auto-finalize": !j.Switch, "auto-dismiss": false,
	}
	if j.Bandwidth > 0 {
		args["buf-size"] = min(max(j.Bandwidth/4, Granularity), mirrorBuffer) // or a low limit holds only on average
	} else if j.large {
		args["buf-size"] = 2 * mirrorBuffer
	}
	return m.do(ctx, "blockdev-mirror", args, nil)
}

func (m Monitor) setSpeed(ctx context.Context, id string, speed int64) error {
	return m.do(ctx, "block-job-set-speed", map[string]any{"device": id, "speed": speed}, nil)
}

// BlockWrites makes the guest's writes wait for the target, so that the mirror catches up however busy the guest is. It
// is idempotent.
func (m Monitor) BlockWrites(ctx context.Context, id string) error {
	return m.do(ctx, "block-job-change", map[string]any{"id": id, "type": "mirror", "copy-mode": "write-blocking"}, nil)
}

// Synchronize is BlockWrites for a ready mirror. It also ends the bandwidth limit, and reports whether
// source and target are identical yet. It is idempotent.
func (m Monitor) Synchronize(ctx context.Context, id string) (identical bool, err error) {
	type state struct {
		ID        string `json:"device"`
		Identical bool   `json:"actively-synced"`
	}
	var all []state
	if err := m.do(ctx, "query-block-jobs", nil, &all); err != nil || slices.Contains(all, state{id, true}) {
		return err == nil, err
	}
	if err = m.setSpeed(ctx, id, 0); err == nil {
		err = m.BlockWrites(ctx, id)
	}
	return false, m.explain(ctx, id, err)
}

// Complete returns when the target of a ready mirror has everything on stable storage. The guest is paused.
func (m Monitor) Complete(ctx context.Context, id string) error {
	_, err := m.sendAndAwait(ctx, "job-complete", id, Pending)
	return err
}

// Finalize switches the guest to the target after Complete. The job has an error if QEMU did not switch.
func (m Monitor) Finalize(ctx context.Context, id string) (Job, error) {
	return m.sendAndAwait(ctx, "job-finalize", id, Concluded)
}

// Detach ends ready mirrors without switching to their targets. The guest is paused. It fails unless each target has
// everything on stable storage.
func (m Monitor) Detach(ctx context.Context, jobs []Job) error {
	for _, j := range jobs {
		if j.Status != Ready { // only then does a cancellation complete the copy
			return fmt.Errorf("disk mirror is in state %s: %s", j.Status, j.Error)
		}
		if err := m.do(ctx, "block-job-cancel", map[string]string{"device": j.ID}, nil); err != nil {
			return m.explain(ctx, j.ID, err)
		}
	}
	for _, j := range jobs {
		if _, err := m.await(ctx, j.ID, inState(Concluded)); err != nil {
			return err
		}
	}
	return nil
}
