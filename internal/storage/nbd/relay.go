package nbd

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
)

const (
	requestHeader = 28 // bytes
	// sector is the smallest request that a [Relay] accepts.
	sector = 512
	// fastZeroSuffix ends the name of some exports; see [RelayExport].
	fastZeroSuffix = "/fast-zero"
	// flagFastZero is the request flag that forbids a fallback.
	flagFastZero = 1 << 4
)

// Relay is the NBD server behind the second child of a VM's QEMU quorum block nodes, so it receives every write of the
// guest. It stores nothing, and never fails a write. At any time it either holds writes without a reply, acknowledges
// them at once, or forwards them to a [Mirror]. It begins by holding them.
type Relay struct {
	mu sync.Mutex
	// changed is signaled when a copy of a [Window], a mirror or a client ends, and when writes are no longer held.
	changed  sync.Cond
	released bool
	mirror   *Mirror
	// held are the requests that a mirror has left unanswered; their data is gone. Later requests wait in forwardOrAck.
	held    []*request
	clients map[*client]bool
	closed  bool
}

// NewRelay returns a relay that holds writes.
func NewRelay() *Relay {
	r := &Relay{clients: map[*client]bool{}}
	r.changed.L = &r.mu
	return r
}

// RelayExport is the name under which QEMU requests a disk. It has the size, so that a new relay needs no state.
// With fastZero, the relay also accepts zero writes that must not fall back to writing data. The local image must never
// refuse those, because the replica does not.
func RelayExport(disk string, size int64, fastZero bool) string {
	name := disk + "/" + strconv.FormatInt(size, 10)
	if fastZero {
		name += fastZeroSuffix
	}
	return name
}

// client is a connection from QEMU.
type client struct {
	conn    net.Conn
	disk    string
	writeMu sync.Mutex
	// written counts the acknowledged writes, and flushed is how many of them the last flush has covered.
	written, flushed atomic.Int64
	// dropped says that the relay has closed the connection, so QEMU resends its requests on a new one. The relay's
	// mutex guards dropped and disk.
	dropped bool
}

func (c *client) dropLocked() {
	c.dropped = true
	c.conn.Close()
}

// request is an unanswered NBD request. It comes either from a client, or from the relay itself, in which case done
// receives its result.
type request struct {
	command        uint16
	offset, length int64
	client         *client
	cookie         uint64
	done           chan error
	writesCovered  int64 // for a flush: client.written when it arrived
}

func (c *client) send(message []byte) {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	if _, err := c.conn.Write(message); err != nil {
		c.conn.Close() // this ends Serve
	}
}

func (q *request) acknowledge() {
	if q.client == nil {
		q.done <- nil
		return
	}
	if q.command == cmdFlush {
		q.client.flushed.Store(q.writesCovered)
	} else {
		q.client.written.Add(1)
	}
	q.client.send(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, magicSimple<<32), q.cookie))
}

// Release acknowledges the held writes, and later ones at once. It does nothing while a mirror works.
func (r *Relay) Release() {
	r.mu.Lock()
	held := r.held
	r.held, r.released = nil, r.mirror == nil
	r.changed.Broadcast()
	r.mu.Unlock()
	for _, q := range held {
		q.acknowledge()
	}
}

// Hold undoes Release.
func (r *Relay) Hold() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.released = false
}

// Close disconnects the clients, and returns when Serve has ended for them. Held writes are not acknowledged.
func (r *Relay) Close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
	if r.mirror != nil {
		r.mirror.failLocked(net.ErrClosed)
	}
	for c := range r.clients {
		c.dropLocked()
	}
	r.changed.Broadcast()
	for len(r.clients) > 0 {
		r.changed.Wait()
	}
}

// Serve serves a connection from QEMU, which is not trusted, and closes it.
func (r *Relay) Serve(conn net.Conn) {
	defer conn.Close()
	c := &client{conn: conn}
	c.written.Store(1) // an earlier connection may have left writes unflushed
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return
	}
	r.clients[c] = true
	r.mu.Unlock()
	err := r.serve(c)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.clients, c)
	if m := r.mirror; m != nil && !c.dropped {
		if m.lostClient = m.lostClient || err != nil; err == nil && m.links[c.disk] != nil {
			m.links[c.disk].closed = true
		}
	}
	r.changed.Broadcast()
}

// attachClient makes c the only client of a disk.
func (r *Relay) attachClient(c *client, disk string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	resends := r.mirror != nil && r.mirror.lostClient
	for other := range r.clients {
		if other != c && other.disk == disk && !other.dropped {
			other.dropLocked()
			resends = true
		}
	}
	if c.disk = disk; resends && r.mirror != nil { // the replica may still be working on those requests
		r.mirror.failLocked(errors.New("QEMU has reconnected"))
	}
	r.changed.Broadcast()
}

