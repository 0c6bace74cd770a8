package block

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/vm/qmp"
)

// mirrorBuffer is QEMU's default for how many bytes a mirror copies before it first waits for its speed limit.
const mirrorBuffer = 16 << 20

// Mirror describes a job that copies a disk while the guest writes to it.
type Mirror struct {
	ID string
	// Source is the node that the guest writes.
	Source string
	// Target has all options of the target's top node, which the caller has added. StartMirror reopens it so that it
	// turns zeroes into holes. The caller reopens it before the guest uses it.
	Target map[string]any
	// Version is that of the running process.
	Version qmp.Version
	// Bandwidth limits the copy, in bytes per second. 0 is no limit.
	Bandwidth int64
	// Synchronous makes the guest's writes wait for the target from the start, and not only after
	// [Monitor.Synchronize]. Before QEMU 8.2 they always do.
	Synchronous bool
	// Switch prepares the job for [Monitor.Complete]. Otherwise it ends with [Monitor.Detach].
	Switch bool
	// Identical says that the target already has the content of the source, so only new writes are copied. The caller
	// has paused the guest.
	Identical bool
	// HidesBase says that Source is a raw node above an image that may have a backing file. It must be small, because
	// it is copied while the guest is paused.
	HidesBase bool
	// Paused runs f while the guest is paused. Most mirrors start without it.
	Paused func(f func() error) error
}

func (j Mirror) target(discard, detectZeroes string) map[string]any {
	options := maps.Clone(j.Target)
	options["discard"], options["detect-zeroes"] = discard, detectZeroes
	return options
}

// changesMode reports whether a mirror can become synchronous while it runs.
func changesMode(v qmp.Version) bool { return v.AtLeast(8, 2) }

// StartMirror starts a mirror. It may wait for the target to take the first data. After an error, the caller drops the
// job. DESIGN.md explains the sequence.
func (m Monitor) StartMirror(ctx context.Context, j Mirror) error {
	if j.HidesBase && !j.Identical {
		return j.Paused(func() error { return m.copyAndStart(ctx, j) })
	}
	version := qemubug.Version(j.Version)
	if j.Identical || !qemubug.MirrorStartLoss.Affects(version) && !qemubug.MirrorStartCrash.Affects(version) {
		if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
			return err
		}
		return m.start(ctx, j, j.Bandwidth, j.Synchronous)
	}
	if err := m.Reopen(ctx, j.target("ignore", "off")); err != nil {
		return err
	}
	both := func() error {
		if err := m.startSlowly(ctx, j); err != nil {
			return err
		}
		return m.explain(ctx, j.ID, m.release(ctx, j))
	}
	if !changesMode(j.Version) { // the guest's writes would reach the target while it is being reopened
		return j.Paused(both)
	}
	return both()
}

// copyAndStart copies the source with a backup job, which also reads what seems unallocated, and mirrors new writes.
func (m Monitor) copyAndStart(ctx context.Context, j Mirror) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	args := map[string]any{"device": j.Source, "target": j.Target["node-name"], "sync": "full"}
	if err := m.copy(ctx, j.ID, args); err != nil {
		return fmt.Errorf("copy %s: %w", j.Source, err)
	}
	j.Identical = true
	return m.StartMirror(ctx, j)
}

// startSlowly starts a mirror that stops after one buffer, and returns when it records all writes.
func (m Monitor) startSlowly(ctx context.Context, j Mirror) error {
	var first Job
	start := func() (err error) {
		if err = m.start(ctx, j, 1, false); err == nil {
			first, err = m.await(ctx, j.ID, func(j Job) bool { return j.Total > 0 || j.Status == Ready })
		}
		return err
	}
	if j.Version.AtLeast(10, 1) { // it scans the source even if the target cannot unmap
		return j.Paused(start)
	}
	size, err := m.Size(ctx, j.Source)
	if err == nil {
		err = start()
	}
	if err == nil && first.Total < size {
		return fmt.Errorf("QEMU %s did not mark the whole disk for copying and could lose writes; retry while the "+
			"guest is stopped", j.Version)
	}
	return err
}

func (m Monitor) start(ctx context.Context, j Mirror, speed int64, synchronous bool) error {
	args := map[string]any{
		"job-id": j.ID, "device": j.Source, "target": j.Target["node-name"], "sync": "full", "speed": speed,
		"auto-finalize": !j.Switch, "auto-dismiss": false,
	}
	if j.Identical {
		args["sync"] = "none"
	}
	if synchronous || !changesMode(j.Version) {
		args["copy-mode"] = "write-blocking"
	}
	if j.Bandwidth > 0 {
		args["buf-size"] = min(max(j.Bandwidth/4, Granularity), mirrorBuffer) // or a low limit holds only on average
	}
	return m.do(ctx, "blockdev-mirror", args, nil)
}

// release gives a mirror that records all writes the settings that its caller requested.
func (m Monitor) release(ctx context.Context, j Mirror) error {
	// A reopen blocks all of QEMU until the target has completed its requests. A paused job has none.
	if _, err := m.advance(ctx, "job-pause", j.ID, "paused", "standby"); err != nil {
		return err
	}
	if err := m.Reopen(ctx, j.target("unmap", "unmap")); err != nil {
		return err
	}
	if err := m.setSpeed(ctx, j.ID, j.Bandwidth); err != nil {
		return err
	}
	if _, err := m.advance(ctx, "job-resume", j.ID, Running, Ready); err != nil {
		return err
	}
	if j.Synchronous && changesMode(j.Version) {
		return m.blockWrites(ctx, j.ID)
	}
	return nil
}

func (m Monitor) setSpeed(ctx context.Context, id string, speed int64) error {
	return m.do(ctx, "block-job-set-speed", map[string]any{"device": id, "speed": speed}, nil)
}

func (m Monitor) blockWrites(ctx context.Context, id string) error {
	return m.do(ctx, "block-job-change", map[string]any{"id": id, "type": "mirror", "copy-mode": "write-blocking"}, nil)
}

// Synchronize makes the guest's writes wait for the target of a ready mirror, ends the bandwidth limit, and reports
// whether source and target are identical yet. It is idempotent.
func (m Monitor) Synchronize(ctx context.Context, id string, v qmp.Version) (identical bool, err error) {
	if !changesMode(v) {
		return true, nil
	}
	type state struct {
		ID        string `json:"device"`
		Identical bool   `json:"actively-synced"`
	}
	var all []state
	if err := m.do(ctx, "query-block-jobs", nil, &all); err != nil || slices.Contains(all, state{id, true}) {
		return err == nil, err
	}
	if err = m.setSpeed(ctx, id, 0); err == nil {
		err = m.blockWrites(ctx, id)
	}
	return false, m.explain(ctx, id, err)
}

// Complete returns when the target of a ready mirror has everything on stable storage. The guest is paused.
func (m Monitor) Complete(ctx context.Context, id string) error {
	_, err := m.advance(ctx, "job-complete", id, Pending)
	return err
}

// Finalize switches the guest to the target after Complete. The job has an error if QEMU did not switch.
func (m Monitor) Finalize(ctx context.Context, id string) (Job, error) {
	return m.advance(ctx, "job-finalize", id, Concluded)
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
