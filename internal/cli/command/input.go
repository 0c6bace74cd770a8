package cli

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// terminal returns the file descriptor of v if that is a terminal.
func terminal(v any) (fd int, ok bool) {
	f, isFile := v.(interface{ Fd() uintptr })
	if !isFile {
		return 0, false
	}
	fd = int(f.Fd())
	_, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	return fd, err == nil
}

// rawMode lets every key through as it is; restore puts the terminal back.
func rawMode(fd int) (restore func(), err error) {
	old, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("read the terminal's settings: %w", err)
	}
	raw := *old
	raw.Iflag &^= unix.IGNBRK | unix.BRKINT | unix.PARMRK | unix.ISTRIP | unix.INLCR | unix.IGNCR | unix.ICRNL | unix.IXON
	raw.Oflag &^= unix.OPOST
	raw.Lflag &^= unix.ECHO | unix.ECHONL | unix.ICANON | unix.ISIG | unix.IEXTEN
	raw.Cflag = raw.Cflag&^(unix.CSIZE|unix.PARENB) | unix.CS8
	raw.Cc[unix.VMIN], raw.Cc[unix.VTIME] = 1, 0
	if err := unix.IoctlSetTermios(fd, unix.TCSETS, &raw); err != nil {
		return nil, fmt.Errorf("set the terminal to raw mode: %w", err)
	}
	return func() { _ = unix.IoctlSetTermios(fd, unix.TCSETS, old) }, nil
}

// inputPoll is how long a read of standard input may keep the program from noticing that it should end.
const inputPoll = 100 * time.Millisecond

// waitReadable waits until a read of v does not block (true) or ctx is done (false). What is no file never blocks for long.
func waitReadable(ctx context.Context, v any) (bool, error) {
	f, isFile := v.(interface{ Fd() uintptr })
	for ctx.Err() == nil {
		if !isFile {
			return true, nil
		}
		fds := []unix.PollFd{{Fd: int32(f.Fd()), Events: unix.POLLIN}}
		n, err := unix.Poll(fds, int(inputPoll/time.Millisecond))
		switch {
		case err != nil && !errors.Is(err, unix.EINTR):
			return false, fmt.Errorf("wait for input: %w", err)
		case n > 0:
			return true, nil
		}
	}
	return false, nil
}

// endsWith has reads of a file end with ctx, so that Ctrl-C ends whoever waits for somebody to type. What is no file never blocks for long.
func endsWith(ctx context.Context, in io.Reader) io.Reader {
	f, isFile := in.(file)
	if !isFile {
		return in
	}
	return input{f, ctx}
}

type file interface {
	io.Reader
	Fd() uintptr
}

type input struct {
	file
	ctx context.Context
}

func (i input) Read(p []byte) (int, error) {
	if ready, err := waitReadable(i.ctx, i.file); !ready {
		return 0, cmp.Or(err, i.ctx.Err())
	}
	return i.file.Read(p)
}

// confirmed asks a person at a terminal, who has to answer with yes.
func (m *Main) confirmed(question string) (bool, error) {
	fmt.Fprintf(m.Stderr, "%s yes or no: ", question)
	answer, err := bufio.NewReader(m.Stdin).ReadString('\n')
	if err != nil {
		fmt.Fprintln(m.Stderr)
		return false, fmt.Errorf("read the answer: %w", err)
	}
	return strings.TrimSpace(answer) == "yes", nil
}

// secret reads a line from standard input; at a terminal it asks for what and shows nothing of it.
func (m *Main) secret(what string) (string, error) {
	if fd, tty := terminal(m.Stdin); tty {
		restore, err := silentMode(fd)
		if err != nil {
			return "", err
		}
		defer fmt.Fprintln(m.Stderr)
		defer restore()
		fmt.Fprintf(m.Stderr, "%s: ", what)
	}
	line, err := bufio.NewReader(io.LimitReader(bytewise{m.Stdin}, maxSecret)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	if line = strings.TrimRight(line, "\r\n"); line == "" {
		return "", fmt.Errorf("no %s on standard input", what)
	}
	return line, nil
}

// bytewise takes no more than was asked for, so that the next line is there for the next question.
type bytewise struct{ from io.Reader }

func (r bytewise) Read(p []byte) (int, error) { return r.from.Read(p[:min(1, len(p))]) }

// maxSecret bounds a line that is a secret, in bytes.
const maxSecret = 4 << 10

// silentMode has the terminal show nothing of what is typed.
func silentMode(fd int) (restore func(), err error) {
	old, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("read the terminal's settings: %w", err)
	}
	silent := *old
	silent.Lflag &^= unix.ECHO
	if err := unix.IoctlSetTermios(fd, unix.TCSETS, &silent); err != nil {
		return nil, fmt.Errorf("have the terminal hide what is typed: %w", err)
	}
	return func() { _ = unix.IoctlSetTermios(fd, unix.TCSETS, old) }, nil
}
