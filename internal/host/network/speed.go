package network

import (
	"io/fs"
	"net/netip"
	"os"
	"path"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// LinkSpeed returns how many bytes per second one connection can send through the interface that has an address: the
// speed of the NIC, or the rate of a token bucket filter on the interface if that is lower. It returns 0 if neither is
// known.
func LinkSpeed(address netip.Addr) int64 {
	all, _ := netlink.AddrList(nil, netlink.FAMILY_ALL) // an interrupted list is still useful
	for _, a := range all {
		if own, _ := netip.AddrFromSlice(a.IP); own.Unmap() != address {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			return 0
		}
		speed := nicSpeed(os.DirFS("/sys/class/net"), link.Attrs().Name)
		qdiscs, _ := netlink.QdiscList(link) // without them, the NIC's speed applies
		for _, q := range qdiscs {
			if tbf, ok := q.(*netlink.Tbf); ok && tbf.Parent == netlink.HANDLE_ROOT &&
				(speed == 0 || int64(tbf.Rate) < speed) {
				speed = int64(tbf.Rate)
			}
		}
		return speed
	}
	return 0
}

// nicSpeed returns the speed in bytes per second of a NIC, or of the fastest NIC below a bridge, bond or VLAN. The
// speed that these report themselves is of no use: a bridge counts its taps, and a bond adds up its links.
func nicSpeed(interfaces fs.FS, name string) (speed int64) {
	if _, err := fs.Stat(interfaces, path.Join(name, "device")); err == nil {
		text, _ := fs.ReadFile(interfaces, path.Join(name, "speed")) // a link that is down has none
		mbits, _ := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
		return max(mbits, 0) * 1_000_000 / 8 // a virtual NIC reports -1
	}
	entries, _ := fs.ReadDir(interfaces, name) // it may have been removed
	for _, e := range entries {
		if lower, ok := strings.CutPrefix(e.Name(), "lower_"); ok {
			speed = max(speed, nicSpeed(interfaces, lower))
		}
	}
	return speed
}
