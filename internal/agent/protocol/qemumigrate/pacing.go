package qemumigrate

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"time"

	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/vm/qmp"
)

const (
	// minPacingRate is the lowest rate of a connection in bytes per second. The kernel sends up to 64 KiB at once and
	// then waits accordingly, and the last such wait adds to the downtime: here up to half a second.
	minPacingRate = 128 << 10
	// impreciseLimitBelow is the bandwidth limit, in bytes per second, below which QEMU noticeably exceeds its own rate
	// limit.
	impreciseLimitBelow = 64 << 20
	// connectPoll is the interval between searches for QEMU's connections, until it has opened all of them.
	connectPoll = 10 * time.Millisecond
)

// startKernelPacing makes the kernel enforce the bandwidth limit on the memory stream's sockets until the switchover;
// see DESIGN.md of core/migrate. It must be called before the transfer starts. sender is the process that has them.
func (s *source) startKernelPacing(ctx context.Context, sender int) {
	limit, stream := s.Config.Bandwidth, s.Config.Stream
	if limit == 0 || sender == 0 {
		return
	}
	peer, err := netip.ParseAddrPort(net.JoinHostPort(s.prepared.Host, s.prepared.Port))
	if stream.Postcopy || s.prepared.MPTCP || err != nil {
		if limit < impreciseLimitBelow {
			s.log(s.VMID, "NOTE: with post-copy or multipath, the bandwidth limit is approximate and can be exceeded")
		}
		return
	}
	channels := int64(max(stream.Channels, 1)) // with multifd channels, the main connection carries almost nothing
	if limit < channels*minPacingRate {
		s.log(s.VMID, fmt.Sprintf("NOTE: memory is sent at up to %d KiB/s, because a lower limit would lengthen "+
			"the downtime", channels*minPacingRate>>10))
	}
	ctx, cancel := context.WithCancel(ctx)
	events, done := s.qemu.QMP().Subscribe(ctx), make(chan error, 1)
	// This needs its own goroutine: the source's loop is blocked while QEMU waits for the connections in the
	// switchover.
	go func() {
		done <- paceUntilSwitchover(events, sender, peer, stream.Channels+1, max(limit/channels, minPacingRate))
	}()
	s.endPacing = func() {
		cancel()
		if err := <-done; err != nil {
			s.log(s.VMID, fmt.Sprintf("WARN: the bandwidth limit may have been exceeded: %v", err))
		}
	}
}

// paceUntilSwitchover paces n connections until the guest stops, the migration ends or events is closed.
func paceUntilSwitchover(events <-chan qmp.Event, pid int, peer netip.AddrPort, n int, rate int64) (err error) {
	var paced sys.PacedConnections
	defer func() { _ = paced.Release() }() // not expected to fail, because the same socket options could be set before
	poll := time.NewTicker(connectPoll)
	defer poll.Stop()
	for {
		select {
		case ev, ok := <-events:
			if !ok || endsPrecopy(ev) {
				return nil
			}
		case <-poll.C:
			_ = paced.Release() // PaceConnections finds these connections again, together with any new ones
			if paced, err = sys.PaceConnections(pid, peer, rate); err != nil {
				return err
			}
			if len(paced) >= n {
				poll.Stop()
			}
		}
	}
}

func endsPrecopy(ev qmp.Event) bool {
	e, ok := translate(ev)
	if m, isStatus := e.(migrate.Migration); isStatus {
		return m.Status != "setup" && m.Status != "active"
	}
	return ok // the guest has stopped
}
