package heartbeat

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	core "sauh.dev/sauh/internal/core/heartbeat"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

const (
	// receiveBuffer holds one second of datagrams from 255 members, including the kernel's overhead of 1.1 KB each. The
	// kernel may grant less.
	receiveBuffer = 2 << 20
	// sendTimeout bounds how long a heartbeat may block on a full send buffer.
	sendTimeout = core.SampleEvery / 2
)

// link is the socket for one network, bound to its address and to the interface that has that address.
type link struct {
	b       *Service
	network core.Network
	addr    netip.Addr

	mu         sync.Mutex
	conn       *net.UDPConn // nil without a socket
	index      int          // of the interface
	readerDone chan struct{}
	err        error
	// unsent is NetworkStatus.Unsent. The map is shared with callers, so it is replaced, never modified.
	unsent map[string]string
}

// ensure opens a socket on the interface that currently has the address, unless there is one. It records any error for
// the status and returns it.
func (l *link) ensure(ctx context.Context) error {
	if !l.addr.IsValid() {
		return nil
	}
	index, err := interfaceOf(l.addr)
	l.mu.Lock()
	have, old := l.conn != nil && !isClosed(l.readerDone), l.index
	l.mu.Unlock()
	if have && err == nil && index == old {
		return nil
	}
	l.close()
	if err == nil {
		err = l.open(ctx, index)
	}
	l.setErr(err)
	return err
}

// open creates the socket and starts its reader.
func (l *link) open(ctx context.Context, index int) error {
	at := netip.AddrPortFrom(l.addr, l.b.cfg.Port)
	lc := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		if cerr := c.Control(func(fd uintptr) {
			err = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_BINDTOIFINDEX, index)
		}); cerr != nil {
			return cerr
		}
		return err
	}}
	pc, err := lc.ListenPacket(ctx, "udp", at.String())
	if errors.Is(err, unix.EADDRINUSE) {
		return model.Errorf(model.ErrBusy, "listen for heartbeats on %s/udp: the port is in use by another process, "+
			"possibly a second agent: stop that process", at)
	}
	if err != nil {
		return fmt.Errorf("listen for heartbeats on %s/udp: %w", at, err)
	}
	conn := pc.(*net.UDPConn)
	_ = conn.SetReadBuffer(receiveBuffer) // a smaller buffer loses datagrams only if the agent is starved of CPU
	ended := make(chan struct{})
	l.mu.Lock()
	l.conn, l.index, l.readerDone = conn, index, ended
	l.mu.Unlock()
	l.b.wg.Go(func() {
		defer close(ended)
		l.read(conn)
	})
	return nil
}

// read receives datagrams until the socket is closed or fails.
func (l *link) read(conn *net.UDPConn) {
	buf := make([]byte, core.MaxDatagram+1)
	for {
		n, from, err := conn.ReadFromUDPAddrPort(buf)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil {
			l.setErr(fmt.Errorf("receive heartbeats on %s: %w", l.addr, err))
			return // ensure opens a new socket
		}
		l.b.receive(l.network, from.Addr(), buf[:n])
	}
}

// close closes the socket and waits for its reader.
func (l *link) close() {
	l.mu.Lock()
	conn, ended := l.conn, l.readerDone
	l.conn = nil
	l.mu.Unlock()
	if conn != nil {
		_ = conn.Close() // nothing is buffered; the reader exits
		<-ended
	}
}

// sendAll sends m to each member.
func (l *link) sendAll(m core.Message, members []Member, key Key) {
	l.mu.Lock()
	conn := l.conn
	l.mu.Unlock()
	if conn == nil {
		return
	}
	m.Network = l.network
	err := conn.SetWriteDeadline(time.Now().Add(sendTimeout))
	var sent uint64
	unsent := map[string]string{}
	for _, to := range members {
		addr := to.Addrs[l.network]
		if to.Name == m.From || !addr.IsValid() || l.network > 0 && addr == to.Addrs[0] {
			continue
		}
		m.To = to.Name
		if serr := l.send(conn, m, addr, key); serr != nil {
			unsent[to.Name], err = serr.Error(), serr
			continue
		}
		sent++
	}
	l.b.mu.Lock()
	l.b.counters.Sent += sent
	l.b.counters.SendErrors += uint64(len(unsent))
	l.b.mu.Unlock()
	if sent > 0 {
		err = nil // an unreachable member is not a link failure
	}
	l.setState(err, unsent)
}

// send timestamps and signs m immediately before sending it.
func (l *link) send(conn *net.UDPConn, m core.Message, addr netip.Addr, key Key) error {
	l.b.mu.Lock()
	m.Echo = l.b.detector.Echo(m.To)
	l.b.mu.Unlock()
	m.Sent = sys.BootTime()
	if _, err := conn.WriteToUDPAddrPort(core.Seal(m, key), netip.AddrPortFrom(addr, l.b.cfg.Port)); err != nil {
		return fmt.Errorf("send heartbeats from %s: %w", l.addr, err)
	}
	return nil
}

// setErr records the state of a link that has not tried to send.
func (l *link) setErr(err error) { l.setState(err, nil) }

// setState records the link's error, and logs when the link goes down or comes back.
func (l *link) setState(err error, unsent map[string]string) {
	l.mu.Lock()
	was := l.err
	l.err, l.unsent = err, unsent
	l.mu.Unlock()
	switch {
	case err != nil && was == nil:
		l.b.cfg.Log.Warn("heartbeat link is down", "network", l.network, "address", l.addr, "err", err)
	case err == nil && was != nil:
		l.b.cfg.Log.Info("heartbeat link is up again", "network", l.network, "address", l.addr)
	}
}

func isClosed(ch <-chan struct{}) bool {
	select {
	case <-ch:
		return true
	default:
		return false
	}
}

// interfaceOf returns the index of the interface that has addr. All of 127.0.0.0/8 belongs to the loopback interface.
func interfaceOf(addr netip.Addr) (int, error) {
	addrs, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil {
		return 0, fmt.Errorf("list addresses: %w", err)
	}
	for _, a := range addrs {
		got, ok := netip.AddrFromSlice(a.IP)
		if got = got.Unmap(); ok && (got == addr || got.IsLoopback() && addr.IsLoopback()) {
			return a.LinkIndex, nil
		}
	}
	return 0, model.Errorf(model.ErrUnavailable, "no interface on this node has the address %s", addr)
}
