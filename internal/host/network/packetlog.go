package network

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/firewall"
)

// Constants of linux/netfilter/nfnetlink_log.h.
const (
	nflogPacket = unix.NFNL_SUBSYS_ULOG << 8
	nflogConfig = nflogPacket | 1

	nflogCommand, nflogBind    = 1, 1
	nflogMode, nflogCopyPacket = 2, 2
	nflogQueueThreshold        = 5

	nflogHeader                  = 1
	nflogIn, nflogOut            = 4, 5
	nflogPortIn, nflogPortOut    = 6, 7
	nflogPayload, nflogLogPrefix = 9, 10
)

// loggedBytes is enough for the IP header and the ports.
const loggedBytes = 128

// ReadPacketLog calls logged for each packet in [firewall.LogGroup], until ctx is done or reading fails. Only one
// reader per network namespace is possible.
func ReadPacketLog(ctx context.Context, logged func(firewall.LoggedPacket)) error {
	s, err := nl.Subscribe(unix.NETLINK_NETFILTER)
	if err != nil {
		return err
	}
	defer s.Close()
	defer context.AfterFunc(ctx, s.Close)()
	req := nl.NewNetlinkRequest(nflogConfig, 0)
	req.AddData(&nl.Nfgenmsg{Version: unix.NFNETLINK_V0, ResId: nl.Swap16(firewall.LogGroup)})
	req.AddData(nl.NewRtAttr(nflogCommand, []byte{nflogBind}))
	req.AddData(nl.NewRtAttr(nflogMode, append(binary.BigEndian.AppendUint32(nil, loggedBytes), nflogCopyPacket, 0)))
	req.AddData(nl.NewRtAttr(nflogQueueThreshold, binary.BigEndian.AppendUint32(nil, 1)))
	if err := s.Send(req); err != nil {
		return err
	}
	for {
		messages, _, err := s.Receive()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil && !errors.Is(err, unix.ENOBUFS) { // ENOBUFS: packets came faster than they were read
			return err
		}
		for _, m := range messages {
			switch {
			case len(m.Data) < nl.SizeofNfgenmsg:
			case m.Header.Type == unix.NLMSG_ERROR:
				errno := unix.Errno(-int32(binary.NativeEndian.Uint32(m.Data)))
				return fmt.Errorf("bind NFLOG group %d: %w", firewall.LogGroup, errno)
			case m.Header.Type == nflogPacket:
				logged(loggedPacket(m.Data))
			}
		}
	}
}

func loggedPacket(message []byte) firewall.LoggedPacket {
	attrs, _ := nl.ParseRouteAttr(message[nl.SizeofNfgenmsg:])
	values := map[uint16][]byte{}
	for _, a := range attrs {
		values[a.Attr.Type] = a.Value
	}
	index := func(attr uint16) int {
		if len(values[attr]) != 4 {
			return 0
		}
		return int(binary.BigEndian.Uint32(values[attr]))
	}
	p := firewall.LoggedPacket{
		Prefix: strings.TrimSuffix(string(values[nflogLogPrefix]), "\x00"), Data: values[nflogPayload],
		Bridged: message[0] == unix.NFPROTO_BRIDGE,
	}
	device, port := index(nflogOut), index(nflogPortOut)
	if header := values[nflogHeader]; len(header) > 2 && header[2] <= unix.NF_INET_LOCAL_IN { // the hook
		device, port = index(nflogIn), index(nflogPortIn)
	}
	if p.Bridged {
		device = cmp.Or(port, device)
	}
	if link, err := netlink.LinkByIndex(device); err == nil {
		p.Interface = link.Attrs().Name
	}
	return p
}
