package network

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// inNamespace moves the test's thread into a new network namespace. The thread is never unlocked, so that nothing else
// runs in it.
func inNamespace(t *testing.T) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("needs root to make a network namespace")
	}
	runtime.LockOSThread()
	ns, err := netns.New()
	if err != nil {
		t.Skipf("needs network namespaces: %v", err)
	}
	t.Cleanup(func() { _ = ns.Close() })
}

func link(t *testing.T, name string) netlink.Link {
	t.Helper()
	l, err := netlink.LinkByName(name)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// addBridge creates vmbr0, as on a node.
func addBridge(t *testing.T) {
	t.Helper()
	for _, command := range []string{"add vmbr0 type bridge forward_delay 0", "set vmbr0 up"} {
		if out, err := exec.CommandContext(t.Context(), "ip", append([]string{"link"}, strings.Fields(command)...)...).
			CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
}

func TestEnsureTapAttachesToBridgeAndIsIdempotent(t *testing.T) {
	inNamespace(t)
	ctx := t.Context()
	addBridge(t)
	for range 2 {
		must(t, EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr0", MTU: 1400, Owner: 1100000100}))
	}
	tap, bridge := link(t, "tap100i0").Attrs(), link(t, "vmbr0").Attrs()
	if tap.MasterIndex != bridge.Index || tap.MTU != 1400 || tap.RawFlags&1 == 0 {
		t.Errorf("tap: master %d, MTU %d, flags %x; want %d, 1400 and up", tap.MasterIndex, tap.MTU, tap.RawFlags,
			bridge.Index)
	}
	if got := tap.HardwareAddr[0]; got != 0xfe {
		t.Errorf("the tap's address begins with %02x, want fe", got)
	}
	ok, err := BridgeExists(ctx, "vmbr0")
	if err != nil || !ok {
		t.Errorf("BridgeExists: %v, error %v", ok, err)
	}
	for range 2 {
		must(t, RemoveTap(ctx, "tap100i0"))
	}
	if _, err := netlink.LinkByName("tap100i0"); err == nil {
		t.Error("the tap still exists")
	}
}

func TestOnlyOwnerCanOpenTap(t *testing.T) {
	inNamespace(t)
	ctx := t.Context()
	addBridge(t)
	must(t, EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr0"})) // one that an older version left
	must(t, EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr0", Owner: 1100000100}))
	for user, want := range map[uintptr]error{1100000100: nil, 1100000101: unix.EPERM} {
		if got := attach(t, "tap100i0", user); !errors.Is(got, want) {
			t.Errorf("user %d: got %v, want %v", user, got, want)
		}
	}
}

// attach opens a tap as a user without privileges, as QEMU does.
func attach(t *testing.T, tap string, user uintptr) error {
	t.Helper()
	namespace, err := os.Open("/proc/thread-self/ns/net")
	must(t, err)
	defer namespace.Close()
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread exits as that user
		if err := unix.Setns(int(namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			result <- err
			return
		}
		tun, err := os.OpenFile("/dev/net/tun", os.O_RDWR, 0)
		if err != nil {
			result <- err
			return
		}
		defer tun.Close()
		for _, call := range []uintptr{unix.SYS_SETRESGID, unix.SYS_SETRESUID} {
			if _, _, errno := unix.RawSyscall(call, user, user, user); errno != 0 {
				result <- errno
				return
			}
		}
		request, err := unix.NewIfreq(tap)
		if err == nil {
			request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
			err = unix.IoctlIfreq(int(tun.Fd()), unix.TUNSETIFF, request)
		}
		result <- err
	}()
	return <-result
}

// forwarding is BR_STATE_FORWARDING.
const forwarding = 3

// portState asks the bridge for the state of one of its ports.
func portState(t *testing.T, port string) uint8 {
	t.Helper()
	req := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_DUMP)
	req.AddData(nl.NewIfInfomsg(unix.AF_BRIDGE))
	msgs, err := req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	must(t, err)
	for _, msg := range msgs {
		if int(nl.DeserializeIfInfomsg(msg).Index) != link(t, port).Attrs().Index {
			continue
		}
		attrs, err := nl.ParseRouteAttr(msg[unix.SizeofIfInfomsg:])
		must(t, err)
		for _, a := range attrs {
			if a.Attr.Type&nl.NLA_TYPE_MASK != unix.IFLA_PROTINFO {
				continue
			}
			nested, err := nl.ParseRouteAttr(a.Value)
			must(t, err)
			for _, n := range nested {
				if n.Attr.Type == nl.IFLA_BRPORT_STATE {
					return n.Value[0]
				}
			}
		}
	}
	return 0
}

func TestNamesAreChecked(t *testing.T) {
	inNamespace(t)
	ctx := t.Context()
	addBridge(t)
	for name, tc := range map[string]struct {
		err  error
		want error
	}{
		"no such bridge":          {EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr9"}), model.ErrNotFound},
		"a long name":             {EnsureTap(ctx, Tap{Name: "tap100000000000i0", Bridge: "vmbr0"}), model.ErrInvalid},
		"a bridge as tap":         {EnsureTap(ctx, Tap{Name: "vmbr0", Bridge: "vmbr0"}), model.ErrInvalid},
		"loopback as bridge":      {EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "lo"}), model.ErrInvalid},
		"remove a non-tap device": {RemoveTap(ctx, "vmbr0"), model.ErrInvalid},
	} {
		if !errors.Is(tc.err, tc.want) {
			t.Errorf("%s: error %v, want %v", name, tc.err, tc.want)
		}
	}
	if ok, err := BridgeExists(ctx, "vmbr9"); ok || err != nil {
		t.Errorf("BridgeExists of a missing bridge: %v, error %v", ok, err)
	}
}

// addNIC creates a veth pair with an address on the first end, and returns the name of the other.
func addNIC(t *testing.T, name, address string) string {
	t.Helper()
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	must(t, netlink.LinkAdd(&netlink.Veth{LinkAttrs: attrs, PeerName: name + "x"}))
	addr, err := netlink.ParseAddr(address + "/24")
	must(t, err)
	must(t, netlink.AddrAdd(link(t, name), addr))
	must(t, netlink.LinkSetUp(link(t, name)))
	must(t, netlink.LinkSetUp(link(t, name+"x")))
	return name + "x"
}

func endpoints(t *testing.T) []string {
	t.Helper()
	m, err := openMultipath(t.Context())
	must(t, err)
	list, err := m.endpoints()
	must(t, err)
	var out []string
	for _, e := range list {
		out = append(out, fmt.Sprintf("%s flags %d", e.addr, e.flags&(flagSignal|flagSubflow)))
	}
	return out
}

func needMultipath(t *testing.T) {
	t.Helper()
	if _, err := openMultipath(t.Context()); errors.Is(err, ErrNoMultipath) {
		t.Skip(err)
	}
}

func TestEnableMultipathIsIdempotent(t *testing.T) {
	inNamespace(t)
	needMultipath(t)
	addNIC(t, "e1", "10.9.1.1")
	addNIC(t, "e2", "10.9.2.1")
	addrs := []netip.Addr{netip.MustParseAddr("10.9.1.1"), netip.MustParseAddr("10.9.2.1")}
	for range 2 {
		must(t, EnableMultipath(t.Context(), addrs))
		if d := cmp.Diff([]string{"10.9.1.1 flags 1", "10.9.2.1 flags 1"}, endpoints(t)); d != "" {
			t.Errorf("endpoints (-want +got):\n%s", d)
		}
	}
	if timeout, err := os.ReadFile(blackholeFile); err == nil && string(timeout) != "0\n" {
		t.Errorf("an outage would turn multipath TCP off for %q seconds", timeout)
	}
	if err := EnableMultipath(t.Context(), []netip.Addr{
		netip.MustParseAddr("10.9.3.1"),
	}); !errors.Is(err, errNoInterface) {
		t.Errorf("an address that no interface has: error %v, want errNoInterface", err)
	}
}

func TestCheckMultipathFollowsTheKernelSetting(t *testing.T) {
	inNamespace(t)
	needMultipath(t)
	for setting, want := range map[string]error{"0": errMultipathDisabled, "1": nil} {
		must(t, os.WriteFile("/proc/sys/net/mptcp/enabled", []byte(setting), 0o644))
		if err := CheckMultipath(); !errors.Is(err, want) {
			t.Errorf("net.mptcp.enabled=%s: error %v, want %v", setting, err, want)
		}
	}
}

func TestBridgeCarrierFollowsNICsNotTaps(t *testing.T) {
	inNamespace(t)
	ctx := t.Context()
	addBridge(t)
	addr, err := netlink.ParseAddr("10.9.4.1/24")
	must(t, err)
	must(t, netlink.AddrAdd(link(t, "vmbr0"), addr))
	far := addNIC(t, "e4", "10.9.5.1")
	must(t, netlink.LinkSetMaster(link(t, "e4"), link(t, "vmbr0")))
	must(t, EnsureTap(ctx, Tap{Name: "tap100i0", Bridge: "vmbr0"}))
	check := func(want bool) {
		t.Helper()
		got, err := hasCarrier(netip.MustParseAddr("10.9.4.1"))
		if err != nil || got != want {
			t.Errorf("carrier %v, error %v; want %v", got, err, want)
		}
	}
	check(true)
	must(t, netlink.LinkSetDown(link(t, far)))
	check(false)
}

func TestKeepMultipathWithdrawsAnAddressWhileItsLinkIsDown(t *testing.T) {
	inNamespace(t)
	needMultipath(t)
	far1, far2 := addNIC(t, "e1", "10.9.1.1"), addNIC(t, "e2", "10.9.2.1")
	const first, second = "10.9.1.1 flags 1", "10.9.2.1 flags 1"
	links := []trackedAddr{{addr: netip.MustParseAddr("10.9.1.1")}, {addr: netip.MustParseAddr("10.9.2.1")}}
	now := time.Now()
	follow := func(want ...string) (settles bool) {
		t.Helper()
		announceDue := followCarriers(t.Context(), links, now, slog.New(slog.DiscardHandler))
		got := map[string]bool{}
		for _, e := range endpoints(t) {
			got[e] = true
		}
		wanted := map[string]bool{}
		for _, e := range want {
			wanted[e] = true
		}
		if d := cmp.Diff(wanted, got); d != "" {
			t.Errorf("endpoints (-want +got):\n%s", d)
		}
		return announceDue != nil
	}
	down := func(name string) { must(t, netlink.LinkSetDown(link(t, name))) }
	up := func(name string) { must(t, netlink.LinkSetUp(link(t, name))) }
	follow(first, second)
	down(far1)
	follow(second)
	up(far1)
	if !follow(second) {
		t.Error("no recheck is scheduled for a link that has returned")
	}
	now = now.Add(linkUpDelay)
	follow(first, second)

	// The last path stays, whichever network returns first, until the other one is used again.
	down(far1)
	follow(second)
	down(far2)
	follow(second)
	up(far1)
	follow(first, second)
	follow(first)
	up(far2)
	now = now.Add(linkUpDelay)
	follow(first)
	now = now.Add(linkUpDelay)
	follow(first, second)
	must(t, netlink.LinkDel(link(t, "e1")))
	follow(second)
}

func TestKeepMultipathEndsWithItsContext(t *testing.T) {
	inNamespace(t)
	needMultipath(t)
	addNIC(t, "e1", "10.9.1.1")
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	must(t, KeepMultipath(ctx, []netip.Addr{netip.MustParseAddr("10.9.1.1")}, slog.New(slog.DiscardHandler)))
	if d := cmp.Diff([]string{"10.9.1.1 flags 1"}, endpoints(t)); d != "" {
		t.Errorf("endpoints (-want +got):\n%s", d)
	}
}
