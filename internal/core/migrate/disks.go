package migrate

import "time"

// Events and actions of disks that only the source's node has; DESIGN.md says in which order they are copied with the memory, and why.
type (
	// Mirrored is one look at the copies of the disks. Ready: they have all but what the guest writes at this moment. A copy that broke off is a
	// Failed.
	Mirrored struct {
		Copied int64 // bytes
		Left   int64 // bytes that are on their way, or were written since
		Ready  bool
	}
	// Mirror begins to copy the disks. → Done, Failed.
	Mirror struct{ Bandwidth int64 }
	// HandDisks ends the copies, which are whole because the guest stands still, and lets QEMU send the rest of the memory. → Done, Failed.
	HandDisks struct{}
)

func (Mirrored) event()   {}
func (Mirror) action()    {}
func (HandDisks) action() {}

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
	s.heard = now
	if m.Copied != s.mirror || m.Left == 0 && (m.Copied > 0 || s.Phase != PhaseDisks) {
		s.mirror, s.flowed = m.Copied, now
	}
	if s.Phase != PhaseDisks {
		return s, nil
	}
	if !m.Ready {
		return s, nil
	}
	s, actions := s.transfer(now)
	return s, append([]Action{report("disks copied (%.1f MiB); guest writes are now mirrored to both nodes", mib(m.Copied))}, actions...)
}

// copying reports that the guest writes to both sides.
func (s Source) copying() bool {
	return s.Config.Disks && (s.Phase == PhaseDisks || s.Phase == PhasePrecopy)
}

// deaf reports that QEMU does not answer while disks are copied. It waits for what is on its way to the target whenever the guest resets a disk, and the guest stands still so long.
func (s Source) deaf(now time.Duration) bool {
	return s.copying() && now-s.heard >= s.Config.StallLimit
}

// disksStalled reports that nothing of the disks comes over any more, which the guest's writes may wait for.
func (s Source) disksStalled(now time.Duration) bool {
	return s.copying() && now-s.flowed >= s.Config.StallLimit
}

// paused: QEMU has stopped the guest and waits before it sends the rest. Until it is told to go on the target cannot have everything.
func (s Source) paused(now time.Duration) (Source, []Action) {
	if !s.Config.Disks || s.handed {
		return s, nil
	}
	s.handed = true
	if s.Phase != PhaseSwitchover {
		return s.enter(PhaseSwitchover, now, HandDisks{})
	}
	return s, []Action{HandDisks{}}
}
