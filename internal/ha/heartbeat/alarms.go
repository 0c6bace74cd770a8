package heartbeat

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	core "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Alarm reports that this node has detected a guest running on two nodes at once, a "double run". Its durations refer
// to the boot clock at the time it was raised.
type Alarm struct {
	core.Alarm
	// Observer is the node that raised the alarm. At is the wall-clock time, for display.
	Observer string    `json:"observer"`
	At       time.Time `json:"at"`
}

// Alarms returns the unacknowledged alarms, with their latest evidence.
func (b *Service) Alarms() []Alarm {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.alarms()
}

// alarms implements Alarms. b.mu must be held.
func (b *Service) alarms() []Alarm {
	var out []Alarm
	for _, a := range b.detector.Alarms() {
		out = append(out, Alarm{Alarm: a, Observer: b.cfg.Node, At: b.raisedAt[a.ID]})
	}
	return out
}

// Acknowledge clears an alarm. If the guest keeps running twice, a new one is raised within seconds. It returns
// model.ErrNotFound for an unknown ID. If the alarm file cannot be written, the alarm stays.
func (b *Service) Acknowledge(id string) error {
	b.saving.Lock()
	defer b.saving.Unlock()
	all := b.Alarms()
	rest := slices.DeleteFunc(slices.Clone(all), func(a Alarm) bool { return a.ID == id })
	if len(rest) == len(all) {
		return model.Errorf(model.ErrNotFound, "alarm %q does not exist on %s, or was already acknowledged",
			id, b.cfg.Node)
	}
	if err := saveAlarms(b.file, rest); err != nil {
		return fmt.Errorf("acknowledge alarm %s: %w", id, err)
	}
	b.mu.Lock()
	b.detector.Step(sys.BootTime(), core.Acknowledge{ID: id})
	delete(b.raisedAt, id)
	b.mu.Unlock()
	b.cfg.Log.Warn("double-run alarm acknowledged", "alarm", id)
	return nil
}

// ReportStray raises an alarm for a local QEMU that runs another node's guest. The caller kills that process.
func (b *Service) ReportStray(f core.Found) {
	b.mu.Lock()
	raised := b.detector.Step(sys.BootTime(), f)
	b.mu.Unlock()
	b.raise(raised)
}

// raise saves and reports new alarms.
func (b *Service) raise(raised []core.Alarm) {
	if len(raised) == 0 {
		return
	}
	now := time.Now()
	b.mu.Lock()
	for _, a := range raised {
		b.raisedAt[a.ID] = now
	}
	b.mu.Unlock()
	b.save()
	for _, a := range raised {
		b.report(Alarm{Alarm: a, Observer: b.cfg.Node, At: now})
	}
}

func (b *Service) report(a Alarm) {
	b.cfg.Log.Error("DOUBLE RUN: "+a.String(), "alarm", a.ID, "vmid", int(a.VMID))
	if b.cfg.OnAlarm != nil {
		b.cfg.OnAlarm(a)
	}
}

// save writes the alarm file. If that fails, the alarms stay in memory and retrySave tries again.
func (b *Service) save() {
	b.saving.Lock()
	defer b.saving.Unlock()
	err := saveAlarms(b.file, b.Alarms())
	if err != nil {
		b.cfg.Log.Error("cannot save double-run alarm; it will be lost when this agent stops", "err", err)
	}
	b.mu.Lock()
	b.unsaved = err != nil
	b.mu.Unlock()
}

func (b *Service) retrySave() {
	b.mu.Lock()
	unsaved := b.unsaved
	b.mu.Unlock()
	if unsaved {
		b.save()
	}
}

func loadAlarms(file string) ([]Alarm, error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read alarms: %w", err)
	}
	var alarms []Alarm
	if err := json.Unmarshal(data, &alarms); err != nil {
		return nil, fmt.Errorf("read alarms: %s: %w; inspect the file, then move it elsewhere", file, err)
	}
	return alarms, nil
}

// saveAlarms replaces the file atomically.
func saveAlarms(file string, alarms []Alarm) error {
	data, err := json.MarshalIndent(alarms, "", "  ")
	if err != nil {
		return fmt.Errorf("encode alarms: %w", err)
	}
	if err := sys.WriteFile(file, append(data, '\n')); err != nil {
		return fmt.Errorf("write alarms: %w", err)
	}
	return nil
}
