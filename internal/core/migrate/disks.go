package migrate

import "time"

// Events and actions for local disks. DESIGN.md explains how their copy is ordered with that of the memory.
type (
	// Mirrored is a sample of the disk mirrors' progress. Ready means that the target lacks only the writes in flight.
	// A failed mirror is reported as Failed.
	Mirrored struct {
		Copied int64 // bytes
		Left   int64 // bytes in flight or dirtied since they were copied
		Ready  bool
	}
	// Mirror starts the disk mirrors. → Done, Failed.
	Mirror struct{ Bandwidth int64 }
	// CompleteMirrors ends the mirrors, whose targets are complete because the guest is paused, and then lets QEMU send
	// the remaining memory. → Done, Failed.
	CompleteMirrors struct{}
)

func (Mirrored) event()         {}
func (Mirror) action()          {}
func (CompleteMirrors) action() {}

func (s Source) prepared(now time.Duration) (Source, []Action) {
	if !s.Config.Disks {
		return s.transfer(now)
	}
	return s.enter(PhaseDisks, now, Mirror{Bandwidth: s.Config.DiskBandwidth})
}

func (s Source) transfer(now time.Duration) (Source, []Action) {
	s.Downtime = s.Config.Downtime
	return s.enter(PhaseSetup, now, Transfer{})
}

func (s Source) mirrored(now time.Duration, m Mirrored) (Source, []Action) {
	s.respondedAt = now
	if m.Copied != s.diskBytes || m.Left == 0 && (m.Copied > 0 || s.Phase != PhaseDisks) {
		s.diskBytes, s.diskProgressAt = m.Copied, now
	}
	if s.Phase != PhaseDisks {
		return s, nil
	}
	if !m.Ready {
		return s, nil
	}
	s, actions := s.transfer(now)
	return s, append([]Action{
		report("disks copied (%.1f MiB); guest writes are now mirrored to both nodes", mib(m.Copied)),
	}, actions...)
}

// mirroring reports whether the disk mirrors are running.
func (s Source) mirroring() bool {
	return s.Config.Disks && (s.Phase == PhaseDisks || s.Phase == PhasePrecopy)
}

// qemuUnresponsive reports whether QEMU has stopped responding while the disks are mirrored. When the guest resets a
// disk, QEMU blocks until the target has completed the writes in flight, and the guest stalls as well.
func (s Source) qemuUnresponsive(now time.Duration) bool {
	return s.mirroring() && now-s.respondedAt >= s.Config.StallLimit
}

// disksStalled reports whether the mirrors have stopped making progress. The guest's writes may be waiting for them.
func (s Source) disksStalled(now time.Duration) bool {
	return s.mirroring() && now-s.diskProgressAt >= s.Config.StallLimit
}

// preSwitchover handles the state in which QEMU has paused the guest and waits for migrate-continue. Until it gets that
// command, the target cannot have all of the memory.
func (s Source) preSwitchover(now time.Duration) (Source, []Action) {
	if !s.Config.Disks || s.completing {
		return s, nil
	}
	s.completing = true
	if s.Phase != PhaseSwitchover {
		return s.enter(PhaseSwitchover, now, CompleteMirrors{})
	}
	return s, []Action{CompleteMirrors{}}
}
