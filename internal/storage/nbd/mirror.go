package nbd

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"syscall"
	"time"
)

const (
	// probeInterval is how long a link may be idle before the replica's disk is read, to notice its failure.
	probeInterval = 2 * time.Second
	// flushTimeout bounds the relay's own flushes, which follow large copies and which no guest waits for.
	flushTimeout = 3 * time.Minute
)

// ErrConnectionLost is the error of a [Mirror] whose connection has ended without an error from the replica or a
// timeout.
var ErrConnectionLost = errors.New("the connection was lost")

// Mirror is one connection of a [Relay], the NBD server that receives a VM's writes, to the synchronous replicas of all
// its disks; it is not a QEMU mirror job. Any error or timeout ends it for all disks, and the relay then holds writes,
// that is, leaves them unacknowledged. It does not reconnect, because a replica may have lost unflushed writes
// meanwhile.
type Mirror struct {
	relay *Relay
	links map[string]*link
	ended chan struct{}
	wg    sync.WaitGroup

	// The relay's mutex guards these, and the links' requests and windows.
	err        error
	lostClient bool
}

// link is the connection for one disk.
type link struct {
	mirror  *Mirror
	disk    string
	conn    io.ReadWriteCloser
	writeMu sync.Mutex

	pending  map[uint64]pendingRequest
	cookie   uint64
	lastUsed time.Time
	window   *Window
	// closed means that QEMU has closed the disk cleanly.
	closed bool
}

type pendingRequest struct {
	*request
	at time.Time
}

