package portrelay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// replyTimeout ends a client's session when its node has sent nothing for this long. The client's next datagram starts
// a new one, through a node that is up then.
const replyTimeout = 30 * time.Second

const maxDatagram = 1 << 16

// relayDatagrams gives each client a socket of its own in the lab, until l is closed.
func (r *relay) relayDatagrams(ctx context.Context, l *net.UDPConn, p Port) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var sessions sync.Map // of net.Conn, by netip.AddrPort
	buf := make([]byte, maxDatagram)
	for {
		n, client, err := l.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		} else if err != nil {
			continue
		}
		session, ok := sessions.Load(client)
		if !ok {
			node, err := r.dial(ctx, p)
			if err != nil {
				continue
			}
			session = node
			sessions.Store(client, node)
			r.wg.Go(func() {
				defer sessions.Delete(client)
				relayReplies(ctx, node, l, client)
			})
		}
		_, _ = session.(net.Conn).Write(buf[:n]) // UDP may lose a datagram
	}
}

func relayReplies(ctx context.Context, node net.Conn, l *net.UDPConn, client netip.AddrPort) {
	defer node.Close()
	defer context.AfterFunc(ctx, func() { _ = node.Close() })()
	buf := make([]byte, maxDatagram)
	for {
		_ = node.SetReadDeadline(time.Now().Add(replyTimeout))
		n, err := node.Read(buf)
		if err != nil {
			return
		}
		_, _ = l.WriteToUDPAddrPort(buf[:n], client)
	}
}
