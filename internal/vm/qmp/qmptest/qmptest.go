// Package qmptest provides a fake QEMU that speaks QMP over a socket or pipe, tracks a guest's run state, and migrates
// to other fakes of the same [Cluster].
//
// It is for tests and the simulator, and runs no guest. It imitates the behaviour of QEMU 10 that is dangerous for a
// caller: a source resumes on its own after a failed migration but not after a completed one, a cont during an incoming
// migration makes the guest run on completion, and late-block-activate decides when a target locks the images.
//
// Invariant: the Cluster observes all run state changes under one lock, so [Cluster.Violations] reports every instant
// at which two fakes ran, and every guest that ran with memory older than its disk. Start reading with [Cluster] and
// [QEMU].
package qmptest

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"

	"sauh.dev/sauh/internal/vm/qmp"
)

// Handler executes one command. A *qmp.Error is sent unchanged, and any other error as a GenericError.
type Handler func(args json.RawMessage) (any, error)

// QEMU is one fake process. Its methods are safe for concurrent use.
type QEMU struct {
	Name    string
	cluster *Cluster
	quit    chan struct{} // closed when the process has exited

	// Guarded by cluster.mu.
	clients    map[*client]bool
	handlers   map[string]Handler
	status     string
	booted     bool   // freshly booted and not yet run
	memory     int    // the guest state that its memory holds
	wasRunning bool   // before the switch-over
	autostart  bool   // run at the end of an incoming migration
	address    string // where an incoming migration is expected
	locked     bool   // holds the image locks
	caps       map[string]bool
	params     map[string]any
	mig        migration
	dead       bool
	source     *QEMU // source of an incoming post-copy
	target     *QEMU // target of an outgoing post-copy
	tunnel     *QEMU // peer of the socket that this process was passed
	incomplete bool  // some of the memory is still on the source
	servesNBD  bool  // its NBD server is running
	remote     *QEMU // whose NBD server it is connected to
	mirror     *diskMirror
	tracking   bool // a dirty bitmap tracks disk writes
	commands   []string
	record     io.Writer
	split      bool
}

// Handle overrides the handler of a command.
func (q *QEMU) Handle(command string, h Handler) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.handlers[command] = h
}

// Record writes the session to w from now on: "> " before what the fake
// receives, "< " before what it sends, one message a line.
func (q *QEMU) Record(w io.Writer) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.record = w
}

// Split makes the fake send one byte at a time.
func (q *QEMU) Split() {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.split = true
}

// Commands lists the names of all commands received.
func (q *QEMU) Commands() []string {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	return append([]string(nil), q.commands...)
}

// Status is the run state as query-status prints it, "" when the process is gone.
func (q *QEMU) Status() string {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if q.dead {
		return ""
	}
	return q.status
}

// HasImages reports whether the process has its images open for writing.
func (q *QEMU) HasImages() bool {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	return q.locked
}

// Gone returns a channel that is closed when the process exits.
func (q *QEMU) Gone() <-chan struct{} { return q.quit }

// Listen serves QMP on a unix socket until the process ends.
func (q *QEMU) Listen(ctx context.Context, path string) error {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "unix", path)
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	q.cluster.wg.Add(2)
	go func() {
		defer q.cluster.wg.Done()
		<-q.quit
		_ = l.Close() // only unblocks Accept
	}()
	go func() {
		defer q.cluster.wg.Done()
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			q.serve(c)
		}
	}()
	return nil
}

// Dial connects a client over a pipe, which works inside a synctest bubble.
func (q *QEMU) Dial(ctx context.Context) (*qmp.Conn, error) { return qmp.NewConn(ctx, q.Pipe()) }

// Pipe returns the client's end of a new connection.
func (q *QEMU) Pipe() net.Conn {
	ours, theirs := net.Pipe()
	q.serve(ours)
	return theirs
}

// client is one connection. out queues the messages for it.
type client struct {
	rw   net.Conn
	wake chan struct{}
	out  [][]byte // guarded by cluster.mu
}

