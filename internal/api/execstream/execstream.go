// Package execstream is the WebSocket protocol that runs a command in a container. The API server and client share it.
//
// Each message is binary and begins with a [Type]. The client sends Start, then Stdin and Resize; the server sends
// Stdout and Stderr, then Exit. Invariant: neither side sends more than [Window] messages that the other has not
// acknowledged, so both always read. A command that ignores its input, or a client that pauses its output, therefore
// delays neither pings nor the end of the connection. Start reading with [New].
package execstream

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/api"
)

// Type is the first byte of a message.
type Type byte

// The types of messages. All but Resize and Ack are acknowledged.
const (
	Stdin  Type = iota // bytes; an empty message is the end of the input
	Stdout             // bytes
	Stderr             // bytes
	Start              // a Command in JSON
	Exit               // a Result in JSON
	Resize             // a Size in JSON
	Ack                // empty; one message was processed
)

const (
	// Window is the number of messages that may be unacknowledged.
	Window = 16
	// MaxMessage is the size limit of a message, including its type.
	MaxMessage = 128 << 10
)

// Command is the content of Start. It is not part of the URL, which proxies log.
type Command struct {
	Command  []string `json:"command,omitempty"`
	Env      []string `json:"env,omitempty"`
	Terminal *Size    `json:"terminal,omitempty"`
}

// Size is a terminal's size in characters.
type Size struct {
	Columns uint16 `json:"columns"`
	Rows    uint16 `json:"rows"`
}

// Terminal converts s.
func (s Size) Terminal() api.TerminalSize {
	return api.TerminalSize{Columns: int(s.Columns), Rows: int(s.Rows)}
}

// Result is the content of Exit. If Error is set, Status is meaningless.
type Result struct {
	Status int    `json:"status"`
	Error  string `json:"error,omitempty"`
	Kind   string `json:"kind,omitempty"` // of the error; see api.KindOf
}

// Conn is one side of a stream. Several goroutines may send, and one may receive.
type Conn struct {
	ws      *websocket.Conn
	unacked chan struct{}
	inbox   chan []byte
	sizes   chan api.TerminalSize
	done    chan struct{}
	err     error // why done was closed
	reading sync.WaitGroup
}

// New starts reading ws. The caller must call [Conn.Close].
func New(ws *websocket.Conn) *Conn {
	c := &Conn{
		ws: ws, unacked: make(chan struct{}, Window), inbox: make(chan []byte, Window),
		sizes: make(chan api.TerminalSize, 1), done: make(chan struct{}),
	}
	ws.SetReadLimit(MaxMessage)
	c.reading.Go(func() {
		for c.err == nil {
			c.err = c.read()
		}
		close(c.done)
		close(c.inbox)
	})
	return c
}

func (c *Conn) read() error {
	_, m, err := c.ws.Read(context.Background()) // closing ws unblocks it
	if err != nil {
		return err
	}
	switch {
	case len(m) == 0:
		return errors.New("empty message")
	case Type(m[0]) == Ack:
		select {
		case <-c.unacked:
		default:
		}
	case Type(m[0]) == Resize:
		var size Size
		if err := json.Unmarshal(m[1:], &size); err != nil {
			return fmt.Errorf("invalid terminal size: %w", err)
		}
		select {
		case <-c.sizes: // outdated
		default:
		}
		c.sizes <- size.Terminal()
	default:
		select {
		case c.inbox <- m:
		default:
			return fmt.Errorf("more than %d messages are unacknowledged", Window)
		}
	}
	return nil
}

// Sizes has the latest size that the other side sent.
func (c *Conn) Sizes() <-chan api.TerminalSize { return c.sizes }

// Done is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Send waits for space in the window, and sends a message.
func (c *Conn) Send(t Type, content []byte) error {
	if t != Resize && t != Ack {
		select {
		case c.unacked <- struct{}{}:
		case <-c.done:
			return c.err
		}
	}
	return c.ws.Write(context.Background(), websocket.MessageBinary, append([]byte{byte(t)}, content...))
}

// SendJSON is [Conn.Send] for a Command, Size or Result.
func (c *Conn) SendJSON(t Type, v any) error {
	b, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if len(b) >= MaxMessage {
		return fmt.Errorf("the command and its environment exceed %d KiB", MaxMessage>>10)
	}
	return c.Send(t, b)
}

// Receive returns and acknowledges the next message, including those that arrived before the connection ended.
func (c *Conn) Receive() (Type, []byte, error) {
	m, ok := <-c.inbox
	if !ok {
		return 0, nil, c.err
	}
	_ = c.Send(Ack, nil) // reading reports a broken connection
	return Type(m[0]), m[1:], nil
}

// Writer returns a writer that sends messages of one type.
func (c *Conn) Writer(t Type) io.Writer { return writer{c, t} }

type writer struct {
	conn *Conn
	typ  Type
}

func (w writer) Write(p []byte) (int, error) {
	for sent := 0; sent < len(p); sent += MaxMessage - 1 {
		if err := w.conn.Send(w.typ, p[sent:min(len(p), sent+MaxMessage-1)]); err != nil {
			return sent, err
		}
	}
	return len(p), nil
}

// Close closes the connection, and waits at most a few seconds for the other side to confirm.
func (c *Conn) Close() {
	_ = c.ws.Close(websocket.StatusNormalClosure, "") // fails if it is already closed
	c.reading.Wait()
}
