package qemu

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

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

// safe returns d as QEMU gets it. If the version is unknown, only the workarounds for qcow2 apply.
func (d Disk) safe() Disk {
	// qcow2's discard-no-unref is no alternative: it punches holes into clusters that snapshots still use.
	if d.Format == storage.QCOW2 && qemubug.QCOW2Discard.Affects(d.QEMU) {
		d.Discard = false
		if d.DetectZeroes == "unmap" {
			d.DetectZeroes = "on"
		}
	}
	if d.linkedQCOW2() && qemubug.QCOW2ZeroLoss.Affects(d.QEMU) {
		d.DetectZeroes = ""
	}
	if !d.QEMU.Known() {
		return d
	}
	if threadDefect(d.QEMU).Affects(d.QEMU) {
		d.IOThread = false
	}
	if defect := d.aioDefect(); defect != nil && defect.Affects(d.QEMU) {
		d.AIO = ""
	}
	return d
}

// linkedQCOW2 reports whether d is a qcow2 overlay of a template's volume that can have concurrent writes.
func (d Disk) linkedQCOW2() bool {
	return d.Format == storage.QCOW2 && strings.Contains(d.Volume, "/base-") &&
		!d.ReadOnly && !d.CDROM && d.ID != efiDisk && d.ID != tpmState
}

// threadDefect returns the defect that decides whether version v can use I/O threads.
func threadDefect(v qemubug.Version) *qemubug.Defect {
	for _, defect := range []*qemubug.Defect{qemubug.GraphHang, qemubug.DrainAbort} {
		if defect.Affects(v) {
			return defect
		}
	}
	return qemubug.PauseLosesInterrupt
}

// aioDefect returns the defect of the disk's AIO mode, or nil.
func (d Disk) aioDefect() *qemubug.Defect {
	if isRemote(d.Path) {
		return nil
	}
	return map[string]*qemubug.Defect{"native": qemubug.NativeShortRead, "io_uring": qemubug.URingStall}[d.aio()]
}

// threaded reports whether d asks for an I/O thread on a controller that can have one.
func (s Spec) threaded(d Disk) bool {
	return d.IOThread && (family(d) == "virtio" || family(d) == "scsi" && s.SCSIController == scsiSingle)
}

// Exposures lists the defects of its QEMU that the disks of s can trigger, or could without their workarounds.
func (s Spec) Exposures() []qemubug.Exposure {
	v := s.QEMU
	if !v.Known() {
		return nil
	}
	var all []qemubug.Exposure
	for _, d := range s.Disks {
		add := func(applies bool, defect *qemubug.Defect, state qemubug.State) {
			if applies && defect.Affects(v) {
				all = append(all, qemubug.Exposure{Defect: defect, QEMU: v, Disk: d.ID, State: state})
			}
		}
		writable := !d.CDROM && !d.ReadOnly
		add(writable && d.Discard && d.Format == storage.QCOW2, qemubug.QCOW2Discard, qemubug.Avoided)
		add(d.linkedQCOW2() && d.DetectZeroes != "", qemubug.QCOW2ZeroLoss, qemubug.Avoided)
		add(s.threaded(d), threadDefect(v), qemubug.Avoided)
		add(d.aioDefect() != nil, d.aioDefect(), qemubug.Avoided)

		ata := writable && (family(d) == "ide" || family(d) == "sata")       // which offer TRIM even without discard=on
		zeroes := writable && (family(d) == "virtio" || family(d) == "scsi") // which have a command for zero writes
		add(zeroes && d.Format == storage.QCOW2, qemubug.QCOW2ZeroUnmap, qemubug.Open)
		add(d.linkedQCOW2(), qemubug.QCOW2ZeroLoss, qemubug.Open)
		add(ata, qemubug.IDEReset, qemubug.Open)
		add(ata, qemubug.TrimHang, qemubug.Open)
		add(family(d) == "scsi" && strings.HasPrefix(s.SCSIController, "virtio"), qemubug.SCSICancelHang, qemubug.Open)
		add(isRemote(d.Path) && !isRBD(d.Path), qemubug.NFSHang, qemubug.Open)
		add(isRBD(d.Path), qemubug.CephQueryHang, qemubug.Open)
		add(s.threaded(d.safe()), qemubug.MirrorResetAbort, qemubug.Open)
	}
	return all
}

// Overrides returns a line for a task log for each setting that a workaround replaces. Each begins with its disk.
func (s Spec) Overrides() []string {
	var lines []string
	for _, e := range s.Exposures() {
		if e.State == qemubug.Avoided {
			lines = append(lines, fmt.Sprintf("%s: %s", e.Disk, e))
		}
	}
	return lines
}

// Exposures lists the defects that concern the running guest.
func (p *Process) Exposures() []qemubug.Exposure {
	s := p.Spec()
	all := s.Exposures()
	if s.QEMU.Known() && qemubug.PostcopyStuck.Affects(s.QEMU) {
		all = append(all, qemubug.Exposure{Defect: qemubug.PostcopyStuck, QEMU: s.QEMU})
	}
	return all
}

// guardFirstLimit runs change, which gives device id the settings of next. It pauses the guest meanwhile if that could
// trigger [qemubug.FirstLimitCrash].
func (p *Process) guardFirstLimit(ctx context.Context, now, next Spec, id string, change func() error) error {
	from, _ := now.Disk(id)
	to, _ := next.Disk(id)
	first := from.Limits == pveconf.Limits{} && to.Limits != pveconf.Limits{}
	if !first || !next.threaded(to.safe()) || !qemubug.FirstLimitCrash.Affects(next.QEMU) {
		return change()
	}
	if status, err := p.Status(ctx); err != nil {
		return err
	} else if !status.Running {
		return change()
	}
	if err := p.noteLimitPaused(true); err != nil {
		return err
	}
	err := p.Execute(ctx, "stop", nil, nil)
	if err == nil {
		err = change()
	}
	return errors.Join(err, p.endLimitPause(context.WithoutCancel(ctx)))
}

// endLimitPause resumes a guest that guardFirstLimit has paused, also in an earlier agent.
func (p *Process) endLimitPause(ctx context.Context) error {
	if !p.state().LimitPaused {
		return nil
	}
	if err := p.Continue(ctx); err != nil {
		return err
	}
	return p.noteLimitPaused(false)
}

func (p *Process) noteLimitPaused(is bool) error {
	st := p.state()
	st.LimitPaused = is
	return p.write(st)
}
