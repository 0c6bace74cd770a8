// Package qmp is a client for the QEMU Machine Protocol, the JSON protocol that controls a running QEMU and delivers
// its events.
//
// It transports messages without interpreting them. The commands for a start or a migration are in internal/vm/qemu and
// internal/agent/protocol/qemumigrate. Package qmptest provides a fake QEMU for testing those.
//
// Invariants: a message is written completely or the connection ends, so cancelling a context never corrupts the
// connection. The reader never blocks on a subscriber, and a subscriber misses no event. Start reading with [Conn].
package qmp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"
)

// ErrClosed is wrapped by every error that a connection returns after it has ended for any reason. It usually means
// that QEMU has exited.
var ErrClosed = errors.New("QMP connection closed")

// Error is an error response of QEMU. The connection stays usable.
type Error struct {
	Class string `json:"class"` // "GenericError", "CommandNotFound", "DeviceNotFound" …
	Desc  string `json:"desc"`  // human-readable description
}

func (e *Error) Error() string { return e.Desc }

// Event is an asynchronous QMP event, such as STOP, SHUTDOWN or MIGRATION.
type Event struct {
	Name string
	// Data is the event's JSON object, nil if it has none.
	Data json.RawMessage
	// Time is QEMU's wall clock time, with microsecond resolution.
	Time time.Time
}

// Version is the QEMU version from the greeting.
type Version struct {
	Major int `json:"major"`
	Minor int `json:"minor"`
	Micro int `json:"micro"`
}

// String prints "10.0.2".
func (v Version) String() string { return fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Micro) }

// AtLeast reports whether v is major.minor or newer.
func (v Version) AtLeast(major, minor int) bool {
	return v.Major > major || v.Major == major && v.Minor >= minor
}

// Dial connects to the monitor socket at path, waits for the greeting and negotiates capabilities. QEMU serves one
// client at a time, so Dial blocks while another is connected, until ctx ends. The caller closes the connection.
func Dial(ctx context.Context, path string) (*Conn, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("dial QMP: %w", err)
	}
	return NewConn(ctx, c)
}

// NewConn negotiates QMP over rw and takes ownership of it. It closes rw if the negotiation fails or ctx ends first.
func NewConn(ctx context.Context, rw io.ReadWriteCloser) (*Conn, error) {
	c := &Conn{
		rw:       rw,
		done:     make(chan struct{}),
		closed:   make(chan struct{}),
		wake:     make(chan struct{}, 1),
		greeted:  make(chan struct{}),
		pending:  map[uint64]chan reply{},
		inFlight: map[uint64]bool{},
		tail:     newNode(),

		subscriptions: map[*atomic.Int64]struct{}{},
	}
	c.wg.Add(2)
	go c.read()
	go c.write()
	if err := c.negotiate(ctx); err != nil {
		return nil, fmt.Errorf("negotiate QMP: %w", errors.Join(err, c.Close()))
	}
	return c, nil
}

func (c *Conn) negotiate(ctx context.Context) error {
	select {
	case <-c.greeted:
	case <-c.done:
		return c.Err()
	case <-ctx.Done():
		return ctx.Err()
	}
	return c.Execute(ctx, "qmp_capabilities", c.capabilities(), nil)
}

// outOfBand is the only capability that QMP defines.
const outOfBand = "oob"

func (c *Conn) capabilities() any {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.oob {
		return nil
	}
	return map[string]any{"enable": []string{outOfBand}}
}
