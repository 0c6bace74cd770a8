package guestfs

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

const (
	// maxLine is below the size of guestfish's line buffer, because guestfish would run the rest of a longer line as a
	// command.
	maxLine = 8000
	// maxOutput and maxMessage bound what is kept of a command's output and error, in bytes.
	maxOutput, maxMessage = 32 << 20, 16 << 10
)

// commandError is the failure of one command, after which the appliance still works.
type commandError string

func (e commandError) Error() string { return string(e) }

// quote makes guestfish read any text as one literal argument.
func quote(text string) string {
	out := []byte{'"'}
	for _, b := range []byte(text) {
		if b < ' ' || b == '"' || b == '\\' {
			out = fmt.Appendf(out, `\x%02x`, b)
		} else {
			out = append(out, b)
		}
	}
	return string(append(out, '"'))
}

// run runs a guestfish command in the appliance (libguestfs's helper VM), and passes its output to w. After any error
// but a commandError or model.ErrInvalid, the appliance is closed.
func (a *appliance) run(ctx context.Context, w io.Writer, argv ...string) error {
	var line strings.Builder
	line.WriteString("-" + argv[0]) // with the dash, guestfish continues after an error
	for _, arg := range argv[1:] {
		line.WriteString(" " + quote(arg))
	}
	if len(line.String()) > maxLine || strings.Contains(line.String(), `\x00`) {
		return model.Errorf(model.ErrInvalid, "the path is too long or invalid; download a directory above it")
	}
	stop := a.watch(ctx)
	_, err := fmt.Fprintf(a.input, "%s\necho %s\n", line.String(), a.delimiter)
	if err == nil {
		err = a.copyOutput(w)
	}
	cause, message := stop(), a.takeMessage()
	storage.ResetStallTimeout(ctx)
	if errors.Is(err, errExited) {
		err = model.Errorf(model.ErrUnavailable, "guestfish has exited (%s); check the node's memory, and retry",
			cmp.Or(message, "no message"))
	}
	if err = cmp.Or(cause, err); err != nil {
		a.close()
		return err
	}
	if message != "" {
		return commandError(message)
	}
	return nil
}

// watch reports disk reads as progress. It kills the appliance when ctx ends, or when a read fails, which the
// appliance's kernel could otherwise report as a missing file or file system. stop returns the cause, or nil.
func (a *appliance) watch(ctx context.Context) (stop func() error) {
	done, result := make(chan struct{}), make(chan error)
	go func() {
		var cause error
		for cause == nil {
			select {
			case <-a.activity:
				storage.ResetStallTimeout(ctx)
			case cause = <-a.failure:
			case <-ctx.Done():
				cause = context.Cause(ctx)
			case <-done:
				if len(a.failure) == 0 {
					result <- nil
					return
				}
			}
		}
		a.kill()
		result <- cause
	}()
	return func() error {
		close(done)
		return <-result
	}
}

var errExited = errors.New("guestfish has exited")

// copyOutput copies a command's output to w, up to the delimiter.
func (a *appliance) copyOutput(w io.Writer) error {
	delimiter := []byte(a.delimiter + "\n")
	for {
		if _, err := a.reader.Peek(len(delimiter)); err != nil {
			return errExited
		}
		buffered, _ := a.reader.Peek(a.reader.Buffered())
		data, _, found := bytes.Cut(buffered, delimiter)
		used := len(data) + len(delimiter)
		if !found { // the last bytes may be the start of the delimiter
			used = len(buffered) - len(delimiter) + 1
			data = data[:used]
		}
		if _, err := w.Write(data); err != nil {
			return err
		}
		if _, err := a.reader.Discard(used); err != nil || found {
			return err
		}
	}
}

// takeMessage returns the errors since its last call, as one printable line.
func (a *appliance) takeMessage() string {
	data := make([]byte, maxMessage)
	n, _ := a.messages.ReadAt(data, 0) // the file is in memory, so the only error is the expected short read
	_ = a.messages.Truncate(0)
	_, _ = a.messages.Seek(0, io.SeekStart) // guestfish shares the offset
	var words []string
	for line := range strings.Lines(string(data[:n])) {
		if !strings.HasPrefix(line, "libguestfs: warning: ") {
			words = append(words, strings.FieldsFunc(strings.TrimPrefix(line,
				"libguestfs: error: "), func(r rune) bool {
				return r == ' ' || !unicode.IsPrint(r)
			})...)
		}
	}
	return strings.ToValidUTF8(strings.Join(words, " "), "?")
}

// text returns a command's output.
func (a *appliance) text(ctx context.Context, argv ...string) (string, error) {
	var out boundedBuffer
	err := a.run(ctx, &out, argv...)
	return string(out), err
}

var errLongOutput = errors.New("the appliance's response is too long")

type boundedBuffer []byte

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if len(*b)+len(p) > maxOutput {
		return 0, errLongOutput
	}
	*b = append(*b, p...)
	return len(p), nil
}
