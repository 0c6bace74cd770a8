package tunnel

import (
	"bufio"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"
)

const (
	// maxFrame is the maximum payload of a frame. Larger frames would delay a page that a guest is waiting for.
	maxFrame = 64 << 10
	// window is the number of frames that may be in flight: 4 MiB, or 3 ms at 10 Gbit/s.
	window = 64
	// readAhead is the number of frames that are read before the connection has taken them. It is small because the
	// process can still prioritize a page that the guest needs, but only over data that it has not written yet.
	readAhead = 2
	// keepaliveInterval is the longest pause between two messages. After idleTimeout without one, a connection counts
	// as broken.
	keepaliveInterval = 200 * time.Millisecond
	idleTimeout       = time.Second
)

// session is one end of the stream, independent of the current connection. Frames are numbered from 0, and an empty one
// marks EOF.
type session struct {
	local   io.ReadWriteCloser
	copying sync.WaitGroup

	mu     sync.Mutex
	change sync.Cond // signals a change of any field below
	closed bool

	out      [][]byte // frames not yet delivered to the remote process, oldest first
	acked    uint64   // frames delivered to the remote process; the number of out[0]
	sent     uint64   // the next frame to send on this connection
	localEOF bool     // EOF has been queued in out

	in        [][]byte // frames not yet delivered to the local process
	received  uint64   // frames received
	remoteEOF bool     // EOF has been received
}

// newSession takes ownership of local, and starts to read and write it.
func newSession(local io.ReadWriteCloser) *session {
	s := &session{local: local}
	s.change.L = &s.mu
	s.copying.Go(s.readLocal)
	s.copying.Go(s.writeLocal)
	return s
}

// close closes local. If the stream is not finished, that tells its process that data was lost.
func (s *session) close() {
	s.mu.Lock()
	s.closed = true
	s.change.Broadcast()
	s.mu.Unlock()
	_ = s.local.Close()
	s.copying.Wait()
}

// finishedLocked reports whether both processes have received everything.
func (s *session) finishedLocked() bool {
	return s.localEOF && len(s.out) == 0 && s.remoteEOF && len(s.in) == 0
}

func (s *session) finished() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.finishedLocked()
}

// progress returns the number of frames transferred in both directions.
func (s *session) progress() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.acked + s.received
}

