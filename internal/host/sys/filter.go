package sys

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"sync"
)

// Filter starts a program that reads input, and returns its standard output. If the program fails, the last Read
// returns its error message in place of io.EOF. Close kills the program and waits for it. Errors: [ErrNoProgram].
func Filter(ctx context.Context, input io.Reader, argv ...string) (io.ReadCloser, error) {
	f := &filterOutput{cmd: exec.CommandContext(ctx, argv[0], argv[1:]...)}
	f.cmd.Stdin, f.cmd.Stderr = input, &f.stderr
	var err error
	if f.stdout, err = f.cmd.StdoutPipe(); err != nil {
		return nil, err
	}
	if err := f.cmd.Start(); errors.Is(err, exec.ErrNotFound) {
		return nil, fmt.Errorf("%s: %w", argv[0], ErrNoProgram)
	} else if err != nil {
		return nil, err
	}
	f.wait = sync.OnceValue(f.cmd.Wait)
	return f, nil
}

type filterOutput struct {
	cmd    *exec.Cmd
	stdout io.Reader
	stderr firstBytes
	wait   func() error
	end    error // the result of every Read after the program has exited
}

func (f *filterOutput) Read(p []byte) (int, error) {
	if f.end != nil {
		return 0, f.end
	}
	n, err := f.stdout.Read(p)
	if errors.Is(err, io.EOF) {
		if failed := f.wait(); failed != nil {
			err = fmt.Errorf("%s: %w: %s", f.cmd.Args[0], failed, strings.Join(strings.Fields(string(f.stderr)), " "))
		}
		f.end = err
	}
	return n, err
}

func (f *filterOutput) Close() error {
	_ = f.cmd.Process.Kill() // it may have exited
	_ = f.wait()
	return nil
}

// firstBytes keeps the start of a program's error output.
type firstBytes []byte

func (b *firstBytes) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), maxStderr-len(*b))]...)
	return len(p), nil
}
