package nbd

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"sauh.dev/sauh/internal/host/sys"
)

// ErrDisconnected means that the connection of a [Pipeline] has ended. The server may have carried out the request.
var ErrDisconnected = errors.New("the NBD connection has ended")

// flagNoHole is the request flag that keeps a zeroed range allocated.
const flagNoHole = 1 << 1

// ZeroMode says how [Pipeline.Zero] may zero a range.
type ZeroMode uint16

// The modes of [Pipeline.Zero].
const (
	// Deallocate frees the range if the storage can, and otherwise writes zeroes.
	Deallocate ZeroMode = 0
	// DeallocateOnly fails with ENOTSUP instead of writing zeroes.
	DeallocateOnly ZeroMode = flagFastZero
	// KeepAllocated does not free the range.
	KeepAllocated ZeroMode = flagNoHole
)

// Pipeline is a connection to one export with many requests in flight. It is safe for concurrent use. A request fails
// with an [*Error] or with [ErrDisconnected].
type Pipeline struct {
	conn  net.Conn
	quick sys.QuickIO
	size  int64
	// queued has a token while the queue is not empty. done is closed when err is set.
	queued, done chan struct{}
	err          error

	mu     sync.Mutex
	cookie uint64
	calls  map[uint64]*call // nil when the connection has ended
	queue  []*call
}

type call struct {
	header [28]byte
	// payload is the data of a write, and into takes that of a read.
	payload, into []byte
	result        chan error
}

// DialPipeline connects to an export of the server on a unix socket. ctx applies to the handshake only.
func DialPipeline(ctx context.Context, path, export string) (*Pipeline, error) {
	conns, err := Dial(ctx, path, 1)
	if err != nil {
		return nil, err
	}
	return openPipeline(ctx, conns[0], export)
}

// openPipeline takes ownership of conn.
func openPipeline(ctx context.Context, conn *net.UnixConn, export string) (*Pipeline, error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	quick := sys.QuickIO{RawConn: raw}
	c := &Conn{conn: conn, r: bufio.NewReaderSize(quick, 32<<10), simple: true}
	if err := c.open(ctx, export, nil); err != nil {
		return nil, err
	}
	p := &Pipeline{
		conn: conn, quick: quick, size: c.size, calls: map[uint64]*call{},
		queued: make(chan struct{}, 1), done: make(chan struct{}),
	}
	go p.run(c.r)
	return p, nil
}

// Size returns the size of the export in bytes.
func (p *Pipeline) Size() int64 { return p.size }

// Pending is the number of requests in flight.
func (p *Pipeline) Pending() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.calls)
}

// Read fills data, at most MaxRequest, from offset.
func (p *Pipeline) Read(data []byte, offset int64) error {
	return p.do(cmdRead, 0, offset, int64(len(data)), data)
}

// Write puts data, at most MaxRequest, at offset.
func (p *Pipeline) Write(data []byte, offset int64) error {
	return p.do(cmdWrite, 0, offset, int64(len(data)), data)
}

// Zero makes a range of at most MaxTrim bytes read as zeroes.
func (p *Pipeline) Zero(offset, length int64, mode ZeroMode) error {
	return p.do(cmdWriteZeroes, uint16(mode), offset, length, nil)
}

// Flush returns when the completed writes are on the disk. For QEMU, that includes those of other connections.
func (p *Pipeline) Flush() error { return p.do(cmdFlush, 0, 0, 0, nil) }

// Close ends the connection.
func (p *Pipeline) Close() { _ = p.conn.Close() }

// Wait returns when the connection has ended. The result is nil unless the server has violated the protocol, in which
// case it may still be working on earlier requests.
func (p *Pipeline) Wait() error {
	<-p.done
	return p.err
}

func (p *Pipeline) do(command, flags uint16, offset, length int64, data []byte) error {
	c, be := &call{result: make(chan error, 1)}, binary.BigEndian
	be.PutUint32(c.header[0:], magicRequest)
	be.PutUint16(c.header[4:], flags)
	be.PutUint16(c.header[6:], command)
	be.PutUint64(c.header[16:], uint64(offset)) //nolint:gosec // not negative
	be.PutUint32(c.header[24:], uint32(length)) //nolint:gosec // bounded by the callers
	if command == cmdWrite {
		c.payload = data
	} else {
		c.into = data
	}
	p.mu.Lock()
	if p.calls == nil {
		p.mu.Unlock()
		return ErrDisconnected
	}
	p.cookie++
	be.PutUint64(c.header[8:], p.cookie)
	p.calls[p.cookie], p.queue = c, append(p.queue, c)
	p.mu.Unlock()
	select {
	case p.queued <- struct{}{}:
	default:
	}
	return <-c.result
}

func (p *Pipeline) run(r io.Reader) {
	stop := make(chan struct{})
	var sender sync.WaitGroup
	sender.Go(func() { p.send(stop) })
	p.err = p.receive(r)
	p.Close()
	close(stop)
	sender.Wait() // it must not use a caller's data after the call has returned
	p.mu.Lock()
	calls := p.calls
	p.calls, p.queue = nil, nil
	p.mu.Unlock()
	close(p.done)
	for _, c := range calls {
		c.result <- ErrDisconnected
	}
}

// send writes the queued requests with few system calls.
func (p *Pipeline) send(stop <-chan struct{}) {
	var batch []*call
	var message net.Buffers
	for {
		select {
		case <-stop:
			return
		case <-p.queued:
		}
		p.mu.Lock()
		batch, p.queue = p.queue, batch[:0]
		p.mu.Unlock()
		for rest := batch; len(rest) > 0; {
			message, rest = nextMessage(message[:0], rest)
			if p.quick.WriteAll(message) != nil {
				p.Close()
				return
			}
		}
	}
}

// atomicBytes is how much of the start of a write to a unix socket reaches the peer in one piece.
const atomicBytes = 16 << 10

// nextMessage appends the first calls to message, so that none of their headers can be split. If QEMU drains a node
// while it waits for the rest of a header, it forgets the first part.
func nextMessage(message net.Buffers, calls []*call) (_ net.Buffers, rest []*call) {
	for size := 0; len(calls) > 0 && size+len(calls[0].header) <= atomicBytes; calls = calls[1:] {
		c := calls[0]
		if message, size = append(message, c.header[:]), size+len(c.header)+len(c.payload); c.payload != nil {
			message = append(message, c.payload)
		}
	}
	return message, calls
}

// receive completes requests until the connection ends, which is no error.
func (p *Pipeline) receive(r io.Reader) error {
	var reply [16]byte
	for be := binary.BigEndian; readFull(r, reply[:]); {
		errno, cookie := be.Uint32(reply[4:]), be.Uint64(reply[8:])
		p.mu.Lock()
		c := p.calls[cookie]
		p.mu.Unlock()
		var result error
		switch {
		case c == nil || be.Uint32(reply[:]) != magicSimple:
			return fmt.Errorf("%w: % x", errMalformed, reply)
		case errno != 0:
			result = &Error{Errno: errno}
		case !readFull(r, c.into):
			return nil
		}
		p.mu.Lock()
		delete(p.calls, cookie)
		p.mu.Unlock()
		c.result <- result
	}
	return nil
}

func readFull(r io.Reader, data []byte) bool {
	_, err := io.ReadFull(r, data)
	return err == nil
}
