package vncshell_test

import (
	"errors"
	"image"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/api/vncshell"
)

const hideCursor = "\x1b[?25l"

func inBubble(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, f) })
}

func TestTheFirstUpdateCoversTheDisplay(t *testing.T) {
	for _, size := range []image.Point{{16, 16}, {90, 34}, {203, 61}} {
		inBubble(t, size.String(), func(t *testing.T) {
			v := connect(t, size.X, size.Y)
			v.refresh()
			if v.bounds.Max != size || len(v.pixels) != size.X*size.Y {
				t.Errorf("got %d pixels of %v", len(v.pixels), v.bounds)
			}
		})
	}
}

func TestOnlyRequestedChangesAreSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 40*cw, 10*ch)
		expect := func(got []image.Rectangle, want ...image.Rectangle) {
			t.Helper()
			if !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		}
		v.print(hideCursor)
		v.refresh()
		v.request(true, v.bounds)
		time.Sleep(time.Minute) // the request stays open while nothing changes
		v.print("\x1b[3;5Hab")
		expect(v.update(), image.Rect(4*cw, 2*ch, 6*cw, 3*ch))

		v.print("\x1b[1;1Hx\x1b[9;1Hy")
		v.request(true, image.Rect(0, 0, 5000, 2*ch))
		expect(v.update(), image.Rect(0, 0, cw, ch))
		expect(v.refresh(), image.Rect(0, 8*ch, cw, 9*ch))

		unchanged := image.Rect(cw, 5*ch, 3*cw, 6*ch)
		v.request(false, unchanged)
		expect(v.update(), unchanged)
	})
}

func TestCharactersAndTheCursorAreDrawn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 40*cw, 3*ch)
		v.print(" aAé─│█●世\x1b[1ma\x1b[0;4ma\x1b[0;7ma\x1b[0;9ma\x1b[0;32ma\x1b[0m\r\na\x1b(0q\x1b(B")
		v.refresh()
		seen := map[string]int{}
		for _, column := range []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 10, 11, 12, 13, 14} {
			if other, ok := seen[v.cell(column, 0)]; ok {
				t.Errorf("columns %d and %d look the same", other, column)
			}
			seen[v.cell(column, 0)] = column
		}
		if v.cell(0, 1) != v.cell(1, 0) || v.cell(1, 1) != v.cell(4, 0) {
			t.Error("the same characters look different in the second row")
		}
		if v.cell(2, 1) != v.cell(6, 0) {
			t.Error("the cursor is not a block")
		}
		v.print(hideCursor)
		if v.refresh(); v.cell(2, 1) != v.cell(0, 0) {
			t.Error("the hidden cursor is still drawn")
		}
	})
}

func TestPixelFormatsAndEncodings(t *testing.T) {
	const channels888 = "\x00\xff\x00\xff\x00\xff"
	for name, tc := range map[string]struct{ format, raw, zrle string }{
		"default":       {rgb888[:13], "\x00\x80\xff\x00", "\x00\x80\xff"},
		"noVNC":         {"\x20\x18\x00\x01" + channels888 + "\x00\x08\x10", "\xff\x80\x00\x00", "\xff\x80\x00"},
		"big endian":    {"\x20\x18\x01\x01" + channels888 + "\x10\x08\x00", "\x00\xff\x80\x00", "\xff\x80\x00"},
		"high bytes":    {"\x20\x18\x00\x01" + channels888 + "\x18\x10\x08", "\x00\x00\x80\xff", "\x00\x80\xff"},
		"depth 32":      {"\x20\x20\x00\x01" + channels888 + "\x10\x08\x00", "\x00\x80\xff\x00", "\x00\x80\xff\x00"},
		"RGB565":        {"\x10\x10\x00\x01\x00\x1f\x00\x3f\x00\x1f\x0b\x05\x00", "\x00\xfc", "\x00\xfc"},
		"BGR233":        {"\x08\x08\x00\x01\x00\x07\x00\x07\x00\x03\x00\x03\x06", "\x27", "\x27"},
		"the color map": {"\x08\x08" + strings.Repeat("\x00", 11), "\xf0", "\xf0"},
	} {
		inBubble(t, name, func(t *testing.T) {
			v := connect(t, 20*cw, 2*ch)
			v.print("\x1b[2;18H\x1b[48;2;255;128;0m ") // orange
			v.refresh()
			v.send([]byte("\x00\x00\x00\x00" + tc.format + "\x00\x00\x00"))
			for _, want := range []string{tc.raw, tc.zrle, tc.zrle} { // ZRLE twice, because its stream continues
				v.pixelSize = len(want)
				v.request(false, v.bounds)
				if v.update(); v.cell(17, 1) != strings.Repeat(want, cw*ch) {
					t.Errorf("got %q, want %q", v.pixels[image.Pt(17*cw, ch)], want)
				}
				v.send([]byte{2, 0, 0, 2}, []int32{7, 16})
			}
			if want := [3]uint16{0xffff, 0x9248, 0}; tc.format[3] == 0 && v.colorMap[0xf0] != want {
				t.Errorf("the color map has %x, want %x", v.colorMap[0xf0], want)
			}
		})
	}
}

