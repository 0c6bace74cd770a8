package network

import (
	"encoding/binary"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

// tapEnd is a guest's end of a tap.
type tapEnd struct{ *os.File }

// queued returns the packets that have arrived, without waiting for more.
func (c tapEnd) queued(t *testing.T) (packets [][]byte) {
	t.Helper()
	raw, err := c.SyscallConn()
	must(t, err)
	must(t, raw.Control(func(fd uintptr) {
		for {
			buf := make([]byte, 2048)
			n, err := unix.Read(int(fd), buf)
			if err != nil {
				return
			}
			packets = append(packets, buf[:n])
		}
	}))
	return packets
}

// gather calls collect until it returns true, and once more a little later for packets that should not arrive.
func gather(collect func() (enough bool)) {
	for end := time.Now().Add(time.Minute); !collect() && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	time.Sleep(30 * time.Millisecond)
	collect()
}

func (n *nicSet) add(t Tap) tapEnd {
	n.t.Helper()
	t.Bridge = "vmbr0"
	must(n.t, EnsureTap(n.t.Context(), t))
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	must(n.t, err)
	request, err := unix.NewIfreq(t.Name)
	must(n.t, err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	must(n.t, unix.IoctlIfreq(fd, unix.TUNSETIFF, request))
	c := tapEnd{os.NewFile(uintptr(fd), t.Name)}
	n.t.Cleanup(func() { _ = c.Close() })
	n.all = append(n.all, c)
	testutil.Eventually(n.t, t.Name+" forwards", func() bool { return portState(n.t, t.Name) == forwarding })
	return c
}

type nicSet struct {
	t   *testing.T
	all []tapEnd
}

// testProtocol is the EtherType of the tests' packets.
const testProtocol = 0x88b5

// packet returns a broadcast packet, tagged with the VLAN tag unless that is 0.
func packet(tag int) []byte {
	b := append([]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}, 2, 0, 0, 0, 0, 1)
	if tag > 0 {
		b = binary.BigEndian.AppendUint16(b, 0x8100)
		b = binary.BigEndian.AppendUint16(b, uint16(tag))
	}
	b = binary.BigEndian.AppendUint16(b, testProtocol)
	return append(b, make([]byte, 100)...)
}

// wantReceivers checks which NICs receive a packet that a NIC sends: "b", or "b:5" with a tag, in the order of
// creation.
func (n *nicSet) wantReceivers(from tapEnd, tag int, want string) {
	n.t.Helper()
	_, err := from.Write(packet(tag))
	must(n.t, err)
	heard := make([][]string, len(n.all))
	gather(func() bool {
		for i, c := range n.all {
			for _, p := range c.queued(n.t) {
				switch kind := binary.BigEndian.Uint16(p[12:]); {
				case kind == testProtocol:
					heard[i] = append(heard[i], c.Name())
				case kind == 0x8100 && binary.BigEndian.Uint16(p[16:]) == testProtocol:
					heard[i] = append(heard[i], fmt.Sprintf("%s:%d", c.Name(), binary.BigEndian.Uint16(p[14:])&0xfff))
				}
			}
		}
		return len(slices.Concat(heard...)) >= len(strings.Fields(want))
	})
	if got := strings.Join(slices.Concat(heard...), " "); got != want {
		n.t.Errorf("%s sends with tag %d: %q receive it, want %q", from.Name(), tag, got, want)
	}
}

func TestNICIsConfinedToItsVLAN(t *testing.T) {
	inNamespace(t)
	addBridge(t)
	n := &nicSet{t: t}
	five, plain, seven := n.add(Tap{Name: "five", Tag: 5}), n.add(Tap{Name: "plain"}), n.add(Tap{Name: "seven", Tag: 7})
	both := n.add(Tap{Name: "both", Tag: 5, Trunks: []Range{{7, 8}}})
	n.add(Tap{Name: "also5", Tag: 5})
	trunk := n.add(Tap{Name: "trunk", Trunks: []Range{{5, 5}, {9, 9}}})
	for _, c := range []struct {
		from tapEnd
		tag  int
		want string
	}{
		{five, 0, "plain:5 both also5 trunk:5"},
		{five, 7, ""}, // a guest does not choose its VLAN
		{plain, 0, "trunk"},
		{seven, 0, "plain:7 both:7"},
		{both, 7, "plain:7 seven"},
		{both, 9, ""},
		{trunk, 5, "five plain:5 both also5"},
		{trunk, 6, ""},
		{trunk, 0, "plain"},
	} {
		n.wantReceivers(c.from, c.tag, c.want)
	}
	// A change applies while the NIC is in use.
	must(t, EnsureTap(t.Context(), Tap{Name: "seven", Bridge: "vmbr0"}))
	n.wantReceivers(plain, 0, "seven trunk")
}

func TestNICIsLimitedToItsRate(t *testing.T) {
	inNamespace(t)
	addBridge(t)
	n := &nicSet{t: t}
	from := n.add(Tap{Name: "slow", BytesPerSecond: 1_000_000})
	other := n.add(Tap{Name: "other"})
	long := append(packet(0), make([]byte, 1300)...)
	start := time.Now()
	for range 900 { // 1.3 MB, of which 1 MiB may pass as a burst; this many fit into the other tap's queue
		_, err := from.Write(long)
		must(t, err)
	}
	least, passed := 1_000_000-2*len(long), 0
	most := burst + int(1_000_000*time.Since(start).Seconds()) // grows with the time taken, so slowness cannot break it
	gather(func() bool {
		passed += len(slices.Concat(other.queued(t)...))
		return passed >= least
	})
	if passed > most || passed < least {
		t.Errorf("%d bytes passed, want from a million to %d", passed, most)
	}
}

func TestPortVLANsMatchNIC(t *testing.T) {
	for name, c := range map[string]struct {
		tap  Tap
		want []portVLAN
	}{
		"no VLAN option": {Tap{}, []portVLAN{{Range{1, 1}, true}, {Range{2, 4094}, false}}},
		"a tag":          {Tap{Tag: 5}, []portVLAN{{Range{5, 5}, true}}},
		"trunks": {
			Tap{Trunks: []Range{{2, 2}, {10, 20}}},
			[]portVLAN{{Range{1, 1}, true}, {Range{2, 2}, false}, {Range{10, 20}, false}},
		},
		"both, crossing": {
			Tap{Tag: 5, Trunks: []Range{{4, 6}}},
			[]portVLAN{{Range{5, 5}, true}, {Range{4, 4}, false}, {Range{6, 6}, false}},
		},
	} {
		if diff := cmp.Diff(c.want, portVLANs(c.tap), cmp.AllowUnexported(portVLAN{})); diff != "" {
			t.Errorf("%s (-want +got):\n%s", name, diff)
		}
	}
}

// This needs a kernel with VLAN-aware bridges. Without one, the tap filter has the same effect.
func TestVLANAwareBridgeSeparatesVLANs(t *testing.T) {
	inNamespace(t)
	addBridge(t)
	if err := netlink.BridgeSetVlanFiltering(link(t, "vmbr0"), true); err != nil {
		t.Skip("the kernel has no bridges that filter VLANs: ", err)
	}
	n := &nicSet{t: t}
	five, plain := n.add(Tap{Name: "five", Tag: 5}), n.add(Tap{Name: "plain"})
	n.add(Tap{Name: "also5", Tag: 5})
	n.wantReceivers(five, 0, "plain:5 also5")
	n.wantReceivers(plain, 0, "")
}
