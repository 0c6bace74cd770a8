package qmp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Conn is a negotiated QMP connection. Its methods are safe for concurrent use. It runs a reader, a writer and one
// goroutine per subscription; Close waits for all of them.
type Conn struct {
	rw      io.ReadWriteCloser
	wg      sync.WaitGroup
	done    chan struct{} // closed when the connection has ended; see err
	closed  chan struct{} // Close was called: undelivered events may be dropped
	wake    chan struct{} // the writer has work
	greeted chan struct{}

	mu       sync.Mutex
	version  Version
	oob      bool // QEMU supports out-of-band commands
	nextID   uint64
	pending  map[uint64]chan reply // commands whose callers await a response
	queue    []request             // commands not yet written
	inFlight map[uint64]bool       // unanswered in-band commands; true if sent with a file
	tail     *eventNode            // where the next event goes
	sent     int64                 // bytes of all events
	// subscriptions holds each subscriber's position in the event stream, comparable to sent.
	subscriptions map[*atomic.Int64]struct{}
	err           error
	closing       bool
}

// maxInFlight limits the unanswered in-band commands. QEMU executes them sequentially anyway, and once eight are queued
// it stops reading, even out-of-band commands.
const maxInFlight = 4

type request struct {
	id   uint64
	oob  bool
	line []byte
	file *os.File // sent with the command, or nil
}

type reply struct {
	value json.RawMessage
	err   error
}

// message is a greeting, response or event, depending on which field is set.
type message struct {
	Greeting *struct {
		Version struct {
			QEMU Version `json:"qemu"`
		} `json:"version"`
		Capabilities []string `json:"capabilities"`
	} `json:"QMP"`
	ID        *uint64         `json:"id"`
	Return    json.RawMessage `json:"return"`
	Error     *Error          `json:"error"`
	Event     string          `json:"event"`
	Data      json.RawMessage `json:"data"`
	Timestamp struct {
		Seconds      int64 `json:"seconds"`
		Microseconds int64 `json:"microseconds"`
	} `json:"timestamp"`
}

// Version returns the QEMU version from the greeting.
func (c *Conn) Version() Version {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.version
}

// Done returns a channel that is closed when the connection ends. For a monitor socket, that means QEMU exited or Close
// was called.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended, or nil while it is open. The error wraps ErrClosed.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Close closes the connection and waits for its goroutines. Pending commands return ErrClosed, and subscriptions end.
// It is idempotent.
func (c *Conn) Close() error {
	c.mu.Lock()
	first := !c.closing
	c.closing = true
	c.mu.Unlock()
	if first {
		close(c.closed)
	}
	c.fail(errors.New("closed locally"))
	c.wg.Wait()
	return nil
}

// fail ends the connection. Only the first reason is kept.
func (c *Conn) fail(reason error) {
	c.mu.Lock()
	if c.err != nil {
		c.mu.Unlock()
		return
	}
	c.err = fmt.Errorf("%w: %w", ErrClosed, reason)
	pending := c.pending
	c.pending = nil
	c.queue = nil
	c.tail.end()
	close(c.done)
	c.mu.Unlock()
	_ = c.rw.Close() // the reason is already recorded
	for _, ch := range pending {
		ch <- reply{err: c.err}
	}
}

// Execute sends a command, waits for the response and stores it in out, unless out is nil. args must marshal to a JSON
// object, or be nil. Any number of calls may run concurrently.
//
// It returns *Error if QEMU rejects the command, ErrClosed if the connection has ended, or ctx's error. After ctx ends,
// QEMU may still execute the command; the connection stays usable.
func (c *Conn) Execute(ctx context.Context, command string, args, out any) error {
	return c.ExecuteWith(ctx, nil, command, args, out)
}

// ExecuteWith is like Execute, but also passes a descriptor, as add-fd and getfd require. The caller still owns f. QEMU
// gives a command the descriptor that it received last, so a second such command waits for the response to the first,
// even if the first caller has given up.
func (c *Conn) ExecuteWith(ctx context.Context, f *os.File, command string, args, out any) error {
	return c.execute(ctx, f, false, command, args, out)
}

// ExecuteOOB is like Execute for an out-of-band command such as yank, which QEMU runs even while its main loop is
// blocked. QEMU rejects commands that cannot run out of band. If QEMU lacks the capability, the command is sent in
// band.
func (c *Conn) ExecuteOOB(ctx context.Context, command string, args, out any) error {
	return c.execute(ctx, nil, true, command, args, out)
}

func (c *Conn) execute(ctx context.Context, f *os.File, oob bool, command string, args, out any) error {
	id, answer, err := c.send(f, oob, command, args)
	if err != nil {
		return fmt.Errorf("QMP %s: %w", command, err)
	}
	select {
	case r := <-answer:
		if r.err != nil {
			return fmt.Errorf("QMP %s: %w", command, r.err)
		}
		if out == nil {
			return nil
		}
		if err := json.Unmarshal(r.value, out); err != nil {
			return fmt.Errorf("QMP %s: parse response: %w", command, err)
		}
		return nil
	case <-ctx.Done():
		c.forget(id)
		return fmt.Errorf("QMP %s: %w", command, ctx.Err())
	}
}

