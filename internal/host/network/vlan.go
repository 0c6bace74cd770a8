package network

import (
	"errors"
	"fmt"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Range is First to Last, both included.
type Range struct{ First, Last int }

// maxVLAN is the highest number that a VLAN can have.
const maxVLAN = 4094

// portVLAN is what a port of a bridge that filters does with a range of VLANs.
type portVLAN struct {
	Range
	// own: what comes without a tag is in it, and what is in it leaves without one.
	own bool
}

// portVLANs are those of a card: its own, by its tag or the bridge's first, and those that pass through with their tags. Without
// any choice all do.
func portVLANs(t Tap) []portVLAN {
	own := max(1, t.Tag)
	out := []portVLAN{{Range{own, own}, true}}
	trunks := t.Trunks
	if t.Tag == 0 && trunks == nil {
		trunks = []Range{{2, maxVLAN}}
	}
	for _, r := range trunks {
		// The own one has no tag, so it is cut out of what passes with one.
		for _, part := range []Range{{r.First, min(r.Last, own-1)}, {max(r.First, own+1), min(r.Last, maxVLAN)}} {
			if part.First <= part.Last {
				out = append(out, portVLAN{part, false})
			}
		}
	}
	return out
}

// setPortVLANs gives a port the VLANs of its card and takes all others away.
func setPortVLANs(port netlink.Link, t Tap) error {
	if err := netlink.BridgeVlanDelRange(port, 1, maxVLAN, false, false, false, false); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("remove port from its VLANs: %w", err)
	}
	for _, v := range portVLANs(t) {
		var err error
		if v.First == v.Last { // the kernel refuses a range of one VLAN, and any range as the PVID
			err = netlink.BridgeVlanAdd(port, uint16(v.First), v.own, v.own, false, false)
		} else {
			err = netlink.BridgeVlanAddRange(port, uint16(v.First), uint16(v.Last), false, false, false, false)
		}
		if err != nil {
			return fmt.Errorf("add port to VLANs %d to %d: %w", v.First, v.Last, err)
		}
	}
	return nil
}

// filters reports whether a bridge keeps VLANs apart by itself.
func filters(bridge netlink.Link) bool {
	b, ok := bridge.(*netlink.Bridge)
	return ok && b.VlanFiltering != nil && *b.VlanFiltering
}
