package network

import (
	"context"
	"errors"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

// neighbours moves this thread into a namespace whose eth0 is connected to another namespace, and returns the latter.
// The ends have the given addresses with /24, and the far end has an MTU of 1400.
func neighbours(t *testing.T, local, remote string) netns.NsHandle {
	t.Helper()
	inNamespace(t)
	home, err := netns.Get()
	must(t, err)
	away, err := netns.New()
	must(t, err)
	t.Cleanup(func() { _ = home.Close(); _ = away.Close() })
	must(t, netns.Set(home))
	attrs := netlink.NewLinkAttrs()
	attrs.Name = "eth0"
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: "peer0", PeerNamespace: netlink.NsFd(away)}))
	up := func(name, addr string, mtu int) {
		l := link(t, name)
		must(t, netlink.LinkSetMTU(l, mtu))
		a, err := netlink.ParseAddr(addr + "/24")
		must(t, err)
		must(t, netlink.AddrAdd(l, a))
		must(t, netlink.LinkSetUp(l))
	}
	up("eth0", local, 1500)
	must(t, netns.Set(away))
	up("peer0", remote, 1400)
	must(t, netns.Set(home))
	return away
}

func TestEchoDetectsPathMTU(t *testing.T) {
	neighbours(t, "10.9.0.1", "10.9.0.2")
	from, to := netip.MustParseAddr("10.9.0.1"), netip.MustParseAddr("10.9.0.2")
	for _, size := range []int{64, 1399, 1400} {
		if took, err := Echo(testutil.Context(t, time.Minute), from, to, size); err != nil || took <= 0 {
			t.Errorf("%d bytes: %s, %v", size, took, err)
		}
	}
	if _, err := Echo(testutil.Context(t, 300*time.Millisecond), from, to,
		1500); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("larger than the remote MTU: %v", err)
	}
	if _, err := Echo(testutil.Context(t, time.Minute), from, to, 1501); !errors.Is(err, unix.EMSGSIZE) {
		t.Errorf("larger than the local MTU: %v", err)
	}
}

func TestAnotherMachineWithTheSameAddressIsFound(t *testing.T) {
	neighbours(t, "10.9.0.1", "10.9.0.1")
	hw, err := FindDuplicate(testutil.Context(t, time.Minute), netip.MustParseAddr("10.9.0.1"))
	if err != nil || len(hw) != 6 {
		t.Errorf("%s %v", hw, err)
	}
}

func TestUniqueAddressHasNoDuplicate(t *testing.T) {
	neighbours(t, "10.9.0.1", "10.9.0.2")
	hw, err := FindDuplicate(testutil.Context(t, time.Minute), netip.MustParseAddr("10.9.0.1"))
	if err != nil || hw != nil {
		t.Errorf("%s %v", hw, err)
	}
}

func TestLookupAddress(t *testing.T) {
	neighbours(t, "10.9.0.1", "10.9.0.2")
	got, err := LookupAddress(netip.MustParseAddr("10.9.0.1"))
	want := AddressInfo{Interface: "eth0", Subnet: netip.MustParsePrefix("10.9.0.0/24"), MTU: 1500, Up: true}
	if err != nil || got != want {
		t.Errorf("got %+v, want %+v (%v)", got, want, err)
	}
	if got, err := LookupAddress(netip.MustParseAddr("10.9.0.9")); err != nil || got != (AddressInfo{}) {
		t.Errorf("an unassigned address: %+v %v", got, err)
	}
}
