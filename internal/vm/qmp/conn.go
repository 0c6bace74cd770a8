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

// Conn is a negotiated connection. Its methods are safe for concurrent use.
// Three kinds of goroutine serve it, a reader, a writer and one for each
// subscription; Close waits for all of them.
type Conn struct {
	rw      io.ReadWriteCloser
	wg      sync.WaitGroup
	done    chan struct{} // the connection is over, err says why
	closed  chan struct{} // Close was called: undelivered events may be dropped
	wake    chan struct{} // the writer has work
	greeted chan struct{}

	mu      sync.Mutex
	version Version
	oob     bool // QEMU takes commands out of band
	nextID  uint64
	pending map[uint64]chan reply // commands that wait for their answer
	queue   []request             // commands that wait to be written
	given   map[uint64]bool       // commands that QEMU has and did not answer, those out of band excepted; true for one with a file
	tail    *node                 // where the next event goes
	sent    int64                 // bytes of all events
	// subscriptions are the bytes that each has received, and those before it began.
	subscriptions map[*atomic.Int64]struct{}
	err           error
	closing       bool
}

// mostGiven is how many commands QEMU is given before it answers. It carries out one after the other anyway, and reads nothing more, so nothing out of band
// either, while eight wait there.
const mostGiven = 4

type request struct {
	id   uint64
	now  bool // out of band
	line []byte
	file *os.File // goes along, nil for none
}

type reply struct {
	value json.RawMessage
	err   error
}

// message is anything QEMU sends; which field is set tells what it is.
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

// Version returns what the greeting said.
func (c *Conn) Version() Version {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.version
}

// Done is closed when the connection is over, which for a monitor socket means
// that QEMU ended or that Close was called.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err says why the connection is over; nil while it is not. The error wraps ErrClosed.
func (c *Conn) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Close ends the connection and waits for its goroutines. Commands in flight
// return ErrClosed, subscriptions end. Closing twice is once.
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

// fail ends the connection for the reason given, once.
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
	_ = c.rw.Close() // the reason is known already
	for _, ch := range pending {
		ch <- reply{err: c.err}
	}
}

// Execute sends one command and waits for its answer, which it stores in out
// unless out is nil. args is anything that marshals to a JSON object, or nil. Any
// number of commands may be in flight.
//
// Errors: *Error when QEMU refuses, ErrClosed when the connection is over, and
// ctx's own. When ctx ends QEMU may still carry the command out; the connection stays usable.
func (c *Conn) Execute(ctx context.Context, command string, args, out any) error {
	return c.ExecuteWith(ctx, nil, command, args, out)
}

// ExecuteWith is Execute with a file for QEMU, which the commands add-fd and getfd take. The caller keeps f. A second file waits until QEMU has answered the
// first command, also when nobody waits for that answer any more: QEMU gives a command the file that came last.
func (c *Conn) ExecuteWith(ctx context.Context, f *os.File, command string, args, out any) error {
	return c.execute(ctx, f, false, command, args, out)
}

// ExecuteNow is Execute for a command that QEMU carries out while others wait and it hears nothing else, such as yank. QEMU refuses it for those that cannot be. One that
// does not know how takes it in its turn.
func (c *Conn) ExecuteNow(ctx context.Context, command string, args, out any) error {
	return c.execute(ctx, nil, true, command, args, out)
}

func (c *Conn) execute(ctx context.Context, f *os.File, now bool, command string, args, out any) error {
	id, answer, err := c.send(f, now, command, args)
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

func (c *Conn) send(f *os.File, now bool, command string, args any) (uint64, <-chan reply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, nil, c.err
	}
	c.nextID++
	now = now && c.oob
	message := struct {
		Execute   string `json:"execute,omitempty"`
		Now       string `json:"exec-oob,omitempty"`
		Arguments any    `json:"arguments,omitempty"`
		ID        uint64 `json:"id"`
	}{Execute: command, Arguments: args, ID: c.nextID}
	if now {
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
	c.queue = append(c.queue, request{c.nextID, now, append(line, '\n'), f})
	c.wakeWriter()
	return c.nextID, answer, nil
}

func (c *Conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// dup makes the connection independent of whoever owns f: a command may be written after its caller gave up. One that is never
// written has its file closed by the collector.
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

// forget drops a command whose caller is gone: from the queue if it was not
// written yet, otherwise its answer will find nobody.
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

// transmit writes a command; its file travels with the first bytes.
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

// dequeue takes the next command that QEMU may be given.
func (c *Conn) dequeue() (request, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	filed := slices.Contains(slices.Collect(maps.Values(c.given)), true)
	i := slices.IndexFunc(c.queue, func(r request) bool { return r.now || len(c.given) < mostGiven && (r.file == nil || !filed) })
	if i < 0 {
		return request{}, false
	}
	r := c.queue[i]
	c.queue = slices.Delete(c.queue, i, i+1)
	if !r.now {
		c.given[r.id] = r.file != nil
	}
	return r, true
}

// maxMessage is far more than QEMU's longest answer has, in bytes. One that its guest has taken over may send a message without an end.
const maxMessage = 4 << 20

// bounded ends where a message is too long.
type bounded struct {
	r    io.Reader
	left int
}

func (b *bounded) Read(p []byte) (int, error) {
	if b.left <= 0 {
		return 0, fmt.Errorf("QEMU sent a message larger than %d MiB", maxMessage>>20)
	}
	n, err := b.r.Read(p)
	b.left -= n
	return n, err
}

// read takes messages until the connection ends. A JSON decoder needs no line ends.
func (c *Conn) read() {
	defer c.wg.Done()
	in := &bounded{r: c.rw}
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
		// QEMU could not read what we sent; nobody can know which command it was.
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
	if _, ok := c.given[*m.ID]; ok {
		delete(c.given, *m.ID)
		c.wakeWriter()
	}
	ch := c.pending[*m.ID]
	if ch == nil {
		return // its caller went away
	}
	delete(c.pending, *m.ID)
	r := reply{value: m.Return}
	if m.Error != nil {
		r = reply{err: m.Error}
	}
	ch <- r
}
