package qemu

import (
	"context"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/storage"
)

// ForQEMU returns s with the workarounds for a QEMU version. The guest sees the same hardware.
func (s Spec) ForQEMU(v qemubug.Version) Spec {
	s.QEMU, s.Disks = v, slices.Clone(s.Disks)
	for i := range s.Disks {
		s.Disks[i].QEMU = v
	}
	return s
}

// withWorkarounds returns d without the options that trigger defects of its QEMU version. No version is safe with an
// I/O thread: a pause waits only for the requests, and can close the notifier of an interrupt that the thread has
// deferred to the end of its batch. Drivers that do not batch, such as librbd, are no exception: a SCSI command of
// several steps can outlast the pause, and then waits for the lock that the pausing thread holds.
func (d Disk) withWorkarounds() Disk {
	d.IOThread = d.IOThread && !d.QEMU.Known()
	if d.QEMU.Supported() {
		return d
	}
	// The process was started by an earlier release, and a disk that it opens or reopens must stay safe.
	if d.Format == storage.QCOW2 {
		d.Discard, d.DetectZeroes = false, ""
	}
	if d.QEMU.Known() {
		d.AIO, d.DefaultAIO = "", ""
	}
	return d
}

// wantsIOThread reports whether d requests an I/O thread on a controller that supports one.
func (s Spec) wantsIOThread(d Disk) bool {
	return d.IOThread && (busType(d) == "virtio" || busType(d) == "scsi" && s.SCSIController == scsiSingle)
}

// IOThreadOverride explains the one setting that Sauh replaces.
const IOThreadOverride = "Sauh ignores iothread=1, because a defect in QEMU can hang the disk when the guest is paused"

// Overrides returns a line for a task log for each setting that a workaround replaces. Each begins with its disk.
func (s Spec) Overrides() []string {
	var lines []string
	for _, d := range s.Disks {
		if s.wantsIOThread(d) && !d.withWorkarounds().IOThread {
			lines = append(lines, d.ID+": "+IOThreadOverride)
		}
	}
	return lines
}

// pauseForFirstIOLimit runs change, which gives device id the settings of next. It pauses the guest meanwhile if a disk
// with an I/O thread gets its first I/O limit, which can crash QEMU before 10.0.15.
func (p *Process) pauseForFirstIOLimit(ctx context.Context, now, next Spec, id string, change func() error) error {
	from, _ := now.Disk(id)
	to, _ := next.Disk(id)
	first := from.Limits == pveconf.Limits{} && to.Limits != pveconf.Limits{}
	if !first || !next.wantsIOThread(to.withWorkarounds()) {
		return change()
	}
	if status, err := p.Status(ctx); err != nil {
		return err
	} else if !status.Running {
		return change()
	}
	if err := p.recordLimitPaused(true); err != nil {
		return err
	}
	err := p.Execute(ctx, "stop", nil, nil)
	if err == nil {
		err = change()
	}
	return errors.Join(err, p.endLimitPause(context.WithoutCancel(ctx)))
}

// endLimitPause resumes a guest that pauseForFirstIOLimit has paused, even before a restart of the agent (Sauh's
// per-node service).
func (p *Process) endLimitPause(ctx context.Context) error {
	if !p.state().LimitPaused {
		return nil
	}
	if err := p.Continue(ctx); err != nil {
		return err
	}
	return p.recordLimitPaused(false)
}

func (p *Process) recordLimitPaused(paused bool) error {
	st := p.state()
	st.LimitPaused = paused
	return p.saveState(st)
}
