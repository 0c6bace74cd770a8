package vncshell

import (
	"encoding/binary"
	"errors"
	"fmt"
	"image"
	"io"
)

// ErrProtocol means that the client sent an invalid or unsupported message.
var ErrProtocol = errors.New("invalid VNC message")

// Client message types (RFC 6143, section 7.5).
const (
	msgSetPixelFormat = 0
	msgSetEncodings   = 2
	msgUpdateRequest  = 3
	msgKeyEvent       = 4
	msgPointerEvent   = 5
	msgClientCutText  = 6
)

// Encodings of a rectangle (section 7.7). Every client supports raw.
const (
	encodingRaw    = 0
	encodingZRLE   = 16
	encodingCursor = -239
)

// maxCutText bounds the clipboard text that is skipped. Viewers send it unprompted, so it is not terminal input.
const maxCutText = 16 << 20

// encodings are the optional ones that the client supports.
type encodings struct{ zrle, cursor bool }

// initialize exchanges ClientInit and ServerInit. A session has one client, so the shared flag has no meaning.
func initialize(in io.ByteReader, out io.Writer, d Display) error {
	if d.Width < MinSize || d.Width > MaxWidth || d.Height < MinSize || d.Height > MaxHeight {
		return fmt.Errorf("display size %dx%d is out of range", d.Width, d.Height)
	}
	if _, err := in.ReadByte(); err != nil {
		return fmt.Errorf("read ClientInit: %w", err)
	}
	msg, err := binary.Append(appendUint16s(nil, d.Width, d.Height), binary.BigEndian, defaultFormat())
	if err != nil {
		return err
	}
	msg = binary.BigEndian.AppendUint32(msg, uint32(len(d.Name)))
	_, err = out.Write(append(msg, d.Name...))
	return err
}

// readMessages handles the client's messages until one is invalid or reading fails. No length that the client sends
// determines the size of an allocation.
func (s *session) readMessages(in io.Reader) error {
	var keys keyboard
	for {
		var kind uint8
		err := read(in, &kind)
		if err != nil {
			return err
		}
		switch kind {
		case msgSetPixelFormat:
			err = s.readPixelFormat(in)
		case msgSetEncodings:
			err = s.readEncodings(in)
		case msgUpdateRequest:
			err = s.readUpdateRequest(in)
		case msgKeyEvent:
			err = s.readKeyEvent(in, &keys)
		case msgPointerEvent:
			_, err = io.CopyN(io.Discard, in, 5) // buttons and position
		case msgClientCutText:
			err = skipCutText(in)
		default:
			err = fmt.Errorf("%w: unknown type %d", ErrProtocol, kind)
		}
		if err != nil {
			return err
		}
	}
}

func read(in io.Reader, into any) error { return binary.Read(in, binary.BigEndian, into) }

func (s *session) readPixelFormat(in io.Reader) error {
	var msg struct {
		_      [3]byte
		Format pixelFormat
	}
	if err := read(in, &msg); err != nil {
		return err
	}
	format, err := msg.Format.effective()
	if err != nil {
		return err
	}
	s.changeRequest(func(r *request) {
		r.format, r.colorMap, r.lost = format, format.TrueColor == 0, image.Rect(0, 0, MaxWidth, MaxHeight)
	})
	return nil
}

func (s *session) readEncodings(in io.Reader) error {
	var msg struct {
		_     byte
		Count uint16
	}
	if err := read(in, &msg); err != nil {
		return err
	}
	var supported encodings
	for range msg.Count {
		var encoding int32
		if err := read(in, &encoding); err != nil {
			return err
		}
		supported.zrle = supported.zrle || encoding == encodingZRLE
		supported.cursor = supported.cursor || encoding == encodingCursor
	}
	s.changeRequest(func(r *request) { r.encodings = supported })
	return nil
}

func (s *session) readUpdateRequest(in io.Reader) error {
	var msg struct {
		Incremental         bool
		X, Y, Width, Height uint16
	}
	if err := read(in, &msg); err != nil {
		return err
	}
	area := image.Rect(0, 0, int(msg.Width), int(msg.Height)).Add(image.Pt(int(msg.X), int(msg.Y)))
	s.changeRequest(func(r *request) {
		r.area = r.area.Union(area)
		if !msg.Incremental {
			r.lost = r.lost.Union(area)
		}
	})
	return nil
}

func (s *session) readKeyEvent(in io.Reader, keys *keyboard) error {
	var msg struct {
		Down   bool
		_      [2]byte
		Keysym uint32
	}
	if err := read(in, &msg); err != nil {
		return err
	}
	s.input.add(keys.event(msg.Keysym, msg.Down, s.screen.applicationKeys.Load()))
	return nil
}

func skipCutText(in io.Reader) error {
	var msg struct {
		_      [3]byte
		Length uint32
	}
	if err := read(in, &msg); err != nil {
		return err
	}
	if msg.Length > maxCutText {
		return fmt.Errorf("%w: the clipboard text exceeds %d MiB", ErrProtocol, maxCutText>>20)
	}
	_, err := io.CopyN(io.Discard, in, int64(msg.Length))
	return err
}

func appendUint16s(b []byte, values ...int) []byte {
	for _, v := range values {
		b = binary.BigEndian.AppendUint16(b, uint16(v))
	}
	return b
}
