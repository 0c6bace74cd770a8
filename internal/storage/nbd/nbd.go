// Package nbd is an NBD client: it reads and writes images that QEMU serves, and queries which ranges are allocated or
// dirty. [Relay] forwards a VM's writes to a synchronous replica.
//
// It uses the newstyle handshake and structured replies (the protocol's doc/proto.md), which every QEMU supports. An
// [Image] and a [Writer] start their own server. Start reading with [Open].
package nbd

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
)

// Allocation is the metadata context in which [Conn.Status] reports ranges that read as zeroes (the flag [Zero]).
const Allocation = "base:allocation"

// Zero is a flag of Allocation.
const Zero = 2

// Dirty returns the metadata context of a QEMU dirty bitmap, in which Status reports dirty ranges with the flag 1.
func Dirty(bitmap string) string { return "qemu:dirty-bitmap:" + bitmap }

// MaxRequest is the largest Read or Write, in bytes. Every server accepts it.
const MaxRequest = 1 << 20

const (
	magicServer     = 0x4e42444d41474943 // "NBDMAGIC"
	magicOption     = 0x49484156454f5054 // "IHAVEOPT"
	magicOptReply   = 0x0003e889045565a9
	magicRequest    = 0x25609513
	magicSimple     = 0x67446698
	magicStructured = 0x668e33ef

	fixedNewstyle = 1 << 0
	noZeroes      = 1 << 1

	optGo         = 7
	optStructured = 8
	optSetMeta    = 10

	repAck  = 1
	repInfo = 3
	repMeta = 4
	repErr  = 1 << 31

	cmdRead        = 0
	cmdWrite       = 1
	cmdDisconnect  = 2
	cmdFlush       = 3
	cmdTrim        = 4
	cmdWriteZeroes = 6
	cmdStatus      = 7

	chunkDone   = 1 << 0
	chunkNone   = 0
	chunkData   = 1
	chunkHole   = 2
	chunkStatus = 5
	chunkErr    = 1 << 15
)

// Limits on what a server may send, so that a faulty one neither fills the memory nor keeps a call busy forever.
const (
	maxReply       = 4 * MaxRequest // bytes of one chunk: a block of data or a list of extents
	maxChunks      = 1 << 14        // of one reply; QEMU sends at most one per 512 bytes
	maxOptionReply = 16 << 10       // bytes; the protocol's strings have at most 4096
	maxOptionParts = 256            // replies to one option
)

var (
	errMalformed = errors.New("malformed reply from the server")
	errShort     = errors.New("the server's reply is too short")
	errLong      = errors.New("the server's reply is too long")
	errClosed    = fmt.Errorf("the server closed the connection: %w", io.ErrUnexpectedEOF)
)

// Conn is a connection to one export. It has one request in flight and is not safe for concurrent use, except for
// Abort. After an error that is not an *Error, every request fails with that error.
type Conn struct {
	conn     io.ReadWriteCloser
	simple   bool // it does not ask for structured replies
	r        *bufio.Reader
	size     int64
	contexts map[string]uint32
	cookie   uint64
	payload  bytes.Buffer // of the last chunk or option reply
	broken   error
}

// Error is the server's reply to a failed request.
type Error struct {
	Errno uint32 // a Linux error number
	Text  string // may be empty
}

func (e *Error) Error() string {
	return strings.TrimSpace(fmt.Sprintf("NBD error %d %s", e.Errno, e.Text))
}

// Open negotiates an export on conn, and takes ownership of conn. contexts are the metadata contexts for Status; it is
// an error if the server lacks one. ctx applies only to the handshake; [Conn.Abort] aborts a later request.
func Open(ctx context.Context, conn net.Conn, export string, contexts ...string) (*Conn, error) {
	c := &Conn{conn: conn, r: bufio.NewReaderSize(conn, 64<<10), contexts: map[string]uint32{}}
	if err := c.open(ctx, export, contexts); err != nil {
		return nil, err
	}
	return c, nil
}

