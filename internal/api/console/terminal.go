package console

import (
	"bufio"
	"crypto/subtle"
	"errors"
	"fmt"
	"io"
	"strconv"
)

// ErrLogin is the end of a client of a terminal that does not begin with the line that it was given.
var ErrLogin = errors.New("the terminal client did not present a valid ticket")

// ServeTerminal reads the line that a client has to begin with and says OK. From then on the client reads what the guest prints as it is. keys has
// what is typed, out of the client's messages:
//
//	0:<length>:<what is typed>
//	1:<columns>:<rows>:   the window's size, which resize hears while keys is read; nil if nobody asks for it
//	2                     a sign of life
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
	return &typed{r: r, resize: resize}, nil
}

// typed takes the messages apart.
type typed struct {
	r      *bufio.Reader
	resize func(columns, rows uint16)
	left   int // of the message that is being read
}

func (t *typed) Read(p []byte) (int, error) {
	for t.left == 0 {
		if err := t.next(); err != nil {
			return 0, err
		}
	}
	n, err := t.r.Read(p[:min(len(p), t.left)])
	t.left -= n
	return n, err
}

func (t *typed) next() error {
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

// window passes a size on. Clients without a window say -1.
func (t *typed) window() error {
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

// number reads one with the colon behind it.
func (t *typed) number() (int, error) {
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
