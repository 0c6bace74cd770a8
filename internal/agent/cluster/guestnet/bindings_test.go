package guestnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/sdn"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/testutil"
)

// frameSocket returns a socket that sends and receives the frames of a guest's NIC. These tests use it to check port
// bindings, the anti-spoofing filters that limit a NIC to its own MAC and IP addresses.
func (g fakeGuest) frameSocket() (fd int) {
	const allProtocols = unix.ETH_P_ALL << 8 // in network byte order
	testutil.Must(g.t, g.do(func() error {
		nic, err := net.InterfaceByName("eth0")
		if err == nil {
			fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, allProtocols)
		}
		if err != nil {
			return err
		}
		timeout := unix.NsecToTimeval(int64(20 * time.Second))
		return errors.Join(unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols, Ifindex: nic.Index}),
			unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &timeout))
	}))
	g.t.Cleanup(func() { _ = unix.Close(fd) })
	return fd
}

func u16(n int) []byte { return binary.BigEndian.AppendUint16(nil, uint16(n)) }

// The following return an Ethernet type with its payload, which ends in the name of the test case.

func arp(mac []byte, address netip.Addr) func(string) []byte {
	return func(name string) []byte {
		return slices.Concat(u16(0x0806), []byte{0, 1, 8, 0, 6, 4, 0, 1}, mac, address.AsSlice(), make([]byte, 10),
			[]byte(name))
	}
}

// udp puts the MAC address at the offset of a DHCP message's client address.
func udp(from netip.Addr, port int, mac []byte) func(string) []byte {
	return func(name string) []byte {
		data := slices.Concat(make([]byte, 28), mac, []byte(name))
		header := slices.Concat([]byte{0x45, 0}, u16(28+len(data)), []byte{0, 0, 0, 0, 64, 17, 0, 0}, from.AsSlice(),
			[]byte{255, 255, 255, 255})
		sum := 0
		for word := range slices.Chunk(header, 2) {
			sum += int(binary.BigEndian.Uint16(word))
		}
		copy(header[10:], u16(^(sum&0xffff + sum>>16)))
		return slices.Concat(u16(0x0800), header, u16(1024), u16(port), u16(8+len(data)), u16(0), data)
	}
}

func ipv6(protocol byte, header ...byte) func(string) []byte {
	return func(name string) []byte {
		data := slices.Concat(header, make([]byte, 16), []byte(name))
		return slices.Concat(u16(0x86dd), []byte{0x60, 0, 0, 0}, u16(len(data)), []byte{protocol, 255},
			netip.MustParseAddr("fe80::1").AsSlice(), netip.MustParseAddr("ff02::1").AsSlice(), data)
	}
}

func tagged(inner func(string) []byte) func(string) []byte {
	return func(name string) []byte { return slices.Concat(u16(0x8100), u16(0), inner(name)) }
}

func TestNICCannotSpoofSourceAddresses(t *testing.T) {
	s, n := newTestbed(t), private("net", 7, "10.50.0.0/24")
	s.apply(n)
	sender, neighbor := s.boot("n1", 100, "a", "net", ""), s.boot("n1", 101, "b", "net", "")
	shared, gateway := netip.MustParseAddr("10.50.0.2"), n.Subnets[0].Gateway
	testutil.Must(t, s.nodes["n1"].Reserve(t.Context(), sdn.Lease{Network: "net", Address: shared}))
	s.reconcile()
	own, other := testutil.Value(net.ParseMAC(macOf(100)))(t), testutil.Value(net.ParseMAC(macOf(102)))(t)
	none := netip.IPv4Unspecified()
	cases := []struct {
		name    string
		mac     []byte
		payload func(string) []byte
		passes  bool
	}{
		{"its lease", own, udp(sender.address, 9, nil), true},
		{"a shared reservation", own, udp(shared, 9, nil), true},
		{"ARP for its lease", own, arp(own, sender.address), true},
		{"an ARP probe", own, arp(own, none), true},
		{"its DHCP request", own, udp(none, 67, own), true},
		{"an IPv6 ping", own, ipv6(58, 128), true},
		{"another MAC address", other, udp(sender.address, 9, nil), false},
		{"the neighbor's address", own, udp(neighbor.address, 9, nil), false},
		{"an outside address", own, udp(netip.MustParseAddr("192.0.2.10"), 9, nil), false},
		{"ARP for the gateway", own, arp(own, gateway), false},
		{"ARP with another MAC address", own, arp(other, sender.address), false},
		{"another guest's DHCP request", own, udp(sender.address, 67, other), false},
		{"a DHCP offer", own, udp(sender.address, 68, own), false},
		{"a DHCPv6 offer", own, ipv6(17, slices.Concat(u16(547), u16(546))...), false},
		{"a router advertisement", own, ipv6(58, 134), false},
		{"one VLAN tag", own, tagged(arp(own, gateway)), false},
		{"two VLAN tags", own, tagged(tagged(arp(own, gateway))), false},
	}
	out, in := sender.frameSocket(), neighbor.frameSocket()
	send := func(mac, payload []byte) {
		testutil.Value(unix.Write(out, slices.Concat([]byte{255, 255, 255, 255, 255, 255}, mac, payload)))(t)
	}
	// arrives follows each frame with one that always passes, so that it needs no timeout to detect a dropped frame.
	arrives := func(mac, payload []byte, name string) (arrived bool) {
		send(mac, payload)
		send(own, arp(own, sender.address)("end"))
		for frame := make([]byte, 2000); ; {
			size, err := unix.Read(in, frame)
			if errors.Is(err, unix.EINTR) {
				continue
			}
			testutil.Must(t, err)
			if strings.HasSuffix(string(frame[:size]), "end") {
				return arrived
			}
			arrived = arrived || strings.HasSuffix(string(frame[:size]), name)
		}
	}
	for _, n.Unbound = range []bool{false, true} {
		s.apply(n)
		for _, c := range cases {
			if got := arrives(c.mac, c.payload(c.name), c.name); got != (c.passes || n.Unbound) {
				t.Errorf("unbound %t, %s: arrived %t", n.Unbound, c.name, got)
			}
		}
	}
}

