package console

import (
	"bufio"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"strconv"
)

// ErrLogin is returned when a terminal client does not begin with the expected login line.
var ErrLogin = errors.New("the terminal client did not present a valid ticket")

// ServeTerminal checks the client's login line and replies OK. After that, guest output goes to the client unframed,
// and keys yields the input decoded from the client's messages:
//
//	0:<length>:<input>
//	1:<columns>:<rows>:   window size, passed to resize (if not nil) while keys is read
//	2                     keepalive
func ServeTerminal(client io.ReadWriter, line string, resize func(columns, rows uint16)) (keys io.Reader, err error) {
	r := bufio.NewReader(client) // a line longer than its buffer is an error
	got, err := r.ReadSlice('\n')
	if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
		return nil, err
	}
	if subtle.ConstantTimeCompare(got, []byte(line+"\n")) == 0 {
		return nil, ErrLogin
	}
	if _, err := io.WriteString(client, "OK"); err != nil {
		return nil, err
	}
	return &inputDecoder{r: r, resize: resize}, nil
}

// inputDecoder extracts the input from a terminal client's messages.
type inputDecoder struct {
	r      *bufio.Reader
	resize func(columns, rows uint16)
	left   int // unread bytes of the current message
}

func (t *inputDecoder) Read(p []byte) (int, error) {
	for t.left == 0 {
		if err := t.next(); err != nil {
			return 0, err
		}
	}
	n, err := t.r.Read(p[:min(len(p), t.left)])
	t.left -= n
	return n, err
}

func (t *inputDecoder) next() error {
	kind, err := t.r.ReadByte()
	if err != nil || kind == '2' {
		return err
	}
	if colon, err := t.r.ReadByte(); err != nil || colon != ':' {
		return fmt.Errorf("invalid terminal message prefix %q", []byte{kind, colon})
	}
	switch kind {
	case '0':
		t.left, err = t.number()
	case '1':
		err = t.window()
	default:
		err = fmt.Errorf("unknown terminal message type %q", kind)
	}
	return err
}

// window reads a size and passes it to resize. Clients without a window send -1.
func (t *inputDecoder) window() error {
	var size [2]uint16
	sized := t.resize != nil
	for i := range size {
		text, err := t.r.ReadSlice(':')
		if err != nil {
			return fmt.Errorf("truncated terminal message: %w", err)
		}
		n, err := strconv.ParseUint(string(text[:len(text)-1]), 10, 16)
		size[i], sized = uint16(n), sized && err == nil && n > 0 //nolint:gosec // 16 bits
	}
	if sized {
		t.resize(size[0], size[1])
	}
	return nil
}

// number reads a number and the colon after it.
func (t *inputDecoder) number() (int, error) {
	text, err := t.r.ReadSlice(':')
	if err != nil {
		return 0, fmt.Errorf("invalid number in terminal message: %w", err)
	}
	n, err := strconv.ParseUint(string(text[:len(text)-1]), 10, 31)
	if err != nil {
		return 0, fmt.Errorf("invalid number in terminal message: %w", err)
	}
	return int(n), nil
}