// readLocal queues the local process's output until EOF.
func (s *session) readLocal() {
	buf := make([]byte, maxFrame)
	for {
		s.mu.Lock()
		for !s.closed && (len(s.out) >= window || s.acked+uint64(len(s.out)) >= s.sent+readAhead) {
			s.change.Wait()
		}
		ended := s.closed
		s.mu.Unlock()
		if ended {
			return
		}
		n, err := s.local.Read(buf)
		s.mu.Lock()
		if n > 0 {
			s.out = append(s.out, append([]byte(nil), buf[:n]...))
		}
		if err != nil {
			s.out, s.localEOF = append(s.out, nil), true
		}
		s.change.Broadcast()
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// writeLocal writes received frames to the local process. Once that has stopped reading, they are discarded.
func (s *session) writeLocal() {
	gone := false
	for {
		s.mu.Lock()
		for !s.closed && len(s.in) == 0 {
			s.change.Wait()
		}
		if s.closed {
			s.mu.Unlock()
			return
		}
		frame := s.in[0]
		s.mu.Unlock()
		if len(frame) == 0 {
			if c, ok := s.local.(interface{ CloseWrite() error }); ok {
				_ = c.CloseWrite() // it may have closed already
			}
		} else if !gone {
			_, err := s.local.Write(frame)
			gone = err != nil
		}
		s.mu.Lock()
		s.in = s.in[1:]
		s.change.Broadcast()
		s.mu.Unlock()
		if len(frame) == 0 {
			return
		}
	}
}

// run runs the session over one connection until that breaks. It returns nil if the stream is finished. Calls must not
// overlap.
func (s *session) run(conn *tls.Conn) error {
	if err := s.resume(conn); err != nil {
		_ = conn.Close()
		return fmt.Errorf("tunnel: start session: %w", err)
	}
	l := link{session: s, conn: conn}
	var sending sync.WaitGroup
	sending.Go(func() {
		if err := l.send(); err != nil {
			_ = conn.Close() // this interrupts receive
		}
	})
	err := l.receive()
	s.mu.Lock()
	l.broken = true
	s.change.Broadcast()
	s.mu.Unlock()
	_ = conn.Close()
	sending.Wait()
	if s.finished() {
		return nil
	}
	return fmt.Errorf("tunnel: %w", err)
}

// resume exchanges the numbers of received frames, and resumes sending after those that the other end has.
func (s *session) resume(conn *tls.Conn) error {
	s.mu.Lock()
	mine := binary.BigEndian.AppendUint64(nil, s.received)
	s.mu.Unlock()
	if _, err := conn.Write(mine); err != nil {
		return err
	}
	theirs := make([]byte, len(mine))
	if _, err := io.ReadFull(conn, theirs); err != nil {
		return err
	}
	next := binary.BigEndian.Uint64(theirs)
	s.mu.Lock()
	defer s.mu.Unlock()
	if next < s.acked || next > s.acked+uint64(len(s.out)) {
		return fmt.Errorf("the peer expects frame %d, outside the buffered range %d to %d",
			next, s.acked, s.acked+uint64(len(s.out)))
	}
	s.sent = next
	s.change.Broadcast()
	return nil
}

// link is a session on one connection.
type link struct {
	*session
	conn         *tls.Conn
	broken       bool   // guarded by mu
	reported     uint64 // the last number of delivered frames that was reported to the other end
	keepaliveDue bool   // guarded by mu
}

// A header precedes each frame. It holds the frame's length, or noFrame, and the number of frames delivered to the
// sender's process.
const (
	headerSize = 12
	noFrame    = 1<<32 - 1
)

var errProtocol = errors.New("protocol violation by the peer")

// send writes frames and acknowledgements until the connection breaks or the stream is finished.
func (l *link) send() error {
	keepalive := time.AfterFunc(keepaliveInterval, l.wake)
	defer keepalive.Stop()
	w := bufio.NewWriterSize(l.conn, headerSize+maxFrame)
	for {
		keepalive.Reset(keepaliveInterval)
		frame, have, last, ok := l.next()
		if !ok {
			return nil
		}
		size := uint32(noFrame)
		if have {
			size = uint32(len(frame))
		}
		header := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(make([]byte, 0, headerSize), size),
			l.reported)
		if _, err := w.Write(header); err != nil {
			return err
		}
		if _, err := w.Write(frame); err != nil {
			return err
		}
		if err := w.Flush(); err != nil {
			return err
		}
		if last { // the other end reads this message and then EOF
			return l.conn.CloseWrite()
		}
	}
}

func (l *link) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keepaliveDue = true
	l.change.Broadcast()
}

// next waits until there is something to send. last is set for the final message, when both processes have received
// everything.
func (l *link) next() (frame []byte, have, last, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		delivered := l.received - uint64(len(l.in))
		have = l.sent < l.acked+uint64(len(l.out))
		switch {
		case l.broken:
			return nil, false, false, false
		case have || l.keepaliveDue || delivered >= l.reported+window/4 || l.finishedLocked():
			l.reported, l.keepaliveDue = delivered, false
			if have {
				frame = l.out[l.sent-l.acked]
				l.sent++
				l.change.Broadcast()
			}
			return frame, have, l.finishedLocked(), true
		}
		l.change.Wait()
	}
}

// receive reads until the connection breaks.
func (l *link) receive() error {
	r := bufio.NewReaderSize(l.conn, headerSize+maxFrame)
	header := make([]byte, headerSize)
	for {
		if _, err := io.ReadFull(r, header); err != nil {
			return err
		}
		size, acked := binary.BigEndian.Uint32(header), binary.BigEndian.Uint64(header[4:])
		if size != noFrame && size > maxFrame {
			return errProtocol
		}
		var frame []byte
		if size != noFrame {
			frame = make([]byte, size)
		}
		if _, err := io.ReadFull(r, frame); err != nil {
			return err
		}
		if err := l.handle(frame, acked); err != nil {
			return err
		}
	}
}

// handle processes one header and its frame, which is nil if there is none.
func (l *link) handle(frame []byte, acked uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if acked < l.acked || acked > l.sent || frame != nil && (l.remoteEOF || len(l.in) >= window) {
		return errProtocol
	}
	l.out = l.out[acked-l.acked:]
	l.acked = acked
	if frame != nil {
		l.in, l.received, l.remoteEOF = append(l.in, frame), l.received+1, len(frame) == 0
	}
	l.change.Broadcast()
	return nil
}
