package nfs3

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"
)

const (
	lastFragment = 1 << 31
	rpcVersion   = 2
	authUnix     = 1
	// maxReply bounds a reply, in bytes: the data and its headers.
	maxReply = maxData + 64<<10
	// maxFragments bounds the fragments of a reply, which may be empty. Servers send one, or one per 8 KiB.
	maxFragments = 4096
)

var (
	errReply      = errors.New("malformed reply from the server")
	errClosed     = fmt.Errorf("the server closed the connection: %w", io.ErrUnexpectedEOF)
	errNotRegular = errors.New("not a regular file")
)

// conn is a connection to one program of a server.
type conn struct {
	net.Conn
	mu       sync.Mutex
	lastXID  uint32    // XID of the last call; guarded by mu
	lastUsed time.Time // time of the last call; guarded by mu
}

// maxIdle is the idle time after which a call reconnects first. Servers close idle connections after 5 minutes
// (nfs-ganesha) or 6 (Linux), and the outcome of a call on a closed connection is unknown.
const maxIdle = time.Minute

// redialIfIdle replaces a connection that has been idle too long. NFS is stateless, so file handles stay valid.
func (c *conn) redialIfIdle(ctx context.Context) error {
	now := time.Now()
	defer func() { c.lastUsed = now }()
	if c.lastUsed.IsZero() || now.Sub(c.lastUsed) < maxIdle {
		return nil
	}
	fresh, err := new(net.Dialer).DialContext(ctx, "tcp", c.RemoteAddr().String())
	if err == nil {
		c.Close()
		c.Conn = fresh
	}
	return err
}

// call calls a procedure as root. A connection error or the end of ctx closes the connection.
func (c *conn) call(ctx context.Context, program, version, procedure uint32, args xdr) (*reply, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.redialIfIdle(ctx); err != nil {
		return nil, err
	}
	current := c.Conn
	stop := context.AfterFunc(ctx, func() { _ = current.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	c.lastXID++
	answer, err := c.exchange(xdr(nil).uint32(c.lastXID, 0, rpcVersion, program, version, procedure).
		// AUTH_UNIX credential: no stamp, no host name, UID 0, GID 0, no other groups; then an empty verifier.
		uint32(authUnix, 20, 0, 0, 0, 0, 0).uint32(0, 0), args)
	if err == nil {
		answer, err = parseReplyHeader(answer, c.lastXID)
	}
	if err != nil {
		c.Close()
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, err
	}
	return answer, nil
}

func (c *conn) exchange(head, args xdr) (*reply, error) {
	size := uint32(len(head) + len(args)) //nolint:gosec // little more than maxData
	if _, err := (&net.Buffers{xdr(nil).uint32(lastFragment | size), head, args}).WriteTo(c.Conn); err != nil {
		return nil, err
	}
	var all bytes.Buffer // grows as data arrives, not as the server announces it
	for range maxFragments {
		var mark uint32
		if err := binary.Read(c.Conn, binary.BigEndian, &mark); err != nil {
			return nil, notEOF(err)
		}
		n := int(mark &^ lastFragment)
		if n > maxReply-all.Len() {
			return nil, errReply
		}
		if _, err := io.CopyN(&all, c.Conn, int64(n)); err != nil {
			return nil, notEOF(err)
		}
		if mark&lastFragment != 0 {
			return &reply{rest: all.Bytes()}, nil
		}
	}
	return nil, errReply
}

// notEOF keeps the callers of [File.ReadAt] from taking a lost connection for the end of the file.
func notEOF(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errClosed
	}
	return err
}

// parseReplyHeader parses the RPC header that precedes a procedure's result.
func parseReplyHeader(r *reply, id uint32) (*reply, error) {
	if got, kind := r.uint32(), r.uint32(); got != id || kind != 1 {
		return nil, errReply
	}
	if denied := r.uint32(); denied != 0 {
		return nil, syscall.EACCES
	}
	r.uint32() // the verifier, which is empty
	r.opaque()
	switch status := r.uint32(); {
	case r.malformed:
		return nil, errReply
	case status == 1 || status == 2: // no such program, or not in that version
		return nil, ErrNoService
	case status != 0:
		return nil, fmt.Errorf("the server rejected an RPC call (status %d)", status)
	}
	return r, nil
}

const (
	statusStale = 70
	// statusJukebox (NFS3ERR_JUKEBOX) means that the server is busy, such as while it starts or loads a tape.
	statusJukebox = 10008
)

// errorOf converts a status to an error. The low numbers are the same as Linux's.
func errorOf(status uint32) error {
	switch status {
	case 63:
		return syscall.ENAMETOOLONG
	case 66:
		return syscall.ENOTEMPTY
	case 69:
		return syscall.EDQUOT
	case statusStale:
		return syscall.ESTALE
	case 10003:
		return errChanged
	case 10004:
		return syscall.EOPNOTSUPP
	}
	if status < 32 {
		return syscall.Errno(status)
	}
	return syscall.EIO
}
