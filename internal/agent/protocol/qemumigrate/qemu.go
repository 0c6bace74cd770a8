package qemumigrate

import (
	"context"
	"encoding/json"
	"errors"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
)

// counters returns the sample for the source's state machine.
func (i info) counters() migrate.Progress {
	return migrate.Progress{
		Round: i.RAM.Rounds, Sent: i.RAM.Transferred, Remaining: i.RAM.Remaining,
		Pages: i.RAM.Normal + i.RAM.Zero, Copied: (i.RAM.Normal + i.RAM.Zero) * i.RAM.PageSize,
		Dirty: i.RAM.DirtyPages * i.RAM.PageSize,
	}
}

// monitor wraps the QMP commands of a migration, and gives each a deadline.
type monitor struct {
	*qmp.Conn
}

func (m monitor) do(ctx context.Context, command string, args, out any) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return m.Execute(ctx, command, args, out)
}

func (m monitor) block() block.Monitor { return block.Of(m.Conn) }

// whilePaused runs f while the guest is paused. If the agent (the per-node daemon) exits meanwhile, it resumes the
// guest when it resolves the migration after its restart.
func (m monitor) whilePaused(ctx context.Context, f func() error) error {
	status, err := m.status(ctx)
	if err != nil {
		return err
	}
	if status != "running" {
		return f()
	}
	if err = m.do(ctx, "stop", nil, nil); err == nil {
		err = f()
	}
	return errors.Join(err, m.cont(context.WithoutCancel(ctx)))
}

func (m monitor) status(ctx context.Context) (string, error) {
	var s struct {
		Status string `json:"status"`
	}
	err := m.do(ctx, "query-status", nil, &s)
	return s.Status, err
}

// info is the response of query-migrate.
type info struct {
	Status string `json:"status"`
	Error  string `json:"error-desc"`
	RAM    struct {
		Total       int64   `json:"total"`
		Remaining   int64   `json:"remaining"`
		Transferred int64   `json:"transferred"`
		Rounds      int     `json:"dirty-sync-count"`
		DirtyPages  int64   `json:"dirty-pages-rate"` // per second
		Normal      int64   `json:"normal"`           // pages
		Zero        int64   `json:"duplicate"`
		PageSize    int64   `json:"page-size"`
		Mbps        float64 `json:"mbps"`
	} `json:"ram"`
	ExpectedDowntime int64 `json:"expected-downtime"` // ms
	Downtime         int64 `json:"downtime"`
	TotalTime        int64 `json:"total-time"`
	Addresses        []struct {
		Type string `json:"type"`
		Host string `json:"host"`
		Port string `json:"port"`
	} `json:"socket-address"`
}

func (m monitor) info(ctx context.Context) (info, error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	var i info
	err := m.Execute(ctx, "query-migrate", nil, &i)
	return i, err
}

func (i info) progress(p migrate.Phase) model.Progress {
	return model.Progress{
		Phase:              string(p),
		Round:              i.RAM.Rounds,
		TransferredBytes:   i.RAM.Transferred,
		RemainingBytes:     i.RAM.Remaining,
		TotalBytes:         i.RAM.Total,
		DirtyBytesPerSec:   i.RAM.DirtyPages * i.RAM.PageSize,
		BytesPerSec:        int64(i.RAM.Mbps * 1e6 / 8),
		ExpectedDowntimeMS: i.ExpectedDowntime,
		DowntimeMS:         i.Downtime,
		TotalMS:            i.TotalTime,
	}
}

func (m monitor) cont(ctx context.Context) error { return m.do(ctx, "cont", nil, nil) }

// activateImages activates the images of a guest that stays paused, as cont does for one that resumes. Otherwise QEMU
// exits at the next operation on a disk.
func (m monitor) activateImages(ctx context.Context) error {
	if m.Version().AtLeast(10, 0) {
		return m.do(ctx, "blockdev-set-active", map[string]any{"active": true}, nil)
	}
	if err := m.cont(ctx); err != nil {
		return err
	}
	return m.do(ctx, "stop", nil, nil)
}

// announce makes the guest's NICs announce their location to the switches: at once, and four more times within a second
// in case a frame is lost. The timeout is short, because a QEMU whose guest waits for a page that never arrives does
// not respond, and the caller must be free to detect that.
func (m monitor) announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	return m.do(ctx, "announce-self", map[string]int{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil)
}

// translate converts a QMP event into an event for the state machines. ok is false for irrelevant events.
func translate(ev qmp.Event) (_ migrate.Event, ok bool) {
	switch ev.Name {
	case "STOP":
		return migrate.Stopped{}, true
	case "MIGRATION":
		var d struct {
			Status string `json:"status"`
		}
		if json.Unmarshal(ev.Data, &d) != nil {
			return nil, false
		}
		return migrate.Migration{Status: d.Status}, true
	}
	return nil, false
}
