package cephtest

import (
	"fmt"
	"os"
	"runtime"
	"syscall"
)

type localProcess struct {
	process *os.Process
	exited  chan struct{}
}

// Start implements Host. The process dies with this one, however that ends.
func (Local) Start(log string, argv ...string) (Process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	attr := &os.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []*os.File{null, out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL},
	}
	started := make(chan error)
	p := &localProcess{exited: make(chan struct{})}
	go func() {
		// The kernel sends Pdeathsig when the parent thread exits, so this thread waits for the process.
		runtime.LockOSThread()
		var err error
		p.process, err = os.StartProcess("/usr/bin/env", append([]string{"env"}, argv...), attr) // env searches PATH
		started <- err
		if err == nil {
			_, _ = p.process.Wait() // its log has the reason
		}
		close(p.exited)
	}()
	if err := <-started; err != nil {
		return nil, fmt.Errorf("start %s: %w", argv[0], err)
	}
	return p, nil
}

// Kill implements Process.
func (p *localProcess) Kill() {
	_ = p.process.Kill() // an error means that it has exited
	<-p.exited
}
