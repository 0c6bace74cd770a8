//go:build linux

package sys

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"syscall"
	"time"
)

// ErrNoProgram means that a program is not installed.
var ErrNoProgram = errors.New("the program is not installed")

// maxStderr is the number of bytes of a program's error output that an error includes.
const maxStderr = 500

// Output runs argv and returns its standard output. When ctx is done, it kills the process group and returns the
// context's error. A nonzero exit status is an error that includes the program's standard error.
func Output(ctx context.Context, argv ...string) ([]byte, error) {
	return OutputWithInput(ctx, nil, argv...)
}

// OutputWithInput is [Output] for a program that reads its standard input.
func OutputWithInput(ctx context.Context, input io.Reader, argv ...string) ([]byte, error) {
	return output(ctx, input, nil, argv)
}

// OutputWithEnv is [Output] with further NAME=VALUE settings. Unlike arguments, other users cannot see them, and errors
// do not repeat them.
func OutputWithEnv(ctx context.Context, env []string, argv ...string) ([]byte, error) {
	return output(ctx, nil, env, argv)
}

func output(ctx context.Context, input io.Reader, env, argv []string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(cmd.Environ(), env...)
	var out, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, &out, &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	// A child that left the process group may hold the pipes open. Wait only as long as a busy machine needs to drain
	// them.
	cmd.WaitDelay = 2 * time.Second
	err := cmd.Run()
	switch {
	case err == nil:
		return out.Bytes(), nil
	case ctx.Err() != nil:
		return nil, fmt.Errorf("%s: %w", argv[0], context.Cause(ctx))
	case errors.Is(err, exec.ErrNotFound):
		return nil, fmt.Errorf("%s: %w", argv[0], ErrNoProgram)
	}
	text := strings.TrimSpace(stderr.String())
	if len(text) > maxStderr {
		text = text[:maxStderr]
	}
	return nil, fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, text)
}
