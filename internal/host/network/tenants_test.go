package network

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/firewall"
)

const (
	guestMAC = "bc:24:11:00:00:01"
	otherMAC = "02:00:00:00:00:02"
	plainMAC = "bc:24:11:00:00:03"
	everyMAC = "ff:ff:ff:ff:ff:ff"
)

// setBoth filters guest 100, and the otherwise unfiltered guest as guest 101.
func (r *testbed) setBoth(first, second string) {
	r.t.Helper()
	must(r.t, r.filter.Set(r.t.Context(), parsed(r.t, firewall.OfCluster, enabled), []firewall.Guest{{
		VMID: 100, File: parsed(r.t, firewall.OfGuest, first),
		NICs: []firewall.NIC{{Name: "net0", Tap: "tap100i0", Bridge: "vmbr0", MAC: guestMAC}},
	}, {
		VMID: 101, File: parsed(r.t, firewall.OfGuest, second),
		NICs: []firewall.NIC{{Name: "net0", Tap: "tap101i0", Bridge: "vmbr0", MAC: plainMAC}},
	}}))
}

// ipPacket wraps a segment of even length, and fills in its checksum at the given offset.
func ipPacket(from, to netip.Addr, protocol byte, segment []byte, sumAt int) []byte {
	addresses, size := slices.Concat(from.AsSlice(), to.AsSlice()), byte(len(segment))
	if protocol == unix.IPPROTO_ICMP {
		binary.BigEndian.PutUint16(segment[sumAt:], checksum(segment))
	} else {
		pseudo := slices.Concat(addresses, []byte{0, protocol, 0, size}, segment)
		binary.BigEndian.PutUint16(segment[sumAt:], checksum(pseudo))
	}
	if from.Is6() {
		return slices.Concat([]byte{0x60, 0, 0, 0, 0, size, protocol, 255}, addresses, segment)
	}
	header := append([]byte{0x45, 0, 0, 20 + size, 0, 0, 0, 0, 64, protocol, 0, 0}, addresses...)
	binary.BigEndian.PutUint16(header[10:], checksum(header))
	return append(header, segment...)
}

func withPorts(from, to string, protocol byte, rest []byte, sumAt int) []byte {
	a, b := netip.MustParseAddrPort(from), netip.MustParseAddrPort(to)
	ports := binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(nil, a.Port()), b.Port())
	return ipPacket(a.Addr(), b.Addr(), protocol, append(ports, rest...), sumAt)
}

func udp(from, to string) []byte { return withPorts(from, to, unix.IPPROTO_UDP, []byte{0, 8, 0, 0}, 6) }

const syn, ack = 0x02, 0x10

func tcp(from, to string, flags byte) []byte {
	return withPorts(from, to, unix.IPPROTO_TCP, []byte{0, 0, 0, 1, 0, 0, 0, 1, 0x50, flags, 1, 0, 0, 0, 0, 0}, 16)
}

// icmpError is an ICMP error about a packet, addressed to its sender.
func icmpError(from string, about []byte) []byte {
	to, _ := netip.AddrFromSlice(about[12:16])
	return ipPacket(netip.MustParseAddr(from), to, unix.IPPROTO_ICMP, append([]byte{3, 3, 0, 0, 0, 0, 0, 0}, about...),
		2)
}

func bigEndian(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

// packetSocket opens a socket for all IP packets of the host's NIC.
func (b *testHost) packetSocket() (fd, index int) {
	b.do(func() {
		var err error
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK,
			int(bigEndian(unix.ETH_P_ALL))); err != nil {
			b.t.Error(err)
		}
		if nic, err := net.InterfaceByName("eth0"); err == nil {
			index = nic.Index
		}
	})
	return fd, index
}

// send sends an IP packet as it is to a MAC address.
func (b *testHost) send(mac string, packet []byte) {
	b.t.Helper()
	fd, index := b.packetSocket()
	defer unix.Close(fd)
	to := &unix.SockaddrLinklayer{Protocol: bigEndian(unix.ETH_P_IP), Ifindex: index, Halen: 6}
	if packet[0]>>4 == 6 {
		to.Protocol = bigEndian(unix.ETH_P_IPV6)
	}
	address, err := net.ParseMAC(mac)
	must(b.t, err)
	copy(to.Addr[:], address)
	must(b.t, unix.Sendto(fd, packet, 0, to))
}

