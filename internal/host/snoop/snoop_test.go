package snoop_test

import (
	"net"
	"net/netip"
	"runtime"
	"slices"
	"testing"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/snoop"
	"sauh.dev/sauh/internal/testutil"
)

var own, other = net.HardwareAddr{2, 0, 0, 0, 0, 1}, net.HardwareAddr{2, 0, 0, 0, 0, 2}

func arp(sender net.HardwareAddr, ip string) []byte {
	return slices.Concat[[]byte]([]byte{8, 6, 0, 1, 8, 0, 6, 4, 0, 1}, sender, net.ParseIP(ip).To4(), make([]byte, 10))
}

func dhcp(t *testing.T, typ dhcpv4.MessageType, client net.HardwareAddr, ip string, more ...dhcpv4.Modifier) []byte {
	address, port := dhcpv4.WithYourIP(net.ParseIP(ip)), byte(dhcpv4.ClientPort)
	if typ == dhcpv4.MessageTypeRequest {
		address, port = dhcpv4.WithOption(dhcpv4.OptRequestedIPAddress(net.ParseIP(ip))), dhcpv4.ServerPort
	}
	m := testutil.Value(dhcpv4.New(append([]dhcpv4.Modifier{
		dhcpv4.WithMessageType(typ), dhcpv4.WithHwAddr(client),
		dhcpv4.WithTransactionID(dhcpv4.TransactionID{1}), address,
	}, more...)...))(t)
	headers := make([]byte, 2+20+8)
	headers[0], headers[2], headers[2+9], headers[2+20+3] = 8, 0x45, unix.IPPROTO_UDP, port
	return append(headers, m.ToBytes()...)
}

func TestOnlyTheAddressesOfTheNICAreLearned(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root to make a network namespace")
	}
	runtime.LockOSThread() // the thread ends with the test
	testutil.Must(t, unix.Unshare(unix.CLONE_NEWNET))
	bridge := &netlink.Bridge{Name: "vmbr0"}
	testutil.Must(t, netlink.LinkAdd(bridge))
	tap := &netlink.Tuntap{
		Name: "tap", MasterIndex: bridge.Index, Mode: netlink.TUNTAP_MODE_TAP, Flags: netlink.TUNTAP_NO_PI, Queues: 1,
	}
	testutil.Must(t, netlink.LinkAdd(tap))
	defer tap.Fds[0].Close()
	testutil.Must(t, netlink.LinkSetUp(bridge))
	testutil.Must(t, netlink.LinkSetUp(tap))
	l := testutil.Value(snoop.Open("tap", own.String()))(t)
	defer l.Close()

	lan := testutil.Value(unix.Socket(unix.AF_PACKET, unix.SOCK_RAW, 0))(t)
	defer unix.Close(lan)
	const request, ack = dhcpv4.MessageTypeRequest, dhcpv4.MessageTypeAck
	otherID := dhcpv4.WithTransactionID(dhcpv4.TransactionID{2})
	renewal := dhcp(t, request, own, "192.0.2.9", dhcpv4.WithoutOption(dhcpv4.OptionRequestedIPAddress),
		dhcpv4.WithClientIP(net.ParseIP("192.0.2.9")))
	for _, c := range []struct {
		name      string
		fromGuest bool
		frame     []byte
		want      string
	}{
		{"its ARP request", true, arp(own, "192.0.2.1"), "192.0.2.1"},
		{"its probe", true, arp(own, "0.0.0.0"), ""},
		{"its link-local address", true, arp(own, "169.254.0.1"), ""},
		{"a nested guest", true, arp(other, "192.0.2.2"), ""},
		{"a short frame", true, arp(own, "192.0.2.3")[:18], ""},
		{"ARP from the network", false, arp(own, "192.0.2.4"), ""},
		{"a request from the network", false, dhcp(t, request, own, "192.0.2.5"), ""},
		{"a lease that it did not request", false, dhcp(t, ack, own, "192.0.2.5"), ""},
		{"its request", true, dhcp(t, request, own, "192.0.2.8"), ""},
		{"an offer", false, dhcp(t, dhcpv4.MessageTypeOffer, own, "192.0.2.8"), ""},
		{"another's lease", false, dhcp(t, ack, other, "192.0.2.8"), ""},
		{"a lease of another address", false, dhcp(t, ack, own, "192.0.2.6"), ""},
		{"another transaction", false, dhcp(t, ack, own, "192.0.2.8", otherID), ""},
		{"a short lease", false, dhcp(t, ack, own, "192.0.2.8")[:60], ""},
		{"its lease", false, dhcp(t, ack, own, "192.0.2.8"), "192.0.2.8"},
		{"its renewal", true, renewal, ""},
		{"its renewed lease", false, dhcp(t, ack, own, "192.0.2.9"), "192.0.2.9"},
	} {
		// The kernel has queued the frame for the listener when either call returns.
		frame := slices.Concat(slices.Repeat([]byte{0xff}, 6), own, c.frame)
		if c.fromGuest {
			testutil.Value(tap.Fds[0].Write(frame))(t)
		} else {
			testutil.Must(t, unix.Sendto(lan, frame, 0, &unix.SockaddrLinklayer{Ifindex: tap.Index}))
		}
		want, _ := netip.ParseAddr(c.want)
		if got, err := l.Address(); got != want || err != nil {
			t.Errorf("%s: got %v, %v, want %v", c.name, got, err, want)
		}
	}
	testutil.Must(t, netlink.LinkDel(tap))
	if _, err := l.Address(); err == nil {
		t.Error("the removal of the tap was not reported")
	}
}
