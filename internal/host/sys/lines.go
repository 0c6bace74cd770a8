//go:build linux

package sys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxLine is the number of bytes kept of a line, and maxLines the number of lines.
	maxLine, maxLines = 1000, 1000
)

// Lines runs argv and calls onLine with each line of its standard output and error. It does not wait for processes that
// argv leaves in the background. When ctx is done, it kills the process group and returns the context's error. A
// nonzero exit status is an error.
func Lines(ctx context.Context, onLine func(line string), argv ...string) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	out := &lineWriter{onLine: onLine}
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("%s: %w", argv[0], err)
	}
	defer r.Close()
	defer w.Close()
	cmd.Stdout, cmd.Stderr = w, w
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(out, r) }) // until the deadline below
	err = cmd.Run()
	// A background process may hold the pipe open, so only what the pipe contains now is still read.
	_ = r.SetReadDeadline(time.Now())
	reading.Wait()
	_ = r.SetReadDeadline(time.Time{})
	_, _ = io.CopyN(out, r, unread(r))
	out.flush()
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
	case errors.Is(err, exec.ErrNotFound):
		return fmt.Errorf("%s: %w", argv[0], ErrNoProgram)
	}
	return fmt.Errorf("%s: %w", argv[0], err)
}

// unread returns the number of bytes in a pipe, 0 if that is unknown.
func unread(pipe *os.File) int64 {
	var n uint32
	if raw, err := pipe.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetUint32(int(fd), unix.TIOCINQ) })
	}
	return int64(n)
}

// lineWriter splits its input into lines.
type lineWriter struct {
	onLine func(string)
	rest   []byte
	count  int
}

func (w *lineWriter) Write(p []byte) (int, error) {
	for part := range bytes.Lines(p) {
		if room := maxLine - len(w.rest); room > 0 {
			w.rest = append(w.rest, part[:min(room, len(part))]...)
		}
		if part[len(part)-1] == '\n' {
			w.flush()
		}
	}
	return len(p), nil
}

func (w *lineWriter) flush() {
	line := bytes.TrimRight(w.rest, "\r\n")
	w.rest = w.rest[:0]
	if len(line) == 0 || w.count > maxLines {
		return
	}
	if w.count++; w.count > maxLines {
		line = []byte("… (further output discarded)")
	}
	w.onLine(string(line))
}
