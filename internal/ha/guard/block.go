package guard

import (
	"errors"
	"io/fs"
	"path/filepath"

	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
)

// blocker blocks and unblocks the outgoing packets of a cgroup, so that writes still buffered in a frozen guest's
// sockets do not reach its storage; see [network.EgressBlocker]. The guard (the node's self-fencing daemon) uses it on
// a group, the cgroup of an HA-managed guest, when the lease expires.
type blocker interface {
	Block(cgroup string) error
	Unblock(cgroup string) error
	Close() error
}

// openBlocker returns a blocker after testing it on a scratch cgroup next to the guests' directory.
func openBlocker(cgroupRoot string) (blocker, error) {
	b, err := network.NewEgressBlocker()
	if err != nil {
		return nil, err
	}
	probe := sys.Cgroup(filepath.Join(filepath.Dir(GuestsDir(cgroupRoot)), "guard-probe"))
	if err := errors.Join(probe.Create(), b.Block(string(probe)), b.Unblock(string(probe)),
		probe.Remove()); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// withSupportedOptions returns g, with BlockNetwork cleared if this guard cannot block connections.
func (l *loop) withSupportedOptions(g lease.Group) lease.Group {
	g.BlockNetwork = g.BlockNetwork && l.blocker != nil
	return g
}

// block blocks the connections of a group with BlockNetwork.
func (l *loop) block(g lease.Group) error {
	if !g.BlockNetwork {
		return nil
	}
	if err := l.blocker.Block(g.Cgroup); err != nil {
		return err
	}
	select {
	case l.blocked <- struct{}{}:
	default: // dropUnresolved is already due, and will run after this block
	}
	return nil
}

// dropUnresolved discards, after each block, the packets that have already passed the filter and wait for address
// resolution. It runs outside the loop, because a NIC driver that resets its device can block it for seconds.
func (l *loop) dropUnresolved(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-l.blocked:
		}
		if err := l.cfg.dropUnresolved(); err != nil {
			l.log.Warn("cannot discard queued packets", "err", err)
		}
	}
}

// unblock lifts the block of a group that is about to be thawed. If the group's process has exited, data left in its
// sockets must not reach the disk after the next process has started. Those sockets stay in the blocked cgroup, and the
// group gets a new one.
func (l *loop) unblock(g lease.Group) error {
	if !g.BlockNetwork {
		return nil
	}
	if !l.removeIfEmpty(g) {
		return l.blocker.Unblock(g.Cgroup)
	}
	return l.markGroup(g)
}

// removeIfEmpty blocks and removes the cgroup of a group without processes, and reports whether the cgroup is gone.
func (l *loop) removeIfEmpty(g lease.Group) bool {
	c := sys.Cgroup(g.Cgroup)
	if populated, err := c.Populated(); populated || err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	if err := l.block(g); err != nil {
		l.log.Error("cannot block the connections of a guest that has exited", "guest", g.Name, "err", err)
	}
	return c.Remove() == nil
}

// release handles the connections of a group that is no longer registered with the guard. It removes an empty cgroup,
// whose leftover sockets stay blocked, and unblocks any other.
func (l *loop) release(g lease.Group) error {
	if !g.BlockNetwork || l.removeIfEmpty(g) {
		return nil
	}
	return l.blocker.Unblock(g.Cgroup)
}