// open negotiates within ctx, and closes the connection if that fails.
func (c *Conn) open(ctx context.Context, export string, contexts []string) error {
	stop := context.AfterFunc(ctx, c.Abort)
	err := c.negotiate(export, contexts)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		c.Abort()
		return fmt.Errorf("open NBD export %q: %w", export, err)
	}
	return nil
}

// Size returns the size of the image in bytes.
func (c *Conn) Size() int64 { return c.size }

func (c *Conn) negotiate(export string, contexts []string) error {
	var hello struct {
		Magic, Option uint64
		Flags         uint16
	}
	if err := c.read(&hello); err != nil {
		return err
	}
	if hello.Magic != magicServer || hello.Option != magicOption || hello.Flags&fixedNewstyle == 0 {
		return errors.New("the peer is not an NBD server, or uses an unsupported protocol version")
	}
	if err := c.write(uint32(hello.Flags & (fixedNewstyle | noZeroes))); err != nil {
		return err
	}
	if !c.simple {
		if err := c.option(optStructured, nil, nil); err != nil {
			return err
		}
	}
	name := encodeString(export)
	if len(contexts) > 0 {
		req := binary.BigEndian.AppendUint32(name, uint32(len(contexts))) //nolint:gosec // a handful
		for _, x := range contexts {
			req = append(req, encodeString(x)...)
		}
		err := c.option(optSetMeta, req, func(kind uint32, data []byte) {
			if kind == repMeta && len(data) > 4 && slices.Contains(contexts, string(data[4:])) {
				c.contexts[string(data[4:])] = binary.BigEndian.Uint32(data)
			}
		})
		if err != nil {
			return err
		}
		for _, x := range contexts {
			if _, ok := c.contexts[x]; !ok {
				return fmt.Errorf("the server does not support %s", x)
			}
		}
	}
	c.size = -1
	err := c.option(optGo, append(encodeString(export), 0, 0), func(kind uint32, data []byte) {
		if kind == repInfo && len(data) >= 12 && binary.BigEndian.Uint16(data) == 0 {
			c.size = int64(binary.BigEndian.Uint64(data[2:])) //nolint:gosec // checked below
		}
	})
	if err == nil && c.size < 0 {
		err = errors.New("the server did not report a valid size")
	}
	return err
}

// encodeString encodes a string with its length, as options require.
func encodeString(s string) []byte {
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(s))), s...) //nolint:gosec // a name
}

// option sends an option, and calls onReply for each reply before the final one.
func (c *Conn) option(which uint32, data []byte, onReply func(kind uint32, data []byte)) error {
	req := struct {
		Magic         uint64
		Which, Length uint32
	}{magicOption, which, uint32(len(data))} //nolint:gosec // short
	if err := c.write(req, data); err != nil {
		return err
	}
	for range maxOptionParts {
		var reply struct {
			Magic               uint64
			Which, Kind, Length uint32
		}
		if err := c.read(&reply); err != nil {
			return err
		}
		if reply.Magic != magicOptReply || reply.Which != which {
			return errMalformed
		}
		payload, err := c.readPayload(reply.Length, maxOptionReply)
		if err != nil {
			return err
		}
		switch {
		case reply.Kind&repErr != 0:
			return &Error{reply.Kind &^ repErr, string(payload)}
		case reply.Kind == repAck:
			return nil
		case onReply != nil:
			onReply(reply.Kind, payload)
		}
	}
	return errLong
}