// delivers sends a packet and reports whether it arrives at another host's NIC.
func (b *testHost) delivers(to *testHost, mac string, packet []byte) traffic {
	return func(timeout time.Duration) bool {
		fd, _ := to.packetSocket()
		f := os.NewFile(uintptr(fd), "packets")
		defer f.Close()
		b.send(mac, packet)
		must(b.t, f.SetReadDeadline(time.Now().Add(timeout)))
		for got := make([]byte, 2000); ; {
			n, err := f.Read(got)
			if err != nil || slices.Equal(got[:n], packet) {
				return err == nil
			}
		}
	}
}

func TestForgedConnectionsDoNotPassAGuestsRules(t *testing.T) {
	r := newTestbed(t)
	r.setBoth(enabled+"[RULES]\nIN ACCEPT -p udp -dport 80\nIN ACCEPT -p icmp\n", enabled)
	const bystanderMAC = "02:00:00:00:00:04"
	bystander := attachHost(t, "eth8", bystanderMAC, "10.0.0.4")
	for name, n := range map[string]*testHost{"a filtered guest": r.unfiltered, "another machine": r.other} {
		service, own := "10.0.0.1:53", n.ip+":5000"
		r.want(name+" forges a packet", n.delivers(bystander, bystanderMAC, udp(service, own)), true)
		r.want(name+" replies to its own packet", n.delivers(r.guest, guestMAC, udp(own, service)), false)

		r.want(name+" sends an ICMP error that a rule accepts",
			n.delivers(r.guest, guestMAC, icmpError(n.ip, udp(service, own))), true)
		r.want(name+" replies after the ICMP error", n.delivers(r.guest, guestMAC, udp(own, service)), false)

		own = n.ip + ":80"
		r.want(name+" forges a packet that a rule accepts", n.delivers(r.guest, guestMAC, udp(service, own)), true)
		r.want(name+" replies to that packet", n.delivers(r.guest, guestMAC, udp(own, service)), false)
	}
	r.unfiltered.send(otherMAC, udp("[fd00::1]:53", "[fd00::3]:5000"))
	r.want("IPv6", r.unfiltered.delivers(r.guest, guestMAC, udp("[fd00::3]:5000", "[fd00::1]:53")), false)

	// A forged entry does not keep the guest from making that connection itself.
	r.want("the guest's request", r.guest.delivers(r.other, otherMAC, udp("10.0.0.1:53", "10.0.0.2:5000")), true)
	r.want("the reply to it", r.other.delivers(r.guest, guestMAC, udp("10.0.0.2:5000", "10.0.0.1:53")), true)
}

func TestTwoFilteredGuestsEachApplyTheirOwnRules(t *testing.T) {
	r := newTestbed(t)
	const closed = enabled + "policy_out: DROP\n"
	r.setBoth(closed+"[RULES]\nOUT ACCEPT -p tcp -dport 22,80\nOUT ACCEPT -p udp\n",
		closed+"[RULES]\nIN HTTP(ACCEPT)\nIN ACCEPT -p udp\n")
	c := r.guest.dial(r.unfiltered, 80)
	if c == nil {
		t.Fatal("no connection that both allow")
	}
	r.want("a port that only the sender allows", r.guest.reaches(r.unfiltered, 22), false)
	r.want("the other direction", r.unfiltered.reaches(r.guest, 80), false)
	request := udp("10.0.0.1:5000", "10.0.0.3:9")
	r.want("a request", r.guest.delivers(r.unfiltered, plainMAC, request), true)
	r.want("an ICMP error about it", r.unfiltered.delivers(r.guest, guestMAC, icmpError("10.0.0.3", request)), true)

	r.setBoth(closed, closed)
	r.want("the connection after a change of rules", echoes(c), true)
	r.filter = Filter{}
	r.setBoth(closed, closed)
	r.want("the connection after a restart of the agent", echoes(c), true)
	r.want("a stray packet after the restart",
		r.other.delivers(r.guest, guestMAC, tcp("10.0.0.2:1", "10.0.0.1:2", ack)), false)
}

