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

// counters are what the source's machine decides by.
func (i info) counters() migrate.Progress {
	return migrate.Progress{
		Round: i.RAM.Rounds, Sent: i.RAM.Transferred, Remaining: i.RAM.Remaining,
		Pages: i.RAM.Normal + i.RAM.Zero, Copied: (i.RAM.Normal + i.RAM.Zero) * i.RAM.PageSize,
		Dirty: i.RAM.DirtyPages * i.RAM.PageSize,
	}
}

// monitor gives each QMP command used here a name and a deadline.
type monitor struct {
	*qmp.Conn
}

func (m monitor) do(ctx context.Context, command string, args, out any) error {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	return m.Execute(ctx, command, args, out)
}

func (m monitor) block() block.Monitor { return block.Of(m.Conn) }

// paused runs f while the guest is paused. If the agent exits meanwhile, resolving the migration resumes the guest.
func (m monitor) paused(ctx context.Context, f func() error) error {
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

// info is query-migrate's answer.
type info struct {
	Status string `json:"status"`
	Error  string `json:"error-desc"`
	RAM    struct {
		Total       int64   `json:"total"`
		Remaining   int64   `json:"remaining"`
		Transferred int64   `json:"transferred"`
		Rounds      int     `json:"dirty-sync-count"`
		DirtyPages  int64   `json:"dirty-pages-rate"` // a second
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
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	var i info
	err := m.Execute(ctx, "query-migrate", nil, &i)
	return i, err
}

func (i info) progress(p migrate.Phase) model.MigrationProgress {
	return model.MigrationProgress{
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

// takeImages opens the images of a guest that stays paused, as cont does for one that goes on. Without them QEMU ends at the first thing that is done with a disk.
func (m monitor) takeImages(ctx context.Context) error {
	if m.Version().AtLeast(10, 0) {
		return m.do(ctx, "blockdev-set-active", map[string]any{"active": true}, nil)
	}
	if err := m.cont(ctx); err != nil {
		return err
	}
	return m.do(ctx, "stop", nil, nil)
}

// announce has the guest's network cards tell the switches where they are: at once and, should
// a frame get lost, four more times within a second. Nobody waits long for the answer: a QEMU whose guest waits for memory that never comes has none, and whoever
// asked it has to find that out.
func (m monitor) announce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lookTimeout)
	defer cancel()
	return m.do(ctx, "announce-self", map[string]int{"initial": 50, "max": 550, "rounds": 5, "step": 100}, nil)
}

// translate turns QEMU's events into the machines'; ok is false for those that concern nobody here.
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
