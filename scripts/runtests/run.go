package main

import (
	"bufio"
	"context"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"
)

const (
	// quietInterval is how long the run may print nothing before it names the tests that are still running.
	quietInterval = 30 * time.Second
	// cleanupTimeout is how long an interrupted step may take to remove its lab, and how long a process that a test
	// leaked may keep the step's output open.
	cleanupTimeout = 30 * time.Second
)

// runSteps runs all steps, also after one has failed, so that one run shows every failure.
func runSteps(ctx context.Context, steps []step, r *report) {
	for i, s := range steps {
		r.begin(s, i+1, len(steps))
		err := runStep(ctx, s, r)
		if ctx.Err() != nil {
			r.end(context.Cause(ctx))
			return
		}
		r.end(err)
	}
}

func runStep(ctx context.Context, s step, r *report) error {
	cmd := exec.CommandContext(ctx, s.argv[0], s.argv[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	// The whole process group gets the interrupt: `go test` does not pass it on to the test binaries.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	cmd.WaitDelay = cleanupTimeout
	output, w := io.Pipe()
	cmd.Stdout, cmd.Stderr = w, w

	var err error
	go func() {
		err = cmd.Run()
		_ = w.Close()
	}()
	lines := make(chan string)
	go func() {
		defer close(lines)
		for in := bufio.NewReader(output); ; {
			line, err := in.ReadString('\n')
			if line != "" {
				lines <- line
			}
			if err != nil {
				return
			}
		}
	}()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case line, ok := <-lines:
			if !ok {
				return err
			}
			r.line(line)
		case <-tick.C:
			r.remind(quietInterval)
		}
	}
}