func TestANewGuestDoesNotInheritConnections(t *testing.T) {
	r := newTestbed(t)
	request, reply := udp("10.0.0.1:53", "10.0.0.2:5000"), udp("10.0.0.2:5000", "10.0.0.1:53")
	connect := func() {
		t.Helper()
		r.want("a request", r.guest.delivers(r.other, otherMAC, request), true)
		r.want("its reply", r.other.delivers(r.guest, guestMAC, reply), true)
	}
	r.setBoth(enabled, enabled)
	connect()
	r.setBoth("", enabled)
	r.setBoth(enabled, enabled)
	r.want("the reply, to a new guest with the same ID", r.other.delivers(r.guest, guestMAC, reply), false)

	connect()
	c := r.unfiltered.dial(r.other, 80)
	used := map[firewall.NICID]bool{}
	for id := firewall.FirstNICID; id <= firewall.LastNICID; id++ {
		used[id] = id != r.filter.ids.byIdentity["tap100i0 "+guestMAC]
	}
	id, err := freshID(used)
	must(t, err)
	r.want("the reply, to a NIC that gets the same NIC ID", r.other.delivers(r.guest, guestMAC, reply), false)
	r.setBoth(enabled, enabled+"policy_out: DROP\n")
	r.want("another guest's connection", echoes(c), true)
	used[id] = true
	if id, err := freshID(used); err == nil {
		t.Errorf("got ID %#x although all are in use", id)
	}
}

func TestAStrayPacketDoesNotOpenAPortAfterAMigration(t *testing.T) {
	r := newTestbed(t)
	r.arrived = true
	r.set(enabled, enabled)
	const from, to = "10.0.0.2:5000", "10.0.0.77:22" // the guest does not have this address, so it sends no reset
	r.want("a packet in mid-connection", r.other.delivers(r.guest, guestMAC, tcp(from, to, ack)), true)
	r.other.send(everyMAC, tcp(to, from, ack))
	r.want("a connection request", r.other.delivers(r.guest, guestMAC, tcp(from, to, syn)), false)
}

func TestBridgedPacketsDoNotOpenTheNodesFirewall(t *testing.T) {
	r := newTestbed(t)
	node := enterNode(t)
	var service net.PacketConn
	node.do(func() { service, _ = net.ListenPacket("udp4", "10.0.0.9:53") })
	if service == nil {
		t.Fatal("cannot listen")
	}
	defer service.Close()
	run(t, "link set vmbr0 type bridge nf_call_iptables 1")
	must(t, new(NodeFilter).Set(t.Context(),
		parsed(t, firewall.OfCluster, enabled+"[RULES]\nIN ACCEPT -p udp -sport 1\n"),
		firewall.Node{}))
	reaches := func(mac, from string) traffic {
		return func(timeout time.Duration) bool {
			r.unfiltered.send(mac, udp(from, "10.0.0.9:53"))
			must(t, service.SetReadDeadline(time.Now().Add(timeout)))
			_, _, err := service.ReadFrom(make([]byte, 1))
			return err == nil
		}
	}
	nodeMAC := link(t, "vmbr0").Attrs().HardwareAddr.String()
	for cluster, from := range map[string]string{"": "10.0.0.3:5000", enabled: "10.0.0.3:5001"} {
		r.set(cluster, enabled)
		r.want("a packet that a rule accepts", reaches(nodeMAC, "10.0.0.3:1"), true)
		r.want("a packet with the node's address", r.unfiltered.delivers(r.other, otherMAC, udp("10.0.0.9:53", from)),
			true)
		r.want("the reply to it", reaches(nodeMAC, from), false)
		r.want("the reply as a broadcast", reaches(everyMAC, from), false)
	}
}

