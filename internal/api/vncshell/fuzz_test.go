package vncshell

import (
	"bytes"
	"errors"
	"image"
	"io"
	"testing"
)

// fuzzDisplay has partial cells at its edges.
var fuzzDisplay = Display{Width: 8*cellWidth + 3, Height: 4*cellHeight + 5}

// Whatever a client sends is either refused or results in a request that can be answered.
func FuzzClientMessages(f *testing.F) {
	f.Add([]byte("\x02\x00\x00\x02\x00\x00\x00\x10\xff\xff\xff\x11" + "\x03\x00\x00\x05\x00\x05\xff\xff\xff\xff"))
	f.Add([]byte("\x00\x00\x00\x00\x10\x10\x00\x01\x00\x1f\x00\x3f\x00\x1f\x0b\x05\x00\x00\x00\x00" +
		"\x03\x01\x00\x00\x00\x00\x00\x40\x00\x40"))
	f.Add([]byte("\x04\x01\x00\x00\x00\x00\xff\xe3" + "\x04\x01\x00\x00\x00\x00\xff\xc9" + "\x05\x00\x00\x00\x00\x00"))
	f.Add([]byte("\x06\x00\x00\x00\x00\x00\x00\x02hi"))
	shared := newScreen(fuzzDisplay)
	f.Fuzz(func(t *testing.T, messages []byte) {
		s := &session{screen: shared, input: newInputQueue(), pending: request{format: defaultFormat()}}
		err := s.readMessages(bytes.NewReader(messages))
		if !errors.Is(err, ErrProtocol) && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("read: %v", err)
		}
		if _, err := newUpdater(io.Discard, fuzzDisplay).update(s.screen, s.takeRequest()); err != nil {
			t.Errorf("update: %v", err)
		}
	})
}

// No output of a program ends the session.
func FuzzTerminalOutput(f *testing.F) {
	f.Add([]byte("\x1b[1;31mé世─\x1b[0m\r\n\t\x1b[6n\x1b[?1049h\x1b[2J\x1b]11;#102030\a"))
	f.Add([]byte("\x1b[2;99r\x1b[9L\x1b[9M\x1b[?69h\x1b[2;99s\x1b[9@\x1b[9P\x1b[9S\x1b[9Tx\x1b[99b\x1b[38;5;300m▁"))
	f.Fuzz(func(t *testing.T, output []byte) {
		s := newScreen(fuzzDisplay)
		defer s.close()
		go s.copyReplies(newInputQueue())
		if err := s.write(output); err != nil {
			t.Fatal(err)
		}
		all := request{area: image.Rect(0, 0, MaxWidth, MaxHeight), format: defaultFormat()}
		if sent, err := newUpdater(io.Discard, fuzzDisplay).update(s, all); !sent || err != nil {
			t.Errorf("update: %t, %v", sent, err)
		}
	})
}
