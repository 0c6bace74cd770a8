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

// ToolError is the failure of a program that a driver ran.
type ToolError struct {
	Argv   []string
	Code   int    // exit code; -1 for a signal
	Stderr string // never empty
}

func (e *ToolError) Error() string {
	return strings.Join(e.Argv[:min(2, len(e.Argv))], " ") + ": " + e.Reason()
}

// Reason returns the first line of stderr; some programs print their usage after it.
func (e *ToolError) Reason() string {
	first, _, _ := strings.Cut(e.Stderr, "\n")
	return strings.TrimSpace(first)
}

// StderrContains reports whether stderr contains any of texts.
func (e *ToolError) StderrContains(texts ...string) bool {
	return slices.ContainsFunc(texts, func(t string) bool { return strings.Contains(e.Stderr, t) })
}

// FailedToStart reports whether err means that a program could not run at all, because the program or a library is
// missing, or the node is out of memory.
func FailedToStart(err error) bool {
	var toolErr *ToolError
	const noExecution, noProgram = 126, 127
	switch {
	case err == nil, errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled):
		return false
	case errors.As(err, &toolErr):
		return toolErr.Code == noExecution || toolErr.Code == noProgram
	}
	return true
}

// drainTimeout bounds the wait for a program's pipes after it has exited.
const drainTimeout = 10 * time.Second

// Run runs a program in the C locale and waits for it. When ctx ends, Run kills the program's process group and returns
// the context's error. It returns a *ToolError if the program fails, and exec.ErrNotFound if it is not installed. The
// program's I/O counts as progress; see [WatchProcess].
func Run(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
	return run(ctx, (*exec.Cmd).Start, nil, in, out, argv)
}

// RunReporting is Run for a program that prints its progress to stderr, which is copied to progress.
func RunReporting(ctx context.Context, progress io.Writer, argv ...string) error {
	return run(ctx, func(c *exec.Cmd) error {
		c.Stderr = io.MultiWriter(c.Stderr, progress)
		return c.Start()
	}, nil, nil, nil, argv)
}

// Convert runs `qemu-img convert` with options, from src to the QEMU file name target. The process can open only
// src.Files and files, including the contents of directories, so rewriting the source's header meanwhile exposes no
// other file. Errors are those of [Run].
func Convert(ctx context.Context, out io.Writer, src Source, target string, files []string, options ...string) error {
	command := []string{"qemu-img", "convert"}
	if limit := Bandwidth(ctx); limit > 0 {
		command = append(command, "-r", strconv.FormatInt(limit, 10))
	}
	defer WatchDevice(ctx, target)()
	return src.run(ctx, out, files, slices.Concat(command, options, src.ReadArgs(), []string{target})...)
}

// run runs a program that may open only the source and the given files.
func (s Source) run(ctx context.Context, out io.Writer, files []string, argv ...string) error {
	if s.Format == Subvolume {
		return ExplainSubvolume(s.File)
	}
	defer sys.HoldZvols(ctx, append([]string{s.File}, s.Files...)...)()
	if s.Format == Raw {
		return explainMissingQemuImg(Run(ctx, nil, out, argv...))
	}
	err := run(ctx, func(c *exec.Cmd) error {
		return sys.StartWithLandlock(c, slices.Concat(s.Files, files)...)
	}, nil, nil, out, argv)
	if errors.Is(err, errors.ErrUnsupported) {
		err = Run(ctx, nil, out, argv...)
	}
	return explainMissingQemuImg(err)
}

// nobody is the user and group ID that owns no files.
const nobody = 65534

// RunAsNobody is Run as the user nobody, for a program that needs only world-readable files. Tricking it into opening
// another file exposes nothing.
func RunAsNobody(ctx context.Context, in io.Reader, out io.Writer, argv ...string) error {
	var user *syscall.Credential
	if os.Geteuid() == 0 { // other users are unprivileged already, and cannot switch
		user = &syscall.Credential{Uid: nobody, Gid: nobody}
	}
	return run(ctx, (*exec.Cmd).Start, user, in, out, argv)
}

func run(
	ctx context.Context, start func(*exec.Cmd) error, user *syscall.Credential, in io.Reader, out io.Writer,
	argv []string,
) error {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	var stderr bytes.Buffer
	cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = "/", in, out, &stderr
	cmd.Env = append(cmd.Environ(), "LC_ALL=C") // errors are classified by their text
	// In its own session, a long copy gets the scheduling weight of a guest, not the Sauh node agent's (see
	// sys.SetSessionNice).
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: user}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	cmd.WaitDelay = drainTimeout
	err := start(cmd)
	if err == nil {
		stop := WatchProcess(ctx, cmd.Process.Pid)
		err = cmd.Wait()
		stop()
	}
	var exitErr *exec.ExitError
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
	case errors.As(err, &exitErr):
		return &ToolError{argv, exitErr.ExitCode(), cmp.Or(strings.TrimSpace(stderr.String()), err.Error())}
	}
	return fmt.Errorf("%s: %w", argv[0], err)
}
