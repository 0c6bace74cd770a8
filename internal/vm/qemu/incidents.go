package qemu

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// followRetry is the delay before redialing an unresponsive monitor, such as that of a frozen QEMU.
	followRetry = time.Second
	// resetPoll is the interval at which Reset checks whether QEMU has performed the reset.
	resetPoll = 10 * time.Millisecond
)

// Follow calls report for each of the guest's incidents (events that concern its health, such as a panic or an I/O
// error), in order, until ctx is done, the process exits or p is closed. It reports the guest's status first, and again
// after each reconnection, because events may have been missed. If the guest is paused by an I/O error, it also reports
// that error again. report must not block for long. Follow leaves no goroutine running.
func (p *Process) Follow(ctx context.Context, report func(health.Incident)) {
	for p.Running() && ctx.Err() == nil {
		if errors.Is(p.follow(ctx, report), os.ErrClosed) {
			return
		}
		wait.SleepOrWake(ctx, followRetry, p.done)
	}
}

// follow is Follow over one connection.
func (p *Process) follow(ctx context.Context, report func(health.Incident)) error {
	conn, err := p.QMP(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	events := conn.Subscribe(ctx) // before the status query, so that no event is missed
	if err := p.reportStatus(ctx, report); err != nil {
		return err
	}
	for ev := range events {
		if i, ok := p.incident(ev); ok {
			report(i)
		}
	}
	return conn.Err()
}

func (p *Process) reportStatus(ctx context.Context, report func(health.Incident)) error {
	s, err := p.Status(ctx)
	if err != nil {
		return err
	}
	report(health.Incident{Kind: health.StatusKnown, Status: s.Status, Time: time.Now()})
	if s.Status != "io-error" {
		return nil
	}
	var blocks []struct {
		QDev     string `json:"qdev"`
		IOStatus string `json:"io-status"`
	}
	if err := p.Execute(ctx, "query-block", nil, &blocks); err != nil {
		return err
	}
	for _, b := range blocks {
		if b.IOStatus == "failed" || b.IOStatus == "nospace" {
			i := p.withDisk(health.Incident{
				Kind: health.IOError, NoSpace: b.IOStatus == "nospace", Action: "stop", Time: time.Now(),
			}, b.QDev)
			i.Reason = "paused after an I/O error"
			report(i)
		}
	}
	return nil
}

// incident converts a QMP event. ok is false for events unrelated to the guest's health.
func (p *Process) incident(ev qmp.Event) (i health.Incident, ok bool) {
	var d struct {
		Action    string `json:"action"`
		QOMPath   string `json:"qom-path"`
		Node      string `json:"node-name"`
		Operation string `json:"operation"`
		NoSpace   bool   `json:"nospace"`
		Reason    string `json:"reason"`
	}
	if len(ev.Data) > 0 && json.Unmarshal(ev.Data, &d) != nil {
		return i, false // QEMU's events always use these types for these fields
	}
	i.Time, i.Action, i.Reason = ev.Time, d.Action, d.Reason
	switch ev.Name {
	case "GUEST_PANICKED":
		i.Kind = health.Panicked
	case "BLOCK_IO_ERROR":
		i.Kind, i.Write, i.NoSpace = health.IOError, d.Operation == "write", d.NoSpace
		i = p.withDisk(i, d.QOMPath, d.Node)
	case "STOP", "SUSPEND":
		i.Kind = health.Stopped
	case "RESUME", "WAKEUP":
		i.Kind = health.Resumed
	case "RESET":
		i.Kind, i.Reason = health.Reset, ""
	case "WATCHDOG":
		i.Kind = health.WatchdogFired
	default:
		return i, false
	}
	return i, true
}

// withDisk sets the disk of i from QOM paths or node names, such as "/machine/peripheral/virtio0/virtio-backend" or
// "drive-virtio0".
func (p *Process) withDisk(i health.Incident, places ...string) health.Incident {
	for _, place := range places {
		for part := range strings.SplitSeq(place, "/") {
			for _, d := range p.Spec().Disks {
				if part == d.ID || part == d.Node() || part == d.node("file") {
					i.Disk, i.Volume = d.ID, d.Volume
					return i
				}
			}
		}
	}
	return i
}

// Reset performs a hard reset, which loses the guest's unwritten data. A guest that was halted by a panic, an I/O error
// or its watchdog runs afterwards; a paused guest stays paused. Reset returns model.ErrBusy during and after a
// migration. Other errors are as for Execute.
func (p *Process) Reset(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	was, err := p.Status(ctx)
	if err != nil {
		return err
	}
	stuck := false
	switch was.Status {
	case "inmigrate", "finish-migrate", "postmigrate", "colo", "save-vm", "restore-vm":
		return model.Errorf(model.ErrBusy, "guest %s cannot be reset during a migration (%s)", p.vmid, was.Status)
	case "guest-panicked", "io-error", "watchdog", "internal-error":
		stuck = true
	}
	if err := p.Execute(ctx, "system_reset", nil, nil); err != nil || !stuck {
		return err
	}
	// QEMU resets after it has responded. An earlier cont would resume the failed guest.
	for now := was; now.Status == was.Status; {
		if !wait.Sleep(ctx, resetPoll) {
			return p.explain(ctx.Err())
		}
		if now, err = p.Status(ctx); err != nil {
			return err
		}
	}
	return p.Continue(ctx)
}
