package main

import (
	"bufio"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"
)

const (
	// quietInterval is how long the run may print nothing before it names the tests that are still running.
	quietInterval = 30 * time.Second
	// cleanupTimeout is how long an interrupted step may take to remove its test cluster, and how long a process that a
	// test leaked may keep the step's output open.
	cleanupTimeout = 30 * time.Second
)

// errOutOfTime ends a run that has used its time budget. It is not a failure.
var errOutOfTime = errors.New("the time budget is used up")

// runSteps runs all steps, also after one has failed, so that one run shows every failure. Background steps run in
// their order beside the next other step. It returns the steps that began.
func runSteps(ctx context.Context, steps []step, r *report) []*progress {
	var (
		mu         sync.Mutex // guards r and ran
		ran        []*progress
		background []step
	)
	run := func(steps ...step) {
		for _, s := range steps {
			mu.Lock()
			p := r.begin(s)
			ran = append(ran, p)
			mu.Unlock()
			err := runStep(ctx, p, &mu)
			mu.Lock()
			if ctx.Err() != nil {
				err = context.Cause(ctx)
			}
			p.end(err)
			mu.Unlock()
			if ctx.Err() != nil {
				return
			}
		}
	}
	for i, s := range steps {
		if s.background && i < len(steps)-1 {
			background = append(background, s)
			continue
		}
		var wg sync.WaitGroup
		wg.Go(func() { run(background...) })
		run(s)
		wg.Wait()
		if background = nil; ctx.Err() != nil {
			break
		}
	}
	return ran
}

func runStep(ctx context.Context, p *progress, mu *sync.Mutex) error {
	s := p.step
	if s.background {
		// With autogroups, the scheduler weighs sessions against each other, and nice counts only within one.
		const lowest = `{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"`
		s.argv = append([]string{"sh", "-c", lowest, "sh"}, s.argv...)
	}
	cmd := exec.CommandContext(ctx, s.argv[0], s.argv[1:]...)
	cmd.Env = append(os.Environ(), s.env...)
	// The whole process group gets the interrupt: `go test` does not pass it on to the test binaries.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !s.background, Setsid: s.background}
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
			mu.Lock()
			p.stopping = errors.Is(context.Cause(ctx), errOutOfTime)
			p.line(line)
			mu.Unlock()
		case <-tick.C:
			mu.Lock()
			p.printRunning(quietInterval)
			mu.Unlock()
		}
	}
}
