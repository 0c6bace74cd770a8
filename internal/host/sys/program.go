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

// maxStderr is how much of a program's complaint goes into an error.
const maxStderr = 500

// Output runs argv to its end and returns what it wrote to its standard output. When ctx ends, it and all that it
// started are killed, and the error is that of ctx. A status other than 0 is an error with what it wrote to standard error.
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
	var out, complaint bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = input, &out, &complaint
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	// A child that left the group may hold the pipes; nobody waits for it longer than a busy machine takes to read them.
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
	text := strings.TrimSpace(complaint.String())
	if len(text) > maxStderr {
		text = text[:maxStderr]
	}
	return nil, fmt.Errorf("%s: %w: %s", strings.Join(argv, " "), err, text)
}