func TestPortBindingFollowsItsCurrentNetwork(t *testing.T) {
	c := newCluster(t, nil)
	c.apply(private("one", 1, "10.50.0.0/24"), private("other", 2, "10.51.0.0/24"))
	n1 := c.nodes["n1"]
	want := func(node string, macs ...string) {
		t.Helper()
		var got []string
		for _, b := range c.nodes[node].bindings(c.nodes[node].view()) {
			got = append(got, fmt.Sprint(b.Port, b.MACs))
		}
		if diff := cmp.Diff(macs, got); diff != "" {
			t.Errorf("bindings of %s (-want +got):\n%s", node, diff)
		}
	}
	first, second := "tap100i0["+macOf(100)+"]", "tap100i0["+macOf(200)+"]"
	pending := "[PENDING]\nnet0: virtio=" + macOf(200) + ",bridge=other\n"
	c.create("n1", 100, "a", "vmbr0", pending)
	want("n1")
	c.create("n1", 100, "a", "one", pending)
	want("n1", first)
	testutil.Must(t, n1.Connect(t.Context(), 100, "net0", func() error { want("n1", second); return nil }))
	want("n1", first) // the port has not joined the other bridge
	want("n2")
	c.put(model.IntentPrefix+"100", model.Intent{Source: "n1", Target: "n2"})
	want("n2", first)

	c.start("n1", 100)
	c.create("n3", 101, "b", "vmbr0", "net1: virtio="+macOf(100)+",bridge=one,link_down=1\n")
	want("n3", first, "tap101i1[]")
}

func TestUpgradeAppliesPortBindingOnlyAtNextGuestStart(t *testing.T) {
	c, n := newCluster(t, nil), private("net", 1, "10.50.0.0/24")
	c.apply(n)
	for _, id := range []model.VMID{100, 101} {
		c.bridges.Store(fmt.Sprintf("tap%di0", id), "net") // as Sauh 0.2.0 has left it
		c.create("n1", id, "a", "net", "")
	}
	want := func(when string, ports ...string) {
		t.Helper()
		var got []string
		restarted := New(c.nodes["n1"].Deps)
		for _, b := range restarted.specOf(restarted.view()).Bindings {
			got = append(got, b.Port)
		}
		if diff := cmp.Diff(ports, got); diff != "" {
			t.Errorf("bindings %s (-want +got):\n%s", when, diff)
		}
	}
	want("after the upgrade")
	c.start("n1", 100)
	want("after a start", "tap100i0")
	n.BindAll = true
	c.apply(n)
	want("with bind-nics set", "tap100i0", "tap101i0")
}

func TestGuestCannotUseNetworkIfPortBindingFails(t *testing.T) {
	c := newCluster(t, func(string) func(context.Context, vnet.Spec) map[string]error {
		return func(_ context.Context, spec vnet.Spec) map[string]error {
			if len(spec.Bindings) == 0 {
				return nil
			}
			return map[string]error{"net": vnet.ErrNotBound}
		}
	})
	c.apply(private("net", 1, "10.50.0.0/24"))
	c.create("n1", 100, "a", "net", "")
	testutil.WantErrorWith(t, c.nodes["n1"].Ready(t.Context(), 100), model.ErrUnavailable, "cannot use network net")
}

func TestTheGatewayAnswersForDNSServersThatAGuestCannotReach(t *testing.T) {
	s, n := newTestbed(t), private("net", 7, "10.50.0.0/24")
	n.Subnets[0].Allow = []netip.Prefix{netip.MustParsePrefix("10.10.1.253/32")}
	s.apply(n, private("former", 8, "10.51.0.0/24"))
	g := s.boot("n1", 100, "web", "net", "")
	for _, server := range []string{"10.10.1.254", "10.10.1.2", "10.51.0.1"} {
		testutil.Eventually(t, "a DNS response from "+server, func() bool {
			return g.lookup("web.net.internal.", server) == g.address.String()
		})
	}
	s.router.sh("ip addr add 10.10.1.253/24 dev lan")
	s.router.serve(53)
	s.outside.serve(53)
	for _, server := range []string{"10.10.1.253:53", "192.0.2.10:53"} {
		if _, from := g.connect(server); from != "10.10.1.1" {
			t.Errorf("%s sees the guest as %q", server, from)
		}
	}
}
