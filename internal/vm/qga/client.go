package qga

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
)

const (
	// DefaultTimeout bounds a call whose context has no deadline. A healthy guest agent responds in milliseconds.
	DefaultTimeout = 5 * time.Second
	// delimiter precedes a message that the peer must find after any garbage. The byte never occurs in JSON.
	delimiter = 0xff
	// maxResponse bounds a response in bytes, because the guest is untrusted. The longest legitimate one is the list of
	// a large guest's memory blocks. maxOutput applies to a program's output, of which the agent keeps 16 MiB and which
	// it encodes in base64.
	maxResponse = 4 << 20
	maxOutput   = 24 << 20
	// maxGarbage bounds the bytes read before the sync response. Otherwise a guest that sends endlessly would keep a
	// host CPU busy until the call's deadline.
	maxGarbage = 4 << 20
	// maxID keeps sync IDs in the range that every JSON parser represents exactly.
	maxID = 1 << 53
)

// ErrUnresponsive means that the port exists but the guest did not respond in time: the agent is not installed or
// hangs, or the guest is not running. It wraps model.ErrUnavailable.
var ErrUnresponsive = fmt.Errorf("the guest agent is not responding: %w", model.ErrUnavailable)

// Error is an error response of the agent.
type Error struct {
	Class string `json:"class"` // "GenericError", "CommandNotFound" …
	Desc  string `json:"desc"`
}

func (e *Error) Error() string { return e.Desc }

// Client sends commands to the agent of one guest. It connects for each call, because QEMU serves only one client of
// the port at a time and others may need it. It is safe for concurrent use; calls are serialized. The zero value is not
// usable.
type Client struct {
	// FreezeLimit returns the context of a Freeze, which must have a deadline. If it is nil, a Freeze takes at most a
	// minute. Set it before the first call.
	FreezeLimit func(context.Context) (context.Context, context.CancelFunc)

	dial func(ctx context.Context) (net.Conn, error)
	busy chan struct{} // holds a token while a call is under way
}

// Open returns a client for the port's Unix socket at path. It does not connect yet, and the client needs no closing.
func Open(path string) *Client {
	return New(func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", path)
	})
}

// New returns a client that connects with dial.
func New(dial func(ctx context.Context) (net.Conn, error)) *Client {
	return &Client{dial: dial, busy: make(chan struct{}, 1)}
}

// Call executes one command and stores its result in out, unless out is nil. args must marshal to a JSON object, or be
// nil. If ctx has no deadline, Call waits up to DefaultTimeout for an earlier call to finish, and as long again for the
// response.
//
// It returns *Error if the agent rejects the command; ErrUnresponsive if the agent does not respond, in which case the
// command may still run later; model.ErrNotFound if there is no port, because QEMU has exited or was started without
// one; and ctx's error if ctx was cancelled.
func (c *Client) Call(ctx context.Context, command string, args, out any) error {
	response, err := c.exchange(ctx, command, args)
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	if out == nil {
		return nil
	}
	if err := json.Unmarshal(response, out); err != nil {
		return fmt.Errorf("%s: unexpected response from the guest agent: %w", command, err)
	}
	return nil
}

// Query is like Call, but returns the result as a T.
func (c *Client) Query[T any](ctx context.Context, command string, args any) (T, error) {
	var out T
	err := c.Call(ctx, command, args, &out)
	return out, err
}

func (c *Client) exchange(ctx context.Context, command string, args any) (json.RawMessage, error) {
	if err := c.await(ctx); err != nil {
		return nil, err
	}
	defer func() { <-c.busy }()
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	conn, err := c.dial(ctx)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ECONNREFUSED) {
		return nil, model.Errorf(model.ErrNotFound,
			"the guest has no guest agent port: it is stopped, or was started without agent: 1 (%v)", err)
	} else if err != nil {
		return nil, explain(ctx, err)
	}
	defer conn.Close()
	// Every call closes its connection, so a later call cannot read the rest of this response from it.
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	response, err := roundTrip(conn, command, args)
	if err != nil {
		return nil, explain(ctx, err)
	}
	return response, nil
}

// await acquires the busy token.
func (c *Client) await(ctx context.Context) error {
	ctx, cancel := withDefaultTimeout(ctx)
	defer cancel()
	select {
	case c.busy <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("another guest agent request is in progress: %w", ctx.Err())
	}
}

// withDefaultTimeout applies DefaultTimeout to a context that has no deadline.
func withDefaultTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, DefaultTimeout)
}

// responseLimit returns the maximum size in bytes of the response to a command.
func responseLimit(command string) int64 {
	if command == "guest-exec-status" {
		return maxOutput
	}
	return maxResponse
}

// explain distinguishes an unresponsive guest from a cancelled call.
func explain(ctx context.Context, err error) error {
	var refusal *Error
	switch {
	case errors.As(err, &refusal):
		return err
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err()
	}
	return fmt.Errorf("%w (%w)", ErrUnresponsive, err)
}

// request is a message from the host to the agent.
type request struct {
	Execute   string `json:"execute"`
	Arguments any    `json:"arguments,omitempty"`
}

type reply struct {
	Return json.RawMessage `json:"return"`
	Error  *Error          `json:"error"`
}

// roundTrip synchronizes with the agent and then executes a command. Complete or partial messages left over from an
// earlier call either precede the delimiter or have another ID.
func roundTrip(conn io.ReadWriter, command string, args any) (json.RawMessage, error) {
	id := rand.Int64N(maxID)
	hello, err := json.Marshal(request{"guest-sync-delimited", map[string]int64{"id": id}})
	if err != nil {
		return nil, err
	}
	line, err := json.Marshal(request{command, args})
	if err != nil {
		return nil, fmt.Errorf("marshal arguments: %w", err)
	}
	// The delimiter makes the agent discard any partial request from an earlier call.
	if _, err := conn.Write(append(append([]byte{delimiter}, hello...), '\n')); err != nil {
		return nil, err
	}
	in := bufio.NewReader(conn)
	if err := awaitSync(in, id); err != nil {
		return nil, err
	}
	if _, err := conn.Write(append(line, '\n')); err != nil {
		return nil, err
	}
	var r reply
	if err := json.NewDecoder(io.LimitReader(in, responseLimit(command))).Decode(&r); err != nil {
		return nil, err
	}
	if r.Error != nil {
		return nil, r.Error
	}
	return r.Return, nil
}

// maxSync exceeds the length in bytes of any sync response.
const maxSync = 64

// awaitSync reads and discards input up to the end of the sync response with the given id.
func awaitSync(in io.ByteReader, id int64) error {
	var line []byte
	delimited := false
	for range maxGarbage {
		b, err := in.ReadByte()
		switch {
		case err != nil:
			return err
		case b == delimiter:
			line, delimited = line[:0], true
		case b == '\n':
			var r struct {
				Return *int64 `json:"return"`
			}
			if delimited && json.Unmarshal(line, &r) == nil && r.Return != nil && *r.Return == id {
				return nil
			}
			delimited = false
		case len(line) < maxSync:
			line = append(line, b)
		default:
			delimited = false
		}
	}
	return fmt.Errorf("its responses do not match the request")
}
