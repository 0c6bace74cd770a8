package vncshell

import (
	"fmt"
	"image"
	"image/color"
	"io"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	"charm.land/cvt"
	uv "github.com/charmbracelet/ultraviolet"
	"github.com/charmbracelet/x/ansi"
)

// cell is everything that determines the pixels of one character. The zero value is never on a screen.
type cell struct {
	char                    rune
	foreground, background  rgb
	bold, underline, strike bool
}

// screen is the terminal emulator. It is safe for concurrent use.
type screen struct {
	// applicationKeys is the mode DECCKM, in which the cursor keys send other sequences.
	applicationKeys atomic.Bool

	mu       sync.Mutex
	emulator *cvt.Emulator
}

func newScreen(d Display) *screen {
	columns, rows := d.Cells()
	s := &screen{emulator: cvt.NewEmulator(int(columns), int(rows))}
	s.emulator.SetScrollbackSize(1) // the smallest; 0 selects the default
	s.emulator.SetDefaultForegroundColor(color.Gray{Y: 0xd0})
	setMode := func(on bool) func(ansi.Mode) {
		return func(mode ansi.Mode) {
			if mode == ansi.ModeCursorKeys {
				s.applicationKeys.Store(on)
			}
		}
	}
	s.emulator.SetCallbacks(cvt.Callbacks{EnableMode: setMode(true), DisableMode: setMode(false)})
	restrict(s.emulator)
	return s
}

// restrict bounds the parameters that the emulator uses unchecked, as loop counts, margins or map keys. Its own handler
// runs after one that returns false.
func restrict(e *cvt.Emulator) {
	clamp := func(prefix byte, commands string, limit int) {
		for _, command := range []byte(commands) {
			e.RegisterCsiHandler(ansi.Command(prefix, 0, command), func(params ansi.Params) bool {
				for i, p := range params {
					if p.Param(0) > limit {
						params[i] = ansi.Param(limit)
					}
				}
				return false
			})
		}
	}
	const lastMode = 9999 // above all assigned mode numbers
	clamp(0, "@IPXZbs", e.Width())
	clamp(0, "LMSTr", e.Height())
	clamp(0, "hl", lastMode)
	clamp('?', "hl", lastMode)
	// A hyperlink cannot be opened, and would keep up to 4 MiB for each cell.
	e.RegisterOscHandler(8, func([]byte) bool { return true })
}

// write interprets a program's output. After an error the screen must not be written again.
func (s *screen) write(output []byte) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer func() {
		if p := recover(); p != nil { // any user's output reaches the emulator, and must not crash the node's daemon
			err = fmt.Errorf("%v", p)
		}
	}()
	_, err = s.emulator.Write(output)
	return err
}

// copyReplies queues the answers to a program's queries, such as the cursor position, until the screen is closed.
// write blocks unless it runs.
func (s *screen) copyReplies(input *inputQueue) {
	buf := make([]byte, 256)
	for {
		n, err := s.emulator.Read(buf)
		if err != nil {
			return
		}
		input.add(string(buf[:n]))
	}
}

// close ends copyReplies. The emulator's own Close would race with its Read.
func (s *screen) close() { _ = s.emulator.InputPipe().(io.Closer).Close() }

// diff updates an area of shown to the screen's contents. It returns one span for each row that changed.
func (s *screen) diff(shown [][]cell, area image.Rectangle) (changed []span) {
	s.mu.Lock()
	defer s.mu.Unlock()
	blank := cell{
		char: ' ', foreground: toRGB(s.emulator.ForegroundColor()), background: toRGB(s.emulator.BackgroundColor()),
	}
	cursor, visible := s.emulator.CursorPosition(), !s.emulator.CursorHidden()
	for y := area.Min.Y; y < area.Max.Y; y++ {
		sp := span{row: y, from: area.Max.X}
		for x := area.Min.X; x < area.Max.X; x++ {
			c := styled(s.emulator.CellAt(x, y), blank)
			if visible && cursor == image.Pt(x, y) {
				c.foreground, c.background = c.background, c.foreground
			}
			if c != shown[y][x] {
				shown[y][x], sp.from, sp.to = c, min(sp.from, x), x+1
			}
		}
		if sp.from < sp.to {
			changed = append(changed, sp)
		}
	}
	return changed
}

// styled converts a cell of the emulator, which is nil outside the terminal.
func styled(from *uv.Cell, blank cell) cell {
	c := blank
	if from == nil {
		return c
	}
	style := from.Style
	if char, _ := utf8.DecodeRuneInString(from.Content); from.Content != "" && style.Attrs&uv.AttrConceal == 0 {
		c.char = max(char, ' ')
	}
	if style.Fg != nil {
		c.foreground = toRGB(style.Fg)
	}
	if style.Bg != nil {
		c.background = toRGB(style.Bg)
	}
	if style.Attrs&uv.AttrFaint != 0 {
		c.foreground = c.foreground.blend(c.background, 160)
	}
	if style.Attrs&uv.AttrReverse != 0 {
		c.foreground, c.background = c.background, c.foreground
	}
	c.bold, c.strike = style.Attrs&uv.AttrBold != 0, style.Attrs&uv.AttrStrikethrough != 0
	c.underline = style.Underline != uv.UnderlineNone
	return c
}

func toRGB(c color.Color) rgb {
	switch c := c.(type) {
	case ansi.BasicColor:
		return basicColor(uint8(c))
	case ansi.IndexedColor:
		if c < 16 {
			return basicColor(uint8(c))
		}
	}
	r, g, b, _ := c.RGBA()
	return rgb{uint8(r >> 8), uint8(g >> 8), uint8(b >> 8)}
}

// basicColor is xterm's palette with lighter red and blue. The emulator's own is too dark to read on black.
func basicColor(index uint8) rgb {
	return [16]rgb{
		{0, 0, 0},
		{235, 70, 70},
		{0, 205, 0},
		{205, 205, 0},
		{60, 110, 238},
		{205, 0, 205},
		{0, 205, 205},
		{229, 229, 229},
		{127, 127, 127},
		{255, 110, 110},
		{0, 255, 0},
		{255, 255, 0},
		{110, 150, 255},
		{255, 0, 255},
		{0, 255, 255},
		{255, 255, 255},
	}[index%16]
}
