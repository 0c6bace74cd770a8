package firewall

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// LogGroup is the NFLOG group to which rules send the packets that they log.
const LogGroup = 8006

// log writes a rule that logs matching packets, to the kernel log and to [LogGroup].
func (b *builder) log(match, level, owner, dir, action string) {
	if level == "" || level == "nolog" {
		return
	}
	if b.limit.rate != "" {
		match += "limit rate " + b.limit.rate + " "
		if b.limit.burst != "0" {
			match += "burst " + b.limit.burst + " packets "
		}
	}
	priority := slices.Index(strings.Split(logLevels, ", "), level)
	b.line(2, `%slog prefix "sauh %s %s %s: " level %s log prefix "%d %s %s" group %d`,
		match, owner, dir, action, strings.TrimSuffix(level, "ing"), priority, dir, action, LogGroup)
}

// LoggedPacket is a message in [LogGroup].
type LoggedPacket struct {
	Prefix string
	// Interface is the guest's tap device if Bridged is set, and otherwise the node's interface.
	Interface string
	Bridged   bool
	// Data is the start of the IP packet.
	Data []byte
}

// LogEntry is a line of the firewall log.
type LogEntry struct {
	Time time.Time
	// VMID is 0 for the node's own traffic.
	VMID model.VMID
	// Incarnation distinguishes the guest from others that had the same ID.
	Incarnation int64
	Text        string
}

// Entry formats the packet with the columns of Proxmox VE's log: guest, level, chain, time, action and packet. ok is
// false if the packet was not logged by a rule of this package.
func (p LoggedPacket) Entry(at time.Time) (e LogEntry, ok bool) {
	words := strings.SplitN(p.Prefix, " ", 3)
	if len(words) != 3 || number(words[0], 7) < 0 || words[1] != "in" && words[1] != "out" {
		return e, false
	}
	e.Time = at
	chain, dir := "host", strings.ToUpper(words[1])
	if p.Bridged {
		id, _, _ := strings.Cut(strings.TrimPrefix(strings.TrimPrefix(p.Interface, "tap"), "veth"), "i")
		var err error
		if e.VMID, err = model.ParseVMID(id); err != nil {
			return e, false
		}
		chain = p.Interface
	}
	e.Text = fmt.Sprintf("%d %s %s-%s %s %s: %s=%s%s", e.VMID, words[0], chain, dir,
		at.Format("02/Jan/2006:15:04:05 -0700"), words[2], dir, p.Interface, describe(p.Data))
	return e, true
}

// EntriesOf returns a copy of a guest's entries, or of all entries for ID 0.
func EntriesOf(entries []LogEntry, id model.VMID) []LogEntry {
	var out []LogEntry
	for _, e := range entries {
		if id == 0 || e.VMID == id {
			out = append(out, e)
		}
	}
	return out
}

// describe returns the addresses, protocol and ports of an IP packet, as far as data contains them.
func describe(data []byte) string {
	var src, dst netip.Addr
	var length, proto int
	var payload []byte
	switch {
	case len(data) >= 20 && data[0]>>4 == 4:
		src, dst = netip.AddrFrom4([4]byte(data[12:])), netip.AddrFrom4([4]byte(data[16:]))
		length, proto = int(binary.BigEndian.Uint16(data[2:])), int(data[9])
		if fragmentOffset := binary.BigEndian.Uint16(data[6:]) & 0x1fff; fragmentOffset == 0 {
			payload = data[min(len(data), int(data[0]&15)*4):]
		}
	case len(data) >= 40 && data[0]>>4 == 6:
		src, dst = netip.AddrFrom16([16]byte(data[8:])), netip.AddrFrom16([16]byte(data[24:]))
		length, proto, payload = 40+int(binary.BigEndian.Uint16(data[4:])), int(data[6]), data[40:]
	default:
		return ""
	}
	name, known := map[int]string{6: "TCP", 17: "UDP", protoICMP: "ICMP", protoICMPv6: "ICMPV6"}[proto]
	if !known {
		name = strconv.Itoa(proto)
	}
	text := fmt.Sprintf(" SRC=%s DST=%s LEN=%d PROTO=%s", src, dst, length, name)
	switch {
	case len(payload) < 4:
	case hasPorts(proto):
		text += fmt.Sprintf(" SPT=%d DPT=%d", binary.BigEndian.Uint16(payload), binary.BigEndian.Uint16(payload[2:]))
	case proto == protoICMP || proto == protoICMPv6:
		text += fmt.Sprintf(" TYPE=%d CODE=%d", payload[0], payload[1])
	}
	return text
}
