package vncshell

import (
	"bufio"
	"errors"
	"fmt"
	"image"
	"io"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
)

// The limits of a display's size in pixels, as in Proxmox VE's API, and the default: 100 columns and 30 rows.
const (
	MinSize       = 16
	MaxWidth      = 4096
	MaxHeight     = 2160
	DefaultWidth  = 100 * cellWidth
	DefaultHeight = 30 * cellHeight
)

// frameInterval limits updates to 50 per second, so that fast output is not drawn line by line.
const frameInterval = 20 * time.Millisecond

// Display describes what the client sees.
type Display struct {
	// Name is the title of the client's window.
	Name string
	// Width and Height are in pixels. The terminal has as many characters as fit, and at least one.
	Width, Height int
}

// Cells returns the size of the terminal in characters.
func (d Display) Cells() (columns, rows uint16) {
	return uint16(max(1, d.Width/cellWidth)), uint16(max(1, d.Height/cellHeight))
}

// session is one client's view of one terminal.
type session struct {
	screen *screen
	input  *inputQueue
	wake   chan struct{} // has an element when an update may be due
	done   chan struct{} // closed when the client's messages end

	mu      sync.Mutex
	pending request
}

// request is what the client has asked for and not yet received.
type request struct {
	area      image.Rectangle // send the changes in this area
	lost      image.Rectangle // the client no longer has this area
	format    pixelFormat
	colorMap  bool // the client needs the color map
	encodings encodings
}

// Serve shows the terminal to an authenticated client, beginning with its ClientInit message. The caller has set the
// terminal's size to [Display.Cells]. Serve returns nil when the client disconnects or the terminal's program exits,
// and an error for an invalid message.
//
// It always closes the terminal. It closes the client only if the session ends for another reason than the client's
// messages, so that the caller can report an invalid one. The caller bounds the time that a write to the client takes.
func Serve(client io.ReadWriteCloser, terminal api.Terminal, d Display) error {
	in := bufio.NewReader(client)
	if err := initialize(in, client, d); err != nil {
		_ = terminal.Close()
		return err
	}
	s := &session{
		screen: newScreen(d), input: newInputQueue(), wake: make(chan struct{}, 1), done: make(chan struct{}),
		pending: request{format: defaultFormat()},
	}
	var wg sync.WaitGroup
	var emulation error
	wg.Go(func() { s.input.copyTo(terminal, s.done) })
	wg.Go(func() { s.screen.copyReplies(s.input) })
	wg.Go(func() {
		emulation = s.emulate(terminal)
		s.screen.close()
		s.disconnect(client)
	})
	wg.Go(func() {
		s.sendUpdates(client, d)
		s.disconnect(client)
	})
	err := s.readMessages(in)
	close(s.done)
	_ = terminal.Close() // a failure to hang up is of no use to the client
	wg.Wait()
	if errors.Is(err, ErrProtocol) {
		return err
	}
	return emulation
}

// disconnect interrupts readMessages, unless it has returned.
func (s *session) disconnect(client io.Closer) {
	select {
	case <-s.done:
	default:
		_ = client.Close()
	}
}

// emulate feeds the program's output to the screen until the terminal closes.
func (s *session) emulate(terminal io.Reader) error {
	buf := make([]byte, 1024) // small, because the screen is locked while it scrolls through this much
	for {
		n, readErr := terminal.Read(buf)
		start := time.Now()
		if err := s.screen.write(buf[:n]); err != nil {
			return fmt.Errorf("emulate the terminal: %w", err)
		}
		notify(s.wake)
		if readErr != nil {
			return nil //nolint:nilerr // the program has exited, or the terminal was closed
		}
		// The agent (the per-node daemon) has a higher CPU priority than guests, so endless output must not occupy a
		// whole CPU.
		if busy := time.Since(start); busy > time.Millisecond && !s.pause(busy) {
			return nil
		}
	}
}

// sendUpdates answers update requests until the session ends or a write fails.
func (s *session) sendUpdates(client io.Writer, d Display) {
	u := newUpdater(client, d)
	var area image.Rectangle // requested, and unanswered because nothing changed in it
	for {
		select {
		case <-s.done:
			return
		case <-s.wake:
		}
		r := s.takeRequest()
		r.area = r.area.Union(area)
		sent, err := u.update(s.screen, r)
		if err != nil {
			return
		}
		if area = r.area; sent {
			area = image.Rectangle{}
		}
		if !s.pause(frameInterval) {
			return
		}
	}
}

// changeRequest records a message of the client.
func (s *session) changeRequest(change func(*request)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.pending)
	notify(s.wake)
}

func (s *session) takeRequest() request {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.pending
	s.pending = request{format: r.format, encodings: r.encodings}
	return r
}

// pause reports whether the session is still open after d.
func (s *session) pause(d time.Duration) bool {
	select {
	case <-s.done:
		return false
	case <-time.After(d):
		return true
	}
}

func notify(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