// Read reads len(p) bytes, at most MaxRequest, at offset. zero reports that the server sent only holes.
func (c *Conn) Read(p []byte, offset int64) (zero bool, err error) {
	var got []Extent // relative to p; the server may send them in any order
	zero = true
	err = c.do(cmdRead, offset, int64(len(p)), nil, func(kind uint16, data []byte) error {
		if kind != chunkData && kind != chunkHole {
			return errMalformed
		}
		if len(data) < 8 {
			return errShort
		}
		at, data := int64(binary.BigEndian.Uint64(data))-offset, data[8:] //nolint:gosec // checked below
		n := int64(len(data))
		if kind == chunkHole {
			if len(data) != 4 {
				return errMalformed
			}
			n = int64(binary.BigEndian.Uint32(data))
		}
		if at < 0 || n == 0 || at > int64(len(p))-n {
			return errors.New("the server sent data that was not requested")
		}
		got = append(got, Extent{Offset: at, Length: n})
		if kind == chunkHole {
			clear(p[at : at+n])
			return nil
		}
		zero = false
		copy(p[at:], data)
		return nil
	})
	if err == nil && !covers(got, int64(len(p))) { // the rest of p is not the image's content
		err = c.fail(errors.New("the server's reply does not cover the requested range exactly once"))
	}
	return zero && err == nil, err
}

// covers reports whether parts make up the range from 0 to length, without gaps or overlaps. It sorts them.
func covers(parts []Extent, length int64) bool {
	slices.SortFunc(parts, func(a, b Extent) int { return cmp.Compare(a.Offset, b.Offset) })
	var end int64
	for _, p := range parts {
		if p.Offset != end {
			return false
		}
		end += p.Length
	}
	return end == length
}

// Extent is a part of an image.
type Extent struct {
	Offset, Length int64
	Flags          uint32
}

// Status returns the extents from offset. They may cover less than length, but there is at least one. context must have
// been passed to Open.
func (c *Conn) Status(context string, offset, length int64) ([]Extent, error) {
	id, ok := c.contexts[context]
	if !ok {
		return nil, fmt.Errorf("the NBD context %s was not negotiated", context)
	}
	var all []Extent
	at, end := offset, offset+length
	err := c.do(cmdStatus, offset, min(length, 1<<30), nil, func(kind uint16, data []byte) error {
		if kind != chunkStatus || len(data)%8 != 4 {
			return errMalformed
		}
		if binary.BigEndian.Uint32(data) != id {
			return nil
		}
		if all != nil { // each context has one chunk, which starts at offset
			return errMalformed
		}
		for data = data[4:]; len(data) > 0 && at < end; data = data[8:] {
			n := min(int64(binary.BigEndian.Uint32(data)), end-at) // the last may extend beyond the request
			if n == 0 {
				return errMalformed
			}
			all = append(all, Extent{at, n, binary.BigEndian.Uint32(data[4:])})
			at += n
		}
		return nil
	})
	if err == nil && all == nil {
		err = c.fail(errShort)
	}
	if err != nil {
		return nil, err
	}
	return all, nil
}

// Write puts p, at most MaxRequest, at offset.
func (c *Conn) Write(p []byte, offset int64) error {
	return c.do(cmdWrite, offset, int64(len(p)), p, nil)
}

// WriteZeroes makes length bytes at offset read as zeroes, and deallocates them if possible.
func (c *Conn) WriteZeroes(offset, length int64) error {
	for length > 0 {
		n := min(length, 1<<30)
		if err := c.do(cmdWriteZeroes, offset, n, nil, nil); err != nil {
			return err
		}
		offset, length = offset+n, length-n
	}
	return nil
}

// MaxTrim is the largest Trim, in bytes.
const MaxTrim = 1 << 30

// Trim tells the server that a range is no longer needed. Its content is undefined afterwards.
func (c *Conn) Trim(offset, length int64) error { return c.do(cmdTrim, offset, length, nil, nil) }

// Flush returns when all completed writes are durable.
func (c *Conn) Flush() error { return c.do(cmdFlush, 0, 0, nil, nil) }

// Close disconnects. Unflushed writes may be lost.
func (c *Conn) Close() error {
	if c.broken != nil {
		return nil // closed already
	}
	c.cookie++
	return errors.Join(c.request(cmdDisconnect, 0, 0, nil), c.conn.Close())
}

