package tunnel

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// handshakeTimeout limits how long a peer without the key can occupy a receiving relay.
const handshakeTimeout = 30 * time.Second

// Send is the source's relay. It accepts one connection from local for each of remotes, and encrypts its data to the
// [Receive] at the other end. It returns when all have ended, or at the first error, and closes local and all
// connections.
func Send(ctx context.Context, local net.Listener, key []byte, remotes []net.Conn) error {
	config, err := tlsConfig(key)
	if err != nil {
		return err
	}
	g := newGroup(ctx)
	g.closeAtEnd(local)
	for _, remote := range remotes {
		g.closeAtEnd(remote)
		g.run(func() error {
			conn := tls.Client(remote, config)
			if _, err := conn.Read(make([]byte, 1)); err != nil { // see receive
				return err
			}
			out, err := newRecords(conn)
			if err != nil {
				return err
			}
			from, err := local.Accept()
			if err != nil {
				return err
			}
			g.closeAtEnd(from)
			return out.sendAll(from)
		})
	}
	return g.wait()
}

// Receive is the target's relay. It accepts n connections of [Send] from l, and decrypts each into a connection that it
// opens with dial. It ignores peers without the key. It returns when all n have ended, or at the first error, and
// closes l and all connections.
func Receive(ctx context.Context, l net.Listener, key []byte, n int, dial func() (net.Conn, error)) error {
	config, err := tlsConfig(key)
	if err != nil {
		return err
	}
	g := newGroup(ctx)
	g.closeAtEnd(l)
	conns := make(chan *tls.Conn)
	go acceptLoop(g.ctx, l, conns, handshakeTimeout, func(c net.Conn) *tls.Conn { return tls.Server(c, config) })
	for range n {
		g.run(func() error {
			select {
			case conn := <-conns:
				g.closeAtEnd(conn.NetConn())
				return receive(g, conn, dial)
			case <-g.ctx.Done():
				return nil
			}
		})
	}
	return g.wait()
}

// receive copies the records of an authenticated connection to a new local one. It dials only when there is data,
// because QEMU blocks until it has read the first bytes of a connection.
func receive(g *group, conn *tls.Conn, dial func() (net.Conn, error)) error {
	in, err := newRecords(conn)
	if err != nil {
		return err
	}
	// The sender waits for this byte. Otherwise package tls could read ahead into the first record.
	if _, err := conn.Write([]byte{0}); err != nil {
		return err
	}
	data, err := in.read()
	if len(data) == 0 {
		return err
	}
	to, err := dial()
	if err != nil {
		return err
	}
	defer to.Close()
	g.closeAtEnd(to)
	if unix, ok := to.(*net.UnixConn); ok {
		_ = unix.SetWriteBuffer(2 * maxRecord) // it only saves context switches
	}
	for len(data) > 0 {
		if _, err := to.Write(data); err != nil {
			return err
		}
		data, err = in.read()
	}
	return err
}

// group runs a relay's goroutines. The first error closes all connections, so that both QEMUs notice it.
type group struct {
	ctx     context.Context //nolint:containedctx // ends with the first error
	end     context.CancelCauseFunc
	running sync.WaitGroup
	closing sync.WaitGroup
}

func newGroup(ctx context.Context) *group {
	g := &group{}
	g.ctx, g.end = context.WithCancelCause(ctx)
	return g
}

func (g *group) run(f func() error) {
	g.running.Go(func() {
		if err := f(); err != nil {
			g.end(fmt.Errorf("relay: %w", err))
		}
	})
}

func (g *group) closeAtEnd(c io.Closer) {
	g.closing.Go(func() {
		<-g.ctx.Done()
		_ = c.Close()
	})
}

func (g *group) wait() error {
	g.running.Wait()
	err := context.Cause(g.ctx)
	g.end(nil)
	g.closing.Wait()
	return err
}