// Forward begins to send each write to the replica of its disk, and to acknowledge it when the replica has. That
// includes the held writes. The relay takes over the connections, which are past [Handshake]. The caller closes the
// mirror.
func (r *Relay) Forward(replicas map[string]io.ReadWriteCloser, timeout time.Duration) *Mirror {
	m := &Mirror{relay: r, links: map[string]*link{}, ended: make(chan struct{})}
	for disk, conn := range replicas {
		m.links[disk] = &link{
			mirror: m, disk: disk, conn: conn, pending: map[uint64]pendingRequest{}, lastUsed: time.Now(),
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mirror != nil || r.closed {
		m.failLocked(errors.New("the relay is closed or in use"))
		return m
	}
	for _, q := range r.held {
		q.client.dropLocked() // so that QEMU sends the data again
	}
	r.mirror, r.released, r.held = m, false, nil
	r.changed.Broadcast()
	for _, l := range m.links {
		m.wg.Go(func() { m.fail(fmt.Errorf("%s: %w", l.disk, l.receive())) })
	}
	m.wg.Go(func() { m.watch(timeout) })
	return m
}

// Done is closed when the mirror has ended.
func (m *Mirror) Done() <-chan struct{} { return m.ended }

// Err says why the mirror has ended, and is nil until then.
func (m *Mirror) Err() error {
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	return m.err
}

// Close ends the mirror, so the relay holds writes.
func (m *Mirror) Close() {
	m.fail(errors.New("the connection was closed"))
	m.wg.Wait()
}

func (m *Mirror) fail(err error) {
	m.relay.mu.Lock()
	defer m.relay.mu.Unlock()
	m.failLocked(err)
}

func (m *Mirror) failLocked(err error) {
	r := m.relay
	if m.err != nil {
		return
	}
	if m.err = err; r.mirror == m {
		r.mirror = nil
	}
	for _, l := range m.links {
		m.wg.Go(func() { l.conn.Close() }) // TLS may wait for a dead peer
		for _, q := range l.pending {
			if q.client == nil {
				q.done <- err
			} else {
				r.held = append(r.held, q.request)
			}
		}
		clear(l.pending)
	}
	close(m.ended)
	r.changed.Broadcast()
}

// Flush returns when the replicas have made all writes durable that they acknowledged before.
func (m *Mirror) Flush() (err error) {
	for _, l := range m.links {
		q := &request{command: cmdFlush}
		m.relay.mu.Lock()
		send := l.addInternalLocked(q)
		m.relay.mu.Unlock()
		send(nil)
		err = cmp.Or(err, <-q.done)
	}
	return err
}

// Finish is called after QEMU has exited. It reports whether QEMU closed its disks cleanly and all its writes are
// durable on the replicas.
func (m *Mirror) Finish() bool {
	r := m.relay
	r.mu.Lock()
	for len(r.clients) > 0 && m.err == nil {
		r.changed.Wait()
	}
	clean := !m.lostClient
	for _, l := range m.links {
		clean = clean && l.closed // QEMU may have been killed before it had reconnected
	}
	r.mu.Unlock()
	return m.Flush() == nil && clean
}

// watch ends the mirror when a request takes too long.
func (m *Mirror) watch(timeout time.Duration) {
	tick := time.NewTicker(min(timeout/10, probeInterval))
	defer tick.Stop()
	for {
		select {
		case <-m.ended:
			return
		case <-tick.C:
		}
		for _, l := range m.links {
			m.relay.mu.Lock()
			for _, q := range l.pending {
				limit := timeout
				if q.client == nil && q.command == cmdFlush {
					limit = flushTimeout
				}
				if time.Since(q.at) > limit {
					m.failLocked(fmt.Errorf("%s: no response for %v", l.disk, limit))
				}
			}
			if m.err == nil && time.Since(l.lastUsed) > probeInterval {
				probe := l.addInternalLocked(&request{command: cmdRead, length: sector})
				m.wg.Go(func() { probe(nil) })
			}
			m.relay.mu.Unlock()
		}
	}
}

func (l *link) addLocked(q *request) (cookie uint64) {
	l.cookie, l.lastUsed = l.cookie+1, time.Now()
	l.pending[l.cookie] = pendingRequest{q, l.lastUsed}
	return l.cookie
}

// addInternalLocked registers a request of the relay itself. The caller sends it after unlocking, and finds the result
// in done.
func (l *link) addInternalLocked(q *request) (send func(data []byte)) {
	q.done = make(chan error, 1)
	if err := l.mirror.err; err != nil {
		q.done <- err
		return func([]byte) {}
	}
	cookie := l.addLocked(q)
	return func(data []byte) {
		l.send(cookie, encode(uint32(magicRequest), uint16(0), q.command, cookie, q.offset, uint32(q.length)), data)
	}
}

// send puts the cookie into message, and writes that and data.
func (l *link) send(cookie uint64, message, data []byte) {
	binary.BigEndian.PutUint64(message[8:], cookie)
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	_, err := l.conn.Write(message)
	if err == nil && len(data) > 0 {
		_, err = l.conn.Write(data)
	}
	if err != nil {
		l.mirror.fail(fmt.Errorf("%s: %w: %w", l.disk, ErrConnectionLost, err))
	}
}

// receive passes the replica's acknowledgements on, until there is an error.
func (l *link) receive() error {
	r, in, reply := l.mirror.relay, bufio.NewReader(l.conn), make([]byte, 16)
	for be := binary.BigEndian; ; {
		if _, err := io.ReadFull(in, reply); errors.Is(err, io.EOF) {
			return ErrConnectionLost
		} else if err != nil {
			return fmt.Errorf("%w: %w", ErrConnectionLost, err)
		}
		if be.Uint32(reply) != magicSimple {
			return errMalformed
		}
		if errno := be.Uint32(reply[4:]); errno != 0 {
			return syscall.Errno(errno)
		}
		r.mu.Lock()
		q, known := l.pending[be.Uint64(reply[8:])]
		delete(l.pending, be.Uint64(reply[8:]))
		if known && q.client == nil {
			r.changed.Broadcast()
		}
		r.mu.Unlock()
		if !known {
			return errMalformed
		}
		q.acknowledge()
		if q.command == cmdRead {
			if _, err := in.Discard(int(q.length)); err != nil {
				return fmt.Errorf("%w: %w", ErrConnectionLost, err)
			}
		}
	}
}

// Handshake selects an export for a [Mirror], which uses simple replies. Nothing is read beyond the handshake.
func Handshake(ctx context.Context, conn io.ReadWriteCloser, export string) error {
	c := &Conn{conn: conn, r: bufio.NewReader(conn), simple: true}
	defer context.AfterFunc(ctx, c.Abort)()
	return c.negotiate(export, nil)
}
