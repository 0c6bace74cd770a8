package disks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qemu"
)

// machine wraps the QMP commands for a running VM. Unless a method says otherwise, only ctx limits them.
type machine struct{ Process }

func (m machine) do(ctx context.Context, command string, args, out any) error {
	conn, err := m.QMP(ctx)
	if err != nil {
		return err
	}
	return conn.Execute(ctx, command, args, out)
}

func (m machine) guest() model.VMID { return m.Spec().VMID }

// Execute implements dirty.QEMU.
func (m machine) Execute(ctx context.Context, command string, args, out any) error {
	return m.do(ctx, command, args, out)
}

// exited reports whether QEMU has ended, also if its handle has been closed since.
func (m machine) exited() bool {
	select {
	case <-m.Done():
		return true
	default:
		return !m.Running()
	}
}

// nodeOf is the block node of a volume that the machine may write, "" if it has none.
func (m machine) nodeOf(volume string) string {
	for _, d := range m.Spec().Disks {
		if d.Volume == volume && !d.ReadOnly && !d.CDROM && d.ID != tpmState {
			return d.Node()
		}
	}
	return ""
}

// isTruncated reports whether the guest sees only the beginning of a volume.
func (m machine) isTruncated(volume string) bool {
	return slices.ContainsFunc(m.Spec().Disks, func(d qemu.Disk) bool { return d.Volume == volume && d.Bytes > 0 })
}

// tpmState is the disk that swtpm writes instead of QEMU.
const tpmState = "tpmstate0"

func (m machine) hasWritable(d disk) bool { return m.nodeOf(d.volume) != "" }

func (m machine) volumes(writable bool) (all []string) {
	for _, d := range m.Spec().Disks {
		if !writable || !d.CDROM && !d.ReadOnly {
			all = append(all, d.Volume)
		}
	}
	return all
}

func (m machine) status(ctx context.Context) (string, error) {
	var s struct {
		Status string `json:"status"`
	}
	err := m.do(ctx, "query-status", nil, &s)
	return s.Status, err
}

// statusWithTimeout is like status, with a short timeout. A QEMU that is blocked on a storage does not respond.
func (m machine) statusWithTimeout(ctx context.Context) (status string, err error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	if status, err = m.status(ctx); errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("QEMU is not responding; check the storages of the guest with `sauh doctor`: %w", err)
	}
	return status, err
}

// pause pauses the guest; resume continues it if it was running. After an error there is nothing to resume.
func (m machine) pause(ctx context.Context) (resume func() error, err error) {
	status, err := m.statusWithTimeout(ctx)
	if err != nil || status != "running" {
		return func() error { return nil }, err
	}
	resume = func() error { return m.resume(ctx) }
	short, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()
	if err := m.do(short, "stop", nil, nil); err != nil {
		// QEMU runs commands in order, so the guest continues as soon as a blocked stop returns.
		return nil, errors.Join(fmt.Errorf("pause the guest: %w", err), resume())
	}
	return resume, nil
}

// resume continues a paused guest, even after ctx has ended.
func (m machine) resume(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), queryTimeout)
	defer cancel()
	return m.do(ctx, "cont", nil, nil)
}

// memoryTransfer is the result of query-migrate while memory is saved to a file or loaded from one.
type memoryTransfer struct {
	Status string `json:"status"`
	Error  string `json:"error-desc"`
	RAM    struct {
		Total       int64 `json:"total"`
		Transferred int64 `json:"transferred"`
		Remaining   int64 `json:"remaining"`
		Rounds      int   `json:"dirty-sync-count"`
	} `json:"ram"`
}

// await polls until the transfer is in one of the states or has ended, and calls onPoll in between.
func (m machine) await(ctx context.Context, onPoll func(memoryTransfer) error, states ...string) error {
	for {
		var t memoryTransfer
		if err := m.do(ctx, "query-migrate", nil, &t); err != nil {
			return err
		}
		if slices.Contains(states, t.Status) {
			return nil
		}
		if t.Status == "failed" || t.Status == "cancelled" || t.Status == "completed" {
			return fmt.Errorf("QEMU memory transfer failed (%s): %s", t.Status, t.Error)
		}
		if err := onPoll(t); err != nil {
			return err
		}
		if !wait.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
}

// pollInterval is short because the guest is paused at the end of a transfer.
const pollInterval = 10 * time.Millisecond

// setPauseBeforeSwitchover sets whether QEMU pauses the guest before the end of a transfer and waits for
// migrate-continue.
func (m machine) setPauseBeforeSwitchover(ctx context.Context, on bool) error {
	return m.setCapabilities(ctx, map[string]bool{"pause-before-switchover": on})
}

// setCapabilities sets migration capabilities.
func (m machine) setCapabilities(ctx context.Context, wanted map[string]bool) error {
	var all []any
	for name, on := range wanted {
		all = append(all, map[string]any{"capability": name, "state": on})
	}
	return m.do(ctx, "migrate-set-capabilities", map[string]any{"capabilities": all}, nil)
}

// prepareSave configures a transfer to a file. A process keeps the settings of an earlier migration, such as TLS and
// multifd, so they are reset.
func (m machine) prepareSave(ctx context.Context) error {
	err := m.setCapabilities(ctx, map[string]bool{
		"pause-before-switchover": true, "multifd": false, "postcopy-ram": false, "auto-converge": false,
	})
	if err != nil {
		return err
	}
	return m.do(ctx, "migrate-set-parameters",
		map[string]any{"max-bandwidth": 0, "downtime-limit": downtimeLimitMS, "tls-creds": ""}, nil)
}

// isPaused reports whether a guest is paused for any reason, in which case an operation must not resume it. p may be
// nil.
func isPaused(ctx context.Context, p Process) (bool, error) {
	if p == nil {
		return false, nil
	}
	status, err := machine{p}.statusWithTimeout(ctx)
	return status != "running", err
}

// restoreRunState cancels a transfer in progress, and resumes the guest unless it was paused before.
func (m machine) restoreRunState(ctx context.Context, wasPaused bool) error {
	ctx, cancel := context.WithTimeout(ctx, storage.StallTimeout)
	defer cancel()
	var t memoryTransfer
	if err := m.do(ctx, "query-migrate", nil, &t); err != nil {
		return err
	}
	switch t.Status {
	case "", "none", "completed", "failed", "cancelled":
	default:
		if err := m.do(ctx, "migrate_cancel", nil, nil); err != nil {
			return err
		}
		if err := m.await(ctx, func(memoryTransfer) error { return nil }, "cancelled", "failed",
			"completed"); err != nil {
			return err
		}
	}
	if err := m.setPauseBeforeSwitchover(ctx, false); err != nil {
		return err
	}
	status, err := m.status(ctx)
	if err != nil || status == "running" || wasPaused && status != "postmigrate" {
		return err
	}
	if err := m.do(ctx, "cont", nil, nil); err != nil || !wasPaused {
		return err
	}
	return m.do(ctx, "stop", nil, nil) // cont and stop is the only way from "postmigrate" back to "paused"
}