// Abort aborts the current request, which fails. It may be called from another goroutine.
func (c *Conn) Abort() { c.conn.Close() }

func (c *Conn) request(command uint16, offset, length int64, data []byte) error {
	return c.write(struct {
		Magic          uint32
		Flags, Command uint16
		Cookie         uint64
		Offset         int64
		Length         uint32
	}{magicRequest, 0, command, c.cookie, offset, uint32(length)}, data) //nolint:gosec // bounded by the callers
}

// fail closes a connection on which requests and replies may be out of sync.
func (c *Conn) fail(err error) error {
	c.broken = err
	c.Abort()
	return err
}

// do sends a request and passes each chunk of the reply to handle, which must not keep data. handle is nil if the reply
// has no content.
func (c *Conn) do(command uint16, offset, length int64, data []byte, handle func(uint16, []byte) error) error {
	if c.broken != nil {
		return c.broken
	}
	c.cookie++
	if err := c.request(command, offset, length, data); err != nil {
		return c.fail(err)
	}
	var refused error
	for range maxChunks {
		kind, last, chunk, err := c.chunk()
		switch {
		case err != nil:
		case kind&chunkErr != 0:
			refused = cmp.Or(refused, errorOf(chunk))
		case kind == chunkNone && last && len(chunk) == 0:
		case handle == nil:
			err = errMalformed
		default:
			err = handle(kind, chunk)
		}
		if err != nil {
			return c.fail(err)
		}
		if last {
			return refused
		}
	}
	return c.fail(errLong)
}

// chunk reads one chunk of a reply.
func (c *Conn) chunk() (kind uint16, last bool, data []byte, err error) {
	var magic uint32
	if err := c.read(&magic); err != nil {
		return 0, false, nil, err
	}
	var cookie uint64
	switch magic {
	case magicSimple: // carries no data, because structured replies were negotiated
		var simple struct {
			Errno  uint32
			Cookie uint64
		}
		err = c.read(&simple)
		cookie, last = simple.Cookie, true
		if simple.Errno != 0 {
			kind, data = chunkErr, binary.BigEndian.AppendUint32(nil, simple.Errno)
		}
	case magicStructured:
		var head struct {
			Flags, Kind uint16
			Cookie      uint64
			Length      uint32
		}
		if err = c.read(&head); err == nil {
			data, err = c.readPayload(head.Length, maxReply)
		}
		kind, cookie, last = head.Kind, head.Cookie, head.Flags&chunkDone != 0
	default:
		err = errMalformed
	}
	if err == nil && cookie != c.cookie {
		err = errors.New("the server's reply does not match the request")
	}
	return kind, last, data, err
}

func errorOf(chunk []byte) error {
	if len(chunk) < 4 {
		return &Error{}
	}
	e := &Error{Errno: binary.BigEndian.Uint32(chunk)}
	if len(chunk) > 6 {
		n := min(int(binary.BigEndian.Uint16(chunk[4:])), len(chunk)-6)
		e.Text = string(chunk[6 : 6+n])
	}
	return e
}

func (c *Conn) read(v any) error { return notEOF(binary.Read(c.r, binary.BigEndian, v)) }

// readPayload reads length bytes, which are valid until the next call. Memory is allocated as they arrive, not as the
// server announces them.
func (c *Conn) readPayload(length, limit uint32) ([]byte, error) {
	if length > limit {
		return nil, errLong
	}
	c.payload.Reset()
	_, err := io.CopyN(&c.payload, c.r, int64(length))
	return c.payload.Bytes(), notEOF(err)
}

// notEOF keeps callers from taking a lost connection for the end of the image.
func notEOF(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return errClosed
	}
	return err
}

// write sends v and data in one write.
func (c *Conn) write(v any, data ...[]byte) error {
	head, err := binary.Append(nil, binary.BigEndian, v)
	if err != nil {
		return err
	}
	all := append(net.Buffers{head}, data...)
	_, err = all.WriteTo(c.conn)
	return err
}