// serve returns nil if the client has disconnected cleanly.
func (r *Relay) serve(c *client) error {
	in := bufio.NewReaderSize(c.conn, 64<<10)
	disk, size, err := c.handshake(in)
	if err != nil {
		return err
	}
	r.attachClient(c, disk)
	message := make([]byte, requestHeader+MaxRequest)
	for be := binary.BigEndian; ; {
		if _, err := io.ReadFull(in, message[:requestHeader]); err != nil {
			return err
		}
		q := &request{
			client: c, command: be.Uint16(message[6:]), cookie: be.Uint64(message[8:]),
			offset: int64(be.Uint64(message[16:])), length: int64(be.Uint32(message[24:])),
		}
		if be.Uint32(message) != magicRequest || q.offset < 0 || q.offset > size-q.length ||
			(q.offset|q.length)%sector != 0 {
			return errors.New("malformed request")
		}
		const chunk, done = uint32(magicStructured), uint16(chunkDone)
		switch {
		case q.command == cmdDisconnect:
			return nil
		case q.command == cmdFlush || q.command == cmdWriteZeroes:
			be.PutUint16(message[4:], be.Uint16(message[4:])&^flagFastZero)
			r.forwardOrAck(q, message[:requestHeader])
		case q.command == cmdWrite && q.length <= MaxRequest:
			if _, err := io.ReadFull(in, message[requestHeader:][:q.length]); err != nil {
				return err
			}
			r.forwardOrAck(q, message[:requestHeader+q.length])
		case q.command == cmdRead: // quorum tries this after a local read error, which the guest must see
			c.send(encode(chunk, done, uint16(chunkErr|1), q.cookie, uint32(6), uint32(syscall.EIO), uint16(0)))
		case q.command == cmdStatus: // quorum reports zeroes where all children do, so this leaves it to the local disk
			c.send(encode(chunk, done, uint16(chunkStatus), q.cookie, uint32(12), uint32(0), uint32(q.length),
				uint32(Zero)))
		default:
			return fmt.Errorf("unsupported command %d", q.command)
		}
	}
}

// forwardOrAck forwards or acknowledges a request, and holds it until it can. message is the request as it arrived.
func (r *Relay) forwardOrAck(q *request, message []byte) {
	c := q.client
	q.writesCovered = c.written.Load()
	// A flush with no new writes needs no replica. The source of a migration sends one when it exits, and has no mirror
	// by then.
	redundant := q.command == cmdFlush && q.writesCovered == c.flushed.Load()
	r.mu.Lock()
	for !c.dropped {
		switch m := r.mirror; {
		case m == nil && (r.released || redundant):
			r.mu.Unlock()
			q.acknowledge()
			return
		case m == nil || m.links[c.disk].copyInFlight(q):
			r.changed.Wait()
		case m.links[c.disk] == nil:
			m.failLocked(fmt.Errorf("disk %s has no replica", c.disk))
		default:
			l := m.links[c.disk]
			l.window.markWritten(q)
			cookie := l.addLocked(q)
			r.mu.Unlock()
			l.send(cookie, message, nil)
			return
		}
	}
	r.mu.Unlock()
}

// handshake is the relay's side of the handshake. It returns the disk and its size.
func (c *client) handshake(in io.Reader) (disk string, size int64, err error) {
	const (
		infoExport, infoBlockSize uint16 = 0, 3
		flushAndZeroes, fastZero  uint16 = 1<<0 | 1<<2 | 1<<6, 1 << 11
	)
	err = negotiate(c.conn, in, func(option uint32, data []byte, reply replyEncoder) (answer []byte, last bool) {
		switch {
		case option == optStructured:
			return reply(repAck), false
		case option == optSetMeta && bytes.HasSuffix(data, []byte(Allocation)):
			return append(reply(repMeta, uint32(0), []byte(Allocation)), reply(repAck)...), false
		case option != optGo || len(data) < 4 || int(binary.BigEndian.Uint32(data)) > len(data)-4:
			return nil, false
		}
		abilities := flushAndZeroes
		name, fast := strings.CutSuffix(string(data[4:][:binary.BigEndian.Uint32(data)]), fastZeroSuffix)
		if fast {
			abilities |= fastZero
		}
		var digits string
		disk, digits, _ = strings.Cut(name, "/")
		if size, _ = strconv.ParseInt(digits, 10, 64); size <= 0 {
			return nil, false
		}
		return encode(reply(repInfo, infoExport, size, abilities),
			reply(repInfo, infoBlockSize, uint32(sector), uint32(4096), uint32(MaxRequest)), reply(repAck)), true
	})
	return disk, size, err
}
