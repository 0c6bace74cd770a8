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

// Relay is the second child of a VM's quorum nodes. It stores nothing, and never fails a write. At any time it either
// holds writes, acknowledges them at once, or forwards them to a [Mirror]. It begins by holding them.
type Relay struct {
	mu sync.Mutex
	// changed is signaled when a copy, a mirror or a client ends.
	changed  sync.Cond
	released bool
	mirror   *Mirror
	held     []*request
	clients  map[*client]bool
	closed   bool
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
	writing sync.Mutex
}

// request is one that has not been answered. It is either a client's, or the relay's own and has done.
type request struct {
	command        uint16
	offset, length int64
	client         *client
	cookie         uint64
	done           chan error
}

func (c *client) send(message []byte) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if _, err := c.conn.Write(message); err != nil {
		c.conn.Close() // this ends Serve
	}
}

func (q *request) acknowledge() {
	if q.client == nil {
		q.done <- nil
		return
	}
	q.client.send(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, magicSimple<<32), q.cookie))
}

// Release acknowledges the held writes, and later ones at once. It does nothing while a mirror works.
func (r *Relay) Release() {
	r.mu.Lock()
	held := r.held
	r.held, r.released = nil, r.mirror == nil
	r.mu.Unlock()
	for _, q := range held {
		q.acknowledge()
	}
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
		c.conn.Close()
	}
	for len(r.clients) > 0 {
		r.changed.Wait()
	}
}

// Serve serves a connection from QEMU, which is not trusted, and closes it.
func (r *Relay) Serve(conn net.Conn) {
	defer conn.Close()
	c := &client{conn: conn}
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return
	}
	r.clients[c] = true
	if m := r.mirror; m != nil && m.lostClient { // it repeats requests that the replica may still be working on
		m.failLocked(errors.New("QEMU has reconnected"))
	}
	r.mu.Unlock()
	err := r.serve(c)
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.clients, c)
	if r.mirror != nil && err != nil {
		r.mirror.lostClient = true
	}
	r.changed.Broadcast()
}

// serve returns nil if the client has disconnected in order.
func (r *Relay) serve(c *client) error {
	in := bufio.NewReaderSize(c.conn, 64<<10)
	size, err := c.greet(in)
	if err != nil {
		return err
	}
	message := make([]byte, requestHeader+MaxRequest)
	for be := binary.BigEndian; ; {
		if _, err := io.ReadFull(in, message[:requestHeader]); err != nil {
			return err
		}
		q := &request{
			client: c, command: be.Uint16(message[6:]), cookie: be.Uint64(message[8:]),
			offset: int64(be.Uint64(message[16:])), length: int64(be.Uint32(message[24:])),
		}
		if be.Uint32(message) != magicRequest || q.offset < 0 || q.offset > size-q.length || (q.offset|q.length)%sector != 0 {
			return errors.New("malformed request")
		}
		const chunk, done = uint32(magicStructured), uint16(chunkDone)
		switch {
		case q.command == cmdDisconnect:
			return nil
		case q.command == cmdFlush || q.command == cmdWriteZeroes:
			be.PutUint16(message[4:], be.Uint16(message[4:])&^flagFastZero)
			r.pass(q, message[:requestHeader])
		case q.command == cmdWrite && q.length <= MaxRequest:
			if _, err := io.ReadFull(in, message[requestHeader:][:q.length]); err != nil {
				return err
			}
			r.pass(q, message[:requestHeader+q.length])
		case q.command == cmdRead: // quorum tries this after a local read error, which the guest must see
			c.send(encode(chunk, done, uint16(chunkErr|1), q.cookie, uint32(6), uint32(syscall.EIO), uint16(0)))
		case q.command == cmdStatus: // quorum reports zeroes where all children do, so this leaves it to the local disk
			c.send(encode(chunk, done, uint16(chunkStatus), q.cookie, uint32(12), uint32(0), uint32(q.length), uint32(Zero)))
		default:
			return fmt.Errorf("unsupported command %d", q.command)
		}
	}
}

// pass forwards, holds or acknowledges a request. message is the request as it arrived.
func (r *Relay) pass(q *request, message []byte) {
	r.mu.Lock()
	for r.mirror != nil && r.mirror.links[q.client.disk].copying(q) {
		r.changed.Wait()
	}
	if m := r.mirror; m != nil {
		if l := m.links[q.client.disk]; l != nil {
			l.window.touch(q)
			cookie := l.addLocked(q)
			r.mu.Unlock()
			l.send(cookie, message, nil)
			return
		}
		m.failLocked(fmt.Errorf("disk %s has no replica", q.client.disk))
	}
	released := r.released
	if !released {
		r.held = append(r.held, q)
	}
	r.mu.Unlock()
	if released {
		q.acknowledge()
	}
}

// greet is the relay's side of the handshake. It returns the size of the disk.
func (c *client) greet(in io.Reader) (size int64, err error) {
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
		disk, digits, _ := strings.Cut(name, "/")
		if size, _ = strconv.ParseInt(digits, 10, 64); size <= 0 {
			return nil, false
		}
		c.disk = disk
		return encode(reply(repInfo, infoExport, size, abilities),
			reply(repInfo, infoBlockSize, uint32(sector), uint32(4096), uint32(MaxRequest)), reply(repAck)), true
	})
	return size, err
}