func (c *Conn) send(f *os.File, oob bool, command string, args any) (uint64, <-chan reply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, nil, c.err
	}
	c.nextID++
	oob = oob && c.oob
	message := struct {
		Execute   string `json:"execute,omitempty"`
		Now       string `json:"exec-oob,omitempty"`
		Arguments any    `json:"arguments,omitempty"`
		ID        uint64 `json:"id"`
	}{Execute: command, Arguments: args, ID: c.nextID}
	if oob {
		message.Execute, message.Now = "", command
	}
	line, err := json.Marshal(message)
	if err != nil {
		return 0, nil, fmt.Errorf("marshal arguments: %w", err)
	}
	if f, err = dup(f); err != nil {
		return 0, nil, fmt.Errorf("send file descriptor: %w", err)
	}
	answer := make(chan reply, 1)
	c.pending[c.nextID] = answer
	c.queue = append(c.queue, request{c.nextID, oob, append(line, '\n'), f})
	c.wakeWriter()
	return c.nextID, answer, nil
}

func (c *Conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// dup duplicates f, because a command may be written after its caller has given up. If the command is never written,
// the garbage collector closes the duplicate.
func dup(f *os.File) (*os.File, error) {
	if f == nil {
		return nil, nil
	}
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(fd), f.Name()), nil
}

// forget drops a command whose caller has given up. If the command was already written, its response is discarded.
func (c *Conn) forget(id uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, id)
	for i, r := range c.queue {
		if r.id == id {
			c.queue = append(c.queue[:i:i], c.queue[i+1:]...)
			return
		}
	}
}

func (c *Conn) write() {
	defer c.wg.Done()
	for {
		select {
		case <-c.wake:
		case <-c.done:
			return
		}
		for r, ok := c.dequeue(); ok; r, ok = c.dequeue() {
			if err := c.transmit(r); err != nil {
				c.fail(err)
				return
			}
		}
	}
}

// transmit writes a command, and sends its file with the first bytes.
func (c *Conn) transmit(r request) error {
	if r.file == nil {
		_, err := c.rw.Write(r.line)
		return err
	}
	defer r.file.Close()
	socket, ok := c.rw.(*net.UnixConn)
	if !ok {
		return errors.New("file descriptors can only be sent over a Unix socket")
	}
	n, _, err := socket.WriteMsgUnix(r.line, unix.UnixRights(int(r.file.Fd())), nil)
	if err == nil && n < len(r.line) {
		_, err = socket.Write(r.line[n:])
	}
	return err
}

// dequeue removes and returns the next command that may be sent.
func (c *Conn) dequeue() (request, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	fileInFlight := slices.Contains(slices.Collect(maps.Values(c.inFlight)), true)
	i := slices.IndexFunc(c.queue, func(r request) bool {
		return r.oob || len(c.inFlight) < maxInFlight && (r.file == nil || !fileInFlight)
	})
	if i < 0 {
		return request{}, false
	}
	r := c.queue[i]
	c.queue = slices.Delete(c.queue, i, i+1)
	if !r.oob {
		c.inFlight[r.id] = r.file != nil
	}
	return r, true
}

// maxMessage bounds a message in bytes, far above QEMU's longest response. A compromised QEMU could send an endless
// message.
const maxMessage = 4 << 20

// limitedReader is a reader that fails when a message exceeds maxMessage.
type limitedReader struct {
	r    io.Reader
	left int
}

func (b *limitedReader) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("QEMU sent a message larger than %d MiB", maxMessage>>20)
	}
	n, err := b.r.Read(p)
	b.left -= n
	return n, err
}

// read dispatches messages until the connection ends. It does not depend on line breaks.
func (c *Conn) read() {
	defer c.wg.Done()
	in := &limitedReader{r: c.rw}
	dec := json.NewDecoder(in)
	for {
		in.left = maxMessage
		var m message
		if err := dec.Decode(&m); err != nil {
			c.fail(fmt.Errorf("read: %w", err))
			return
		}
		if err := c.dispatch(&m); err != nil {
			c.fail(err)
			return
		}
	}
}

func (c *Conn) dispatch(m *message) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case m.Greeting != nil:
		return c.greet(m)
	case m.Event != "":
		t := time.Unix(m.Timestamp.Seconds, m.Timestamp.Microseconds*1000)
		return c.publish(Event{Name: m.Event, Data: m.Data, Time: t})
	case m.ID == nil && m.Error != nil:
		// QEMU could not parse a request, and there is no way to tell which.
		return fmt.Errorf("QEMU returned an error without a request ID: %w", m.Error)
	case m.ID == nil:
		return errors.New("QEMU sent a message that is not a greeting, response or event")
	default:
		c.answer(m)
	}
	return nil
}

func (c *Conn) greet(m *message) error {
	select {
	case <-c.greeted:
		return errors.New("QEMU sent a second greeting")
	default:
	}
	c.version = m.Greeting.Version.QEMU
	c.oob = slices.Contains(m.Greeting.Capabilities, outOfBand)
	close(c.greeted)
	return nil
}

func (c *Conn) answer(m *message) {
	if _, ok := c.inFlight[*m.ID]; ok {
		delete(c.inFlight, *m.ID)
		c.wakeWriter()
	}
	ch := c.pending[*m.ID]
	if ch == nil {
		return // the caller has given up
	}
	delete(c.pending, *m.ID)
	r := reply{value: m.Return}
	if m.Error != nil {
		r = reply{err: m.Error}
	}
	ch <- r
}
