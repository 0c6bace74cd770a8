package task

import (
	"cmp"
	"math"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

const (
	// rateWindow is the period over which the rate is averaged.
	rateWindow = 30 * time.Second
	// sampleInterval is the shortest time between two samples, and the shortest period that gives a rate.
	sampleInterval = time.Second
)

type sample struct {
	at    time.Time
	bytes int64
}

// meter holds a task's progress, and derives the rate and the time left.
type meter struct {
	current model.Progress
	// transfer is the last report with transferred data. A finished task shows this, and not the progress of its
	// cleanup.
	transfer model.Progress
	samples  []sample // of the current phase, oldest first
}

func (m *meter) set(p model.Progress, now time.Time) {
	if p.Phase != m.current.Phase || p.TransferredBytes < m.current.TransferredBytes {
		m.samples = nil
	}
	m.current = p
	if p.Round > 0 || p.TransferredBytes > 0 && p.Phase != model.PhaseDelete {
		m.transfer = p
	}
	if n := len(m.samples); n == 0 || now.Sub(m.samples[n-1].at) >= sampleInterval {
		m.samples = append(m.samples, sample{now, p.TransferredBytes})
	}
	for len(m.samples) > 1 && now.Sub(m.samples[1].at) >= rateWindow {
		m.samples = m.samples[1:]
	}
}

// running returns the progress of a running task, or nil if it has reported none. The rate falls during a stall.
func (m *meter) running(now time.Time) *model.Progress {
	if len(m.samples) == 0 {
		return nil
	}
	p := m.current
	if p.Round == 0 { // in a live migration, QEMU reports the rate
		p.BytesPerSec = m.rate(now)
	}
	if net := p.BytesPerSec - p.DirtyBytesPerSec; net > 0 {
		p.SecondsLeft = int64(math.Ceil(float64(p.RemainingBytes) / float64(net)))
	}
	return &p
}

// rate returns bytes per second. Some programs report only each percent, so a pause counts as a stall only as far as it
// exceeds the usual time between two reports.
func (m *meter) rate(now time.Time) int64 {
	if len(m.samples) < 2 {
		return 0
	}
	first, last := m.samples[0], m.samples[len(m.samples)-1]
	period := last.at.Sub(first.at)
	stall := max(0, now.Sub(last.at)-period/time.Duration(len(m.samples)-1))
	if stall > max(rateWindow, period) {
		return 0
	}
	return int64(float64(last.bytes-first.bytes) / (period + stall).Seconds())
}

// final returns the progress of a task that has ended, or nil if it has transferred nothing.
func (m *meter) final() *model.Progress {
	if m.transfer.Phase == "" {
		return nil
	}
	p := m.transfer
	return &p
}

// Progress reports the progress of a live migration and its rounds. rounds must not be changed afterwards.
func (t *Task) Progress(p model.Progress, rounds []model.MigrationRound) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.meter.set(p, time.Now())
	t.rec.Rounds = rounds
}

// SetSubject sets model.Task.Subject.
func (t *Task) SetSubject(subject string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rec.Subject = subject
}

// onPhase receives the reports of storage.Phase.
func (t *Task) onPhase(phase string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.meter.current.Round == 0 { // the cleanup after a live migration must not replace its figures
		t.phase = phase
		t.meter.set(model.Progress{Phase: phase}, time.Now())
	}
}

// onProgress receives the reports of storage.Progress.
func (t *Task) onProgress(done, total int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.meter.current.Round == 0 {
		t.meter.set(model.Progress{
			Phase: cmp.Or(t.phase, model.PhaseCopy), TransferredBytes: done, RemainingBytes: max(0, total-done),
			TotalBytes: total,
		}, time.Now())
	}
}

// record returns the task as the API shows it.
func (t *Task) record() model.Task {
	t.mu.Lock()
	defer t.mu.Unlock()
	rec := t.rec
	if rec.End == 0 {
		rec.Progress = t.meter.running(time.Now())
	}
	return rec
}
