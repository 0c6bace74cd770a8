package storage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// ToolError is how a program failed that a driver ran.
type ToolError struct {
	Argv   []string
	Code   int    // that it ended with, -1 for a signal
	Stderr string // never empty
}

func (e *ToolError) Error() string {
	return strings.Join(e.Argv[:min(2, len(e.Argv))], " ") + ": " + e.Reason()
}

// Reason is what the program said first: some print their usage after it.
func (e *ToolError) Reason() string {
	first, _, _ := strings.Cut(e.Stderr, "\n")
	return strings.TrimSpace(first)
}

// Says reports whether it complained in one of these words.
func (e *ToolError) Says(texts ...string) bool {
	return slices.ContainsFunc(texts, func(t string) bool { return strings.Contains(e.Stderr, t) })
}

// NotRun reports whether err says that a program could not do its work at all, because it is missing, or lacks a library, or the node lacks memory.
func NotRun(err error) bool {
	var ended *ToolError
	const noExecution, noProgram = 126, 127
	switch {
	case err == nil, errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return false
	case errors.As(err, &ended):
		return ended.Code == noExecution || ended.Code == noProgram
	}
	return true
}

// drain is how long what a program did not read or write by its end may still take on the way.
const drain = 10 * time.Second

// Run runs a program to its end, in English. When ctx ends, it and all that it started are killed, and the error is that of ctx. One that ended badly gives a
// *ToolError, one that is not installed exec.ErrNotFound. The program's I/O counts as progress; see [WatchProcess].
func Run(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
	return run(ctx, (*exec.Cmd).Start, nil, in, out, argv)
}

// RunReporting is Run for a program that prints its progress to its standard error, of which progress gets a copy.
func RunReporting(ctx context.Context, progress io.Writer, argv ...string) error {
	return run(ctx, func(c *exec.Cmd) error {
		c.Stderr = io.MultiWriter(c.Stderr, progress)
		return c.Start()
	}, nil, nil, nil, argv)
}

// Convert runs `qemu-img convert` with options, from src to what QEMU calls the target. Of this node's files it can open src.Files and the target's, or what
// lies in them if they are directories: whoever writes another header into the source meanwhile gains none. Errors are those of [Run].
func Convert(ctx context.Context, out io.Writer, src Source, target string, files []string, options ...string) error {
	command := []string{"qemu-img", "convert"}
	if limit := Bandwidth(ctx); limit > 0 {
		command = append(command, "-r", strconv.FormatInt(limit, 10))
	}
	defer WatchDevice(ctx, target)()
	return src.run(ctx, out, files, slices.Concat(command, options, src.Reading(), []string{target})...)
}

// run runs a program that reads the source, and can open the files given besides.
func (s Source) run(ctx context.Context, out io.Writer, files []string, argv ...string) error {
	defer sys.HoldZvols(ctx, append([]string{s.File}, s.Files...)...)()
	if s.Format == Raw {
		return installed(Run(ctx, nil, out, argv...))
	}
	err := run(ctx, func(c *exec.Cmd) error { return sys.StartWithin(c, slices.Concat(s.Files, files)...) }, nil, nil, out, argv)
	if errors.Is(err, errors.ErrUnsupported) {
		err = Run(ctx, nil, out, argv...)
	}
	return installed(err)
}

// nobody is the user, and the group, that has no files.
const nobody = 65534

// RunAsNobody is Run for a program that needs no file of this node which not everybody may read: whatever it is made to open, there is nothing to win.
func RunAsNobody(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
	var user *syscall.Credential
	if os.Geteuid() == 0 { // others have few files anyhow, and cannot change who they are
		user = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return run(ctx, (*exec.Cmd).Start, user, in, out, argv)
}

func run(ctx context.Context, start func(*exec.Cmd) error, user *syscall.Credential, in io.Reader, out io.Writer, argv []string) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = "/", in, out, &stderr
	cmd.Env = append(cmd.Environ(), "LC_ALL=C") // errors are told apart by their words
	// In a session of its own a long copy weighs as much as a guest, and not as much as the agent (see sys.SetSessionNice).
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: user}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = drain
	err := start(cmd)
	if err == nil {
		stop := WatchProcess(ctx, cmd.Process.Pid)
		err = cmd.Wait()
		stop()
	}
	var ended *exec.ExitError
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
	case errors.As(err, &ended):
		return &ToolError{argv, ended.ExitCode(), cmp.Or(strings.TrimSpace(stderr.String()), err.Error())}
	}
	return fmt.Errorf("%s: %w", argv[0], err)
}