func TestCursorShapeIsSentToClientsThatSupportIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 90, 34)
		v.send([]byte{2, 0, 0, 1}, int32(-239))
		if areas := v.refresh(); !v.hasPointer || len(areas) != 2 {
			t.Errorf("pointer %t, rectangles %v", v.hasPointer, areas)
		}
	})
}

func TestKeysReachTheProgram(t *testing.T) {
	const shift, control, rightControl, alt, altGr, up = 0xffe1, 0xffe3, 0xffe4, 0xffe9, 0xfe03, 0xff52
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 90, 34)
		v.send([]byte("\x05\x01\x00\x01\x00\x01" + "\x06\x00\x00\x00\x00\x00\x00\x03rm\n")) // a click and a clipboard
		for want, keys := range map[string][]uint32{
			"a": {'a'}, "A": {shift, 'A'}, "é": {0xe9}, "€": {altGr, 0x20ac}, "世": {0x01004e16},
			"\r": {0xff0d}, "\x7f": {0xff08}, "\t": {0xff09}, "\x1b": {0xff1b}, "\x1b[Z": {shift, 0xff09},
			"\x03": {control, 'c'}, "\x00": {rightControl, ' '}, "\x1bb": {alt, 'b'},
			"\x1b[A": {up}, "\x1b[1;5D": {control, 0xff51}, "\x1b[F": {0xff57}, "\x1b[3~": {0xffff},
			"\x1bOP": {0xffbe}, "\x1b[24;2~": {shift, 0xffc9}, "7": {0xffb7}, "\x1b[6~": {0xff9b},
		} {
			v.press(keys...)
			v.expectInput(want)
		}
		v.print("\x1b[?1h")
		v.press(up)
		v.expectInput("\x1bOA")
		v.print("\x1bc")
		v.press(up)
		v.expectInput("\x1b[A")
	})
}

func TestOversizedEscapeParametersAreLimitedToTheScreen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 10*cw, 4*ch)
		v.print("\x1b[1;999r\x1b[M\x1b[L\x1b[?69h\x1b[1;999s\x1b[P\x1b[@\x1b[2000000000Xx\x1b[2000000000b\x1b[6n")
		v.expectInput("\x1b[2;2R")
	})
}

func TestAProgramThatReadsNoInputDoesNotStallTheDisplay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := connect(t, 90, 34)
		v.refresh()
		v.press('a')
		v.print(strings.Repeat("\x1b[c", 40000) + "x") // the replies exceed the input queue
		v.press('b')
		if areas := v.refresh(); len(areas) != 1 {
			t.Errorf("got %v", areas)
		}
	})
}

func TestSessionEndsWhenClientOrProgramCloses(t *testing.T) {
	inBubble(t, "program", func(t *testing.T) {
		v := connect(t, 90, 34)
		v.program.Close()
		if _, err := v.conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("the client read %v", err)
		}
	})
	inBubble(t, "client", func(t *testing.T) {
		v := connect(t, 90, 34)
		v.conn.Close()
		if _, err := v.program.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("the program read %v", err)
		}
	})
}

func TestInvalidMessagesEndTheSession(t *testing.T) {
	for name, message := range map[string]string{
		"unknown type":   "\x63",
		"24-bit pixels":  "\x00\x00\x00\x00\x18" + rgb888[1:],
		"wide channels":  "\x00\x00\x00\x00\x10" + rgb888[1:],
		"huge clipboard": "\x06\x00\x00\x00\xff\xff\xff\xff",
	} {
		inBubble(t, name, func(t *testing.T) {
			v := connect(t, 90, 34)
			v.send([]byte(message))
			if err := <-v.done; !errors.Is(err, vncshell.ErrProtocol) {
				t.Errorf("got %v", err)
			}
		})
	}
}