func (q *QEMU) serve(rw net.Conn) {
	c := &client{rw: rw, wake: make(chan struct{}, 1)}
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if q.dead {
		_ = rw.Close()
		return
	}
	q.clients[c] = true
	q.sendLocked(c, map[string]any{"QMP": map[string]any{
		"version":      map[string]any{"qemu": map[string]int{"major": 10, "minor": 0, "micro": 2}, "package": "fake"},
		"capabilities": []string{"oob"},
	}})
	q.cluster.wg.Add(2)
	go q.reader(c)
	go q.writer(c)
}

func (q *QEMU) reader(c *client) {
	defer q.cluster.wg.Done()
	dec := json.NewDecoder(c.rw)
	for {
		var raw json.RawMessage
		if dec.Decode(&raw) != nil {
			q.drop(c)
			return
		}
		q.receive(c, raw)
	}
}

func (q *QEMU) drop(c *client) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.dropLocked(c)
}

func (q *QEMU) dropLocked(c *client) {
	if q.clients[c] {
		delete(q.clients, c)
		close(c.wake)
		_ = c.rw.Close() // the peer sees EOF
	}
}

func (q *QEMU) writer(c *client) {
	defer q.cluster.wg.Done()
	for range c.wake {
		for {
			q.cluster.mu.Lock()
			if len(c.out) == 0 {
				q.cluster.mu.Unlock()
				break
			}
			b, split := c.out[0], q.split
			c.out = c.out[1:]
			q.cluster.mu.Unlock()
			if write(c.rw, b, split) != nil {
				q.drop(c)
				return
			}
		}
	}
}

func write(w io.Writer, b []byte, split bool) error {
	if !split {
		_, err := w.Write(b)
		return err
	}
	for i := range b {
		if _, err := w.Write(b[i : i+1]); err != nil {
			return err
		}
	}
	return nil
}

func (q *QEMU) sendLocked(c *client, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("qmptest: %s cannot marshal a message: %v", q.Name, err))
	}
	if q.record != nil {
		fmt.Fprintf(q.record, "< %s\n", b)
	}
	c.out = append(c.out, append(b, '\r', '\n'))
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Event sends an event to every client.
func (q *QEMU) Event(name string, data any) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	q.eventLocked(name, data)
}

func (q *QEMU) eventLocked(name string, data any) {
	q.cluster.ticks++
	ev := map[string]any{
		"event": name,
		"timestamp": map[string]int{
			"seconds": 1700000000 + q.cluster.ticks/1000, "microseconds": q.cluster.ticks % 1000 * 1000,
		},
	}
	if data != nil {
		ev["data"] = data
	}
	for c := range q.clients {
		q.sendLocked(c, ev)
	}
}

// receive executes one command and responds to it.
func (q *QEMU) receive(c *client, raw json.RawMessage) {
	var cmd struct {
		Execute   string          `json:"execute"`
		Now       string          `json:"exec-oob"`
		Arguments json.RawMessage `json:"arguments"`
		ID        json.RawMessage `json:"id"`
	}
	err := json.Unmarshal(raw, &cmd)
	cmd.Execute += cmd.Now // only one of them is set
	q.cluster.callHook(q, "command "+cmd.Execute)
	q.cluster.mu.Lock()
	if q.dead {
		q.cluster.mu.Unlock()
		return
	}
	q.commands = append(q.commands, cmd.Execute)
	if q.record != nil {
		fmt.Fprintf(q.record, "> %s\n", raw)
	}
	h := q.handlers[cmd.Execute]
	q.cluster.mu.Unlock()
	var value any
	switch {
	case err != nil:
	case h != nil:
		value, err = h(cmd.Arguments)
	default:
		value, err = q.execute(cmd.Execute, cmd.Arguments)
	}
	q.cluster.callHook(q, "answer "+cmd.Execute)
	q.reply(c, cmd.ID, value, err)
	if cmd.Execute == "quit" && err == nil {
		q.Die()
	}
}

func (q *QEMU) reply(c *client, id json.RawMessage, value any, err error) {
	q.cluster.mu.Lock()
	defer q.cluster.mu.Unlock()
	if !q.clients[c] {
		return
	}
	m := map[string]any{}
	if id != nil {
		m["id"] = id
	}
	switch {
	case err != nil:
		m["error"] = asError(err)
	case value == nil:
		m["return"] = struct{}{}
	default:
		m["return"] = value
	}
	q.sendLocked(c, m)
}
