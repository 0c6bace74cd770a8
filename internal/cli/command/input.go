package command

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

	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/core/textfile"
)

// inputPoll is how often a blocked read of standard input checks for cancellation.
const inputPoll = 100 * time.Millisecond

// WaitReadable waits until a read from v would not block (true) or ctx is done (false). If v is not a file, it returns
// at once.
func WaitReadable(ctx context.Context, v any) (bool, error) {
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

// CancelableReader returns a reader whose reads end with ctx if in is a file, so that Ctrl-C ends a prompt.
func CancelableReader(ctx context.Context, in io.Reader) io.Reader {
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
	if ready, err := WaitReadable(i.ctx, i.file); !ready {
		return 0, cmp.Or(err, i.ctx.Err())
	}
	return i.file.Read(p)
}

// Confirm asks a question on standard error and reports whether the user answered "yes".
func (env *Env) Confirm(question string) (bool, error) {
	fmt.Fprintf(env.Stderr, "%s (yes/no): ", question)
	answer, err := bufio.NewReader(env.Stdin).ReadString('\n')
	if _, tty := output.Terminal(env.Stdin); err != nil || !tty { // no line feed was echoed
		fmt.Fprintln(env.Stderr)
	}
	if err != nil {
		return false, fmt.Errorf("read confirmation: %w", err)
	}
	return strings.TrimSpace(answer) == "yes", nil
}

// Ask prints a prompt and reads one line, without consuming the answers to later questions.
func (env *Env) Ask(prompt string) (string, error) {
	fmt.Fprint(env.Stderr, prompt)
	answer, err := bufio.NewReader(bytewise{env.Stdin}).ReadString('\n')
	if err != nil && answer == "" {
		return "", fmt.Errorf("read the answer: %w", err)
	}
	return strings.TrimSpace(answer), nil
}

// ReadSecret reads a line from standard input. On a terminal it prompts for what and hides the input.
func (env *Env) ReadSecret(what string) (string, error) {
	if fd, tty := output.Terminal(env.Stdin); tty {
		restore, err := disableEcho(fd)
		if err != nil {
			return "", err
		}
		defer fmt.Fprintln(env.Stderr)
		defer restore()
		fmt.Fprintf(env.Stderr, "%s: ", what)
	}
	line, err := bufio.NewReader(io.LimitReader(bytewise{env.Stdin}, maxSecret+1)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read standard input: %w", err)
	}
	if len(line) > maxSecret {
		return "", fmt.Errorf("the %s on standard input is longer than %d KiB; check the input", what, maxSecret>>10)
	}
	if len(line)%2 == 1 && strings.HasSuffix(line, "\x00\n") { // UTF-16LE, in which a line feed has a second byte
		rest, _ := io.ReadAll(io.LimitReader(env.Stdin, 1)) // if the read fails, secretLine rejects the line
		line += string(rest)
	}
	if line, err = secretLine(what, []byte(line)); err == nil && line == "" {
		return "", fmt.Errorf("no %s on standard input", what)
	}
	return line, err
}

// ReadNewPassword reads a password from standard input, twice if that is a terminal.
func (env *Env) ReadNewPassword() (string, error) { return env.ReadConfirmedSecret("new password") }

// ReadConfirmedSecret is [Env.ReadSecret] for a password, which a user on a terminal has to type twice.
func (env *Env) ReadConfirmedSecret(what string) (string, error) {
	password, err := env.ReadSecret(what)
	if _, tty := output.Terminal(env.Stdin); err != nil || !tty {
		return password, err
	}
	again, err := env.ReadSecret("password confirmation")
	if err == nil && again != password {
		err = errors.New("passwords do not match; nothing was changed")
	}
	return password, err
}

// secretLine decodes a secret. Spaces and all other characters are part of it.
func secretLine(what string, data []byte) (string, error) {
	data, err := textfile.Decode(data)
	if err != nil {
		return "", fmt.Errorf("read the %s from standard input: %w", what, err)
	}
	secret := strings.TrimRight(string(data), "\n")
	if strings.Contains(secret, "\n") {
		return "", fmt.Errorf("the %s on standard input must be a single line", what)
	}
	return secret, nil
}

// bytewise reads one byte at a time, so that buffering does not consume the next prompt's line.
type bytewise struct{ from io.Reader }

func (r bytewise) Read(p []byte) (int, error) { return r.from.Read(p[:min(1, len(p))]) }

// maxSecret is the maximum length of a secret's line, in bytes.
const maxSecret = 4 << 10

// disableEcho turns off the terminal's echo. term.ReadPassword is unsuitable: its read cannot be canceled, so Ctrl-C
// would not end the prompt.
func disableEcho(fd int) (restore func(), err error) {
	old, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err != nil {
		return nil, fmt.Errorf("read terminal settings: %w", err)
	}
	noEcho := *old
	noEcho.Lflag &^= unix.ECHO
	if err := unix.IoctlSetTermios(fd, unix.TCSETS, &noEcho); err != nil {
		return nil, fmt.Errorf("disable terminal echo: %w", err)
	}
	return func() { _ = unix.IoctlSetTermios(fd, unix.TCSETS, old) }, nil
}

// maxPassword is more than any BMC accepts.
const maxPassword = 1024

// ReadPassword reads all of standard input as a password. command is the command line to suggest if the input is empty.
func (env *Env) ReadPassword(command string) (string, error) {
	b, err := io.ReadAll(io.LimitReader(env.Stdin, maxPassword+1))
	if err != nil {
		return "", fmt.Errorf("read the password from standard input: %w", err)
	}
	if len(b) > maxPassword {
		return "", fmt.Errorf("the password on standard input is longer than %d bytes; check the input", maxPassword)
	}
	secret, err := secretLine("password", b)
	if err == nil && secret == "" {
		return "", fmt.Errorf("no password on standard input; use %s … --password-stdin <FILE", command)
	}
	return secret, err
}