func TestAFilteredGuestTalksToItsNodeAndThroughIt(t *testing.T) {
	r := newTestbed(t)
	node := enterNode(t)
	node.listen(80)
	run(t, "link set eth9 nomaster")
	run(t, "addr add 192.0.2.1/24 dev eth9")
	r.other.ip = "192.0.2.2"
	r.other.do(func() {
		run(t, "addr flush dev eth0")
		run(t, "addr add 192.0.2.2/24 dev eth0")
	})
	r.other.listen(80)
	r.guest.do(func() { run(t, "route add default via 10.0.0.9") })
	must(t, enableSysctl("/proc/sys/net/ipv4/ip_forward"))
	must(t, nft(t.Context(), strings.Join([]string{
		"add table ip nat",
		"add chain ip nat out { type nat hook postrouting priority 100; }",
		"add chain ip nat in { type nat hook prerouting priority -100; }",
		`add rule ip nat out oifname "eth9" snat to 192.0.2.1`,
		`add rule ip nat in iifname "eth9" tcp dport { 22, 80 } dnat to 10.0.0.1`,
	}, "\n")+"\n"))
	public := &testHost{ip: "192.0.2.1"}

	r.set(enabled, enabled)
	r.want("to the node", r.guest.reaches(node, 80), true)
	r.want("through NAT", r.guest.reaches(r.other, 80), true)
	r.want("from the node", node.reaches(r.guest, 80), false)
	r.set(enabled, enabled+"policy_out: DROP\n[RULES]\nIN HTTP(ACCEPT)\n")
	r.want("from the node, with a rule", node.reaches(r.guest, 80), true)
	r.want("a forwarded port with a rule", r.other.reaches(public, 80), true)
	r.want("a forwarded port without one", r.other.reaches(public, 22), false)
	r.want("to the node, despite the policy", r.guest.reaches(node, 80), false)
}

func TestIPFilterDropsNeighborAdvertisementsForOtherAddresses(t *testing.T) {
	r := newTestbed(t)
	const linkLocal = "fe80::be24:11ff:fe00:1"
	advertises := func(target string) traffic {
		message := append([]byte{136, 0, 0, 0, 0x20, 0, 0, 0}, netip.MustParseAddr(target).AsSlice()...)
		return r.guest.delivers(r.other, otherMAC,
			ipPacket(netip.MustParseAddr(linkLocal), netip.MustParseAddr("fe80::2"), unix.IPPROTO_ICMPV6, message, 2))
	}
	r.set(enabled, enabled)
	r.want("without ipfilter", advertises("fd00::2"), true)
	r.set(enabled, enabled+"[IPSET ipfilter-net0]\n10.0.0.1\nfd00::1\n2001:db8:1::/64\n")
	for target, want := range map[string]bool{
		linkLocal: true, "fd00::1": true, "2001:db8:1::ffff": true, "fd00::2": false, "2001:db8:2::1": false,
		"fe80::1": false,
	} {
		r.want(target, advertises(target), want)
	}
}

func TestMalformedPacketsDoNotDisturbTracking(t *testing.T) {
	r := newTestbed(t)
	r.set(enabled, enabled)
	truncated := udp("10.0.0.3:1", "10.0.0.1:2")[:24]
	r.unfiltered.send(otherMAC, truncated)
	r.want("a truncated packet", r.unfiltered.delivers(r.guest, guestMAC, truncated), false)
	r.want("a connection", r.guest.reaches(r.other, 80), true)
}

func TestFloodedPacketDoesNotChangeConnectionOwner(t *testing.T) {
	r := newTestbed(t)
	const accepting, unknownMAC = enabled + "policy_in: ACCEPT\n", "02:00:00:00:00:99"
	for _, c := range []struct {
		owner         *testHost
		mac           string
		first, second string
	}{{r.guest, guestMAC, enabled, accepting}, {r.unfiltered, plainMAC, accepting, enabled}} {
		r.setBoth(c.first, c.second)
		own, server := c.owner.ip+":5000", "10.0.0.2:53"
		r.want("the request", c.owner.delivers(r.other, otherMAC, udp(own, server)), true)
		r.want("a flooded reply", r.other.delivers(c.owner, unknownMAC, udp(server, own)), true)
		r.want("the next reply", r.other.delivers(c.owner, c.mac, udp(server, own)), true)
	}
}
