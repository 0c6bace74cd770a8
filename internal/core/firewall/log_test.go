package firewall_test

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/firewall"
)

func ipv6Packet() []byte {
	return slices.Concat([]byte{0x60, 0, 0, 0, 0, 8, 17, 64}, netip.MustParseAddr("2001:db8::1").AsSlice(),
		netip.MustParseAddr("2001:db8::2").AsSlice(), []byte{0, 53, 1, 0})
}

func TestLogEntryOfAnIPv6Packet(t *testing.T) {
	p := firewall.LoggedPacket{Prefix: "6 in policy DROP", Interface: "tap100i1", Bridged: true, Data: ipv6Packet()}
	e, ok := p.Entry(time.Unix(0, 0).UTC())
	const want = "100 6 tap100i1-IN 01/Jan/1970:00:00:00 +0000 policy DROP: IN=tap100i1 SRC=2001:db8::1 " +
		"DST=2001:db8::2 LEN=48 PROTO=UDP SPT=53 DPT=256"
	if !ok || e.VMID != 100 || e.Text != want {
		t.Errorf("got %+v", e)
	}
	p.Prefix = "from another program"
	if _, ok := p.Entry(time.Time{}); ok {
		t.Error("a foreign prefix is accepted")
	}
}

func FuzzLogEntry(f *testing.F) {
	f.Add(ipv6Packet())
	f.Add(append([]byte{0x4f}, make([]byte, 19)...))
	f.Fuzz(func(t *testing.T, data []byte) {
		e, ok := firewall.LoggedPacket{Prefix: "6 out DROP", Interface: "vmbr0", Data: data}.Entry(time.Time{})
		if !ok || strings.ContainsAny(e.Text, "\r\n") {
			t.Errorf("got %q", e.Text)
		}
	})
}
