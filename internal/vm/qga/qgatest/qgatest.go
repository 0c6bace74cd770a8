// Package qgatest provides a misbehaving guest agent for tests. It can hang, respond late, send single bytes or send
// unsolicited data. There is no guest behind it. Start reading with [Start].
package qgatest

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"sync"

	"sauh.dev/sauh/internal/vm/qga"
)

// Agent is a fake agent behind a fake port. Like QEMU's port, it serves one connection at a time and delivers late
// responses to the next connection. Its methods are safe for concurrent use.
type Agent struct {
	wg sync.WaitGroup

	mu       sync.Mutex
	handlers map[string]qga.Handler
	commands []string
	hung     bool
	held     []byte // responses withheld while hung
	before   []byte // sent before the next response
	split    bool
	conns    map[net.Conn]bool
	closed   bool
	listener net.Listener
}

// Start returns an agent that responds to ping, info and sync commands.
func Start() *Agent { return &Agent{handlers: map[string]qga.Handler{}, conns: map[net.Conn]bool{}} }

// Handle sets the handler of a command.
func (a *Agent) Handle(command string, h qga.Handler) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.handlers[command] = h
}

// SetUnresponsive makes the agent hang or resume. After it resumes, the next connection gets all withheld responses.
func (a *Agent) SetUnresponsive(on bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.hung && !on {
		a.before, a.held = append(a.before, a.held...), nil
	}
	a.hung = on
}

// InjectGarbage makes the agent send b at the start of the next connection.
func (a *Agent) InjectGarbage(b []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.before = append(a.before, b...)
}

// Split makes the agent send one byte at a time.
func (a *Agent) Split() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.split = true
}

// Commands lists the commands received, except for sync commands.
func (a *Agent) Commands() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return append([]string(nil), a.commands...)
}

// Dial connects over a pipe, which works inside a synctest bubble.
func (a *Agent) Dial(context.Context) (net.Conn, error) {
	ours, theirs := net.Pipe()
	a.serve(ours)
	return theirs, nil
}

// Client returns a client that connects to this agent over pipes.
func (a *Agent) Client() *qga.Client { return qga.New(a.Dial) }

// Listen serves a unix socket.
func (a *Agent) Listen(ctx context.Context, path string) error {
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "unix", path)
	if err != nil {
		return fmt.Errorf("listen: %w", err)
	}
	a.mu.Lock()
	a.listener = l
	a.mu.Unlock()
	a.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			a.serve(c)
		}
	})
	return nil
}

// Close closes the listener and all connections, and waits for their goroutines.
func (a *Agent) Close() {
	a.mu.Lock()
	a.closed = true
	if a.listener != nil {
		_ = a.listener.Close()
	}
	for c := range a.conns {
		_ = c.Close()
	}
	a.mu.Unlock()
	a.wg.Wait()
}

func (a *Agent) serve(c net.Conn) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.closed {
		_ = c.Close()
		return
	}
	a.conns[c] = true
	a.wg.Go(func() {
		s := &qga.Server{Version: "fake", Handlers: a.recordingHandlers()}
		_ = s.Serve(port{a, c}) // the client has gone
		a.mu.Lock()
		delete(a.conns, c)
		a.mu.Unlock()
		_ = c.Close()
	})
}

// recordingHandlers returns the handlers, wrapped to record each command.
func (a *Agent) recordingHandlers() map[string]qga.Handler {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := map[string]qga.Handler{}
	maps.Copy(all, a.handlers)
	if all["guest-ping"] == nil {
		all["guest-ping"] = func(json.RawMessage) (any, error) { return nil, nil }
	}
	for name, h := range all {
		all[name] = func(args json.RawMessage) (any, error) {
			a.mu.Lock()
			a.commands = append(a.commands, name)
			a.mu.Unlock()
			return h(args)
		}
	}
	return all
}

// port is the guest's end of a connection.
type port struct {
	a *Agent
	c net.Conn
}

func (p port) Read(b []byte) (int, error) { return p.c.Read(b) }

func (p port) Write(b []byte) (int, error) {
	p.a.mu.Lock()
	if p.a.hung {
		p.a.held = append(p.a.held, b...)
		p.a.mu.Unlock()
		return len(b), nil
	}
	out := append(p.a.before, b...)
	p.a.before = nil
	step := len(out)
	if p.a.split {
		step = 1
	}
	p.a.mu.Unlock()
	for i := 0; i < len(out); i += step {
		if _, err := p.c.Write(out[i:min(i+step, len(out))]); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}
