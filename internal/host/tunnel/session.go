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
	// frameMost is how much one frame carries. Larger ones make a page that a guest waits for come later.
	frameMost = 64 << 10
	// window is how many frames may be under way: 4 MiB, what 10 Gbit/s carry in 3 ms.
	window = 64
	// ahead is how many frames are read before the connection has taken them. What waits here waits longer than what waits in its process, which
	// can still put a page before it that a guest needs.
	ahead = 2
	// beat is the longest pause between two signs of life, and silence the one after which a connection is taken for broken.
	beat    = 200 * time.Millisecond
	silence = time.Second
)

// session is one end of the stream, whichever connection it has at the moment. Frames have numbers, from 0 on; an empty one is the end.
type session struct {
	local   io.ReadWriteCloser
	copying sync.WaitGroup

	mu     sync.Mutex
	change sync.Cond // of anything below
	ended  bool

	out   [][]byte // frames that the other process does not have yet, the oldest first
	taken uint64   // how many it has: the number of out[0]
	sent  uint64   // the next one for this connection
	shut  bool     // the end is in out, or was

	in      [][]byte // frames that the process here does not have yet
	got     uint64   // how many came
	closing bool     // the end was among them
}

// begin starts to read and write local, which belongs to the session from now on.
func begin(local io.ReadWriteCloser) *session {
	s := &session{local: local}
	s.change.L = &s.mu
	s.copying.Go(s.collect)
	s.copying.Go(s.deliver)
	return s
}

// end closes local. Before the stream is over that tells its process that something is lost.
func (s *session) end() {
	s.mu.Lock()
	s.ended = true
	s.change.Broadcast()
	s.mu.Unlock()
	_ = s.local.Close()
	s.copying.Wait()
}

// overLocked reports that both processes have everything.
func (s *session) overLocked() bool { return s.shut && len(s.out) == 0 && s.closing && len(s.in) == 0 }

func (s *session) over() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.overLocked()
}

// progress counts what went through in either direction.
func (s *session) progress() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.taken + s.got
}

// collect takes what the process here writes, until it closes.
func (s *session) collect() {
	buf := make([]byte, frameMost)
	for {
		s.mu.Lock()
		for !s.ended && (len(s.out) >= window || s.taken+uint64(len(s.out)) >= s.sent+ahead) {
			s.change.Wait()
		}
		ended := s.ended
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
			s.out, s.shut = append(s.out, nil), true
		}
		s.change.Broadcast()
		s.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// deliver gives the process here what came. One that reads no more has everything that it wants.
func (s *session) deliver() {
	gone := false
	for {
		s.mu.Lock()
		for !s.ended && len(s.in) == 0 {
			s.change.Wait()
		}
		if s.ended {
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

// carry uses one connection until it breaks, or until everything is over: then it returns nil. It must not be called twice at a time.
func (s *session) carry(conn *tls.Conn) error {
	if err := s.greet(conn); err != nil {
		_ = conn.Close()
		return fmt.Errorf("tunnel: start session: %w", err)
	}
	l := link{session: s, conn: conn}
	var sending sync.WaitGroup
	sending.Go(func() {
		if err := l.send(); err != nil {
			_ = conn.Close() // which ends receive
		}
	})
	err := l.receive()
	s.mu.Lock()
	l.broken = true
	s.change.Broadcast()
	s.mu.Unlock()
	_ = conn.Close()
	sending.Wait()
	if s.over() {
		return nil
	}
	return fmt.Errorf("tunnel: %w", err)
}

// greet tells the other end what came, and goes on behind what it has.
func (s *session) greet(conn *tls.Conn) error {
	s.mu.Lock()
	mine := binary.BigEndian.AppendUint64(nil, s.got)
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
	if next < s.taken || next > s.taken+uint64(len(s.out)) {
		return fmt.Errorf("the peer expects frame %d, outside the buffered range %d to %d", next, s.taken, s.taken+uint64(len(s.out)))
	}
	s.sent = next
	s.change.Broadcast()
	return nil
}

// link is a session on one connection.
type link struct {
	*session
	conn   *tls.Conn
	broken bool   // guarded by mu
	told   uint64 // how many frames the other end knows to be delivered here
	due    bool   // guarded by mu: a sign of life is
}

// header precedes each frame: its length, or idle for none, and how many frames the process on the sender's side has.
const (
	headerSize = 12
	idle       = 1<<32 - 1
)

var errProtocol = errors.New("protocol violation by the peer")

// send writes frames, and what was delivered here, until the connection breaks or everything is over.
func (l *link) send() error {
	pulse := time.AfterFunc(beat, l.wake)
	defer pulse.Stop()
	w := bufio.NewWriterSize(l.conn, headerSize+frameMost)
	for {
		pulse.Reset(beat)
		frame, have, last, ok := l.next()
		if !ok {
			return nil
		}
		size := uint32(idle)
		if have {
			size = uint32(len(frame))
		}
		header := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(make([]byte, 0, headerSize), size), l.told)
		if _, err := w.Write(header); err != nil {
			return err
		}
		if _, err := w.Write(frame); err != nil {
			return err
		}
		if err := w.Flush(); err != nil {
			return err
		}
		if last { // the other end reads this, and then that there is no more
			return l.conn.CloseWrite()
		}
	}
}

func (l *link) wake() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.due = true
	l.change.Broadcast()
}

// next waits for something to tell. last says that it is the last word: both processes have everything.
func (l *link) next() (frame []byte, have, last, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for {
		delivered := l.got - uint64(len(l.in))
		have = l.sent < l.taken+uint64(len(l.out))
		switch {
		case l.broken:
			return nil, false, false, false
		case have || l.due || delivered >= l.told+window/4 || l.overLocked():
			l.told, l.due = delivered, false
			if have {
				frame = l.out[l.sent-l.taken]
				l.sent++
				l.change.Broadcast()
			}
			return frame, have, l.overLocked(), true
		}
		l.change.Wait()
	}
}

// receive reads until the connection breaks.
func (l *link) receive() error {
	r := bufio.NewReaderSize(l.conn, headerSize+frameMost)
	header := make([]byte, headerSize)
	for {
		if _, err := io.ReadFull(r, header); err != nil {
			return err
		}
		size, taken := binary.BigEndian.Uint32(header), binary.BigEndian.Uint64(header[4:])
		if size != idle && size > frameMost {
			return errProtocol
		}
		var frame []byte
		if size != idle {
			frame = make([]byte, size)
		}
		if _, err := io.ReadFull(r, frame); err != nil {
			return err
		}
		if err := l.heard(frame, taken); err != nil {
			return err
		}
	}
}

// heard keeps what one header and its frame say; nil stands for no frame.
func (l *link) heard(frame []byte, taken uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if taken < l.taken || taken > l.sent || frame != nil && (l.closing || len(l.in) >= window) {
		return errProtocol
	}
	l.out = l.out[taken-l.taken:]
	l.taken = taken
	if frame != nil {
		l.in, l.got, l.closing = append(l.in, frame), l.got+1, len(frame) == 0
	}
	l.change.Broadcast()
	return nil
}
