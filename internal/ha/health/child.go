package health

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	core "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// exitTimeout is how long Close waits for a child to exit, first after closing its input and again after killing it. A
// child that is not blocked exits within milliseconds.
const exitTimeout = time.Second

// Child probes a storage in a child process, which it starts on demand. Create it with [NewChild]. Probe and Close must
// be called from one goroutine.
type Child struct {
	command []string
	lock    string
	running *process
}

// process is a running child.
type process struct {
	os        *os.Process
	pidfd     *sys.PidFD
	in        *os.File
	out       *os.File
	responses chan string // closed when the child's output ends
	wg        sync.WaitGroup
}

// NewChild returns a Child that runs command, which must call [Serve]. lock is the path of a lock file specific to this
// storage. Its directory is created if necessary.
func NewChild(command []string, lock string) *Child { return &Child{command: command, lock: lock} }

// Probe requests one probe and returns nil if the storage is healthy. If the storage hangs, it blocks until ctx is
// done. The request is then still outstanding, and only Close may be called.
func (c *Child) Probe(ctx context.Context) error {
	if c.running == nil {
		p, err := start(c.command, c.lock)
		if err != nil {
			return err
		}
		c.running = p
	}
	if _, err := c.running.in.WriteString(probeRequest + "\n"); err != nil {
		return c.exited(err)
	}
	select {
	case line, ok := <-c.running.responses:
		if !ok {
			return c.exited(errors.New("it closed its output"))
		}
		return parseResponse(line)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// exited closes a child that can no longer be used, and returns the error for the probe.
func (c *Child) exited(err error) error {
	return errors.Join(inconclusive("query the probe process, which has exited", err), c.Close())
}

// inconclusive wraps a local error that occurred before the storage was accessed.
func inconclusive(what string, err error) error {
	return fmt.Errorf("%w: %s: %w", core.ErrNotProbed, what, err)
}

// Close tells the child to exit, and kills it after a second. It returns model.ErrBusy if the child is still blocked on
// its storage a second later. The child, or a program that it started, then keeps holding the lock, so no second child
// can start. Close is idempotent.
func (c *Child) Close() error {
	p := c.running
	if p == nil {
		return nil
	}
	c.running = nil
	_ = p.in.Close()
	exited := p.waitExit(exitTimeout) // lets it stop the programs that it started
	if !exited {
		_ = p.os.Kill()
		exited = p.waitExit(exitTimeout)
	}
	_ = p.pidfd.Close()
	_ = p.out.Close() // stops the reader
	p.wg.Wait()
	if !exited {
		pid := p.os.Pid
		return errors.Join(model.Errorf(model.ErrBusy, "process %d is blocked on storage I/O", pid), p.os.Release())
	}
	_, err := p.os.Wait() // returns at once; the exit status is irrelevant
	return err
}

// waitExit reports whether the process exits within limit.
func (p *process) waitExit(limit time.Duration) bool {
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for timeout := time.After(limit); !p.pidfd.Ended(); {
		select {
		case <-tick.C:
		case <-timeout:
			return false
		}
	}
	return true
}

// start runs command. The child inherits the lock, and so holds it for its lifetime even if this process dies.
func start(command []string, lock string) (_ *process, err error) {
	if err := os.MkdirAll(filepath.Dir(lock), 0o700); err != nil {
		return nil, inconclusive("start the probe", err)
	}
	lockFile, err := sys.TryLockFile(lock)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, model.Errorf(model.ErrUnavailable,
			"a probe process started by a previous agent is still blocked (%s is locked)", lock)
	} else if err != nil {
		return nil, inconclusive("start the probe", err)
	}
	defer lockFile.Close()
	childIn, in, err := os.Pipe()
	if err != nil {
		return nil, inconclusive("start the probe", err)
	}
	defer childIn.Close()
	out, childOut, err := os.Pipe()
	if err != nil {
		in.Close()
		return nil, inconclusive("start the probe", err)
	}
	defer childOut.Close()
	proc, err := os.StartProcess(command[0], command, &os.ProcAttr{
		Dir: "/", Env: os.Environ(), Files: []*os.File{childIn, childOut, os.Stderr, lockFile},
		Sys: &syscall.SysProcAttr{Setsid: true}, // terminal signals for this process must not reach the probe
	})
	if err != nil {
		return nil, errors.Join(inconclusive("start the probe", err), in.Close(), out.Close())
	}
	pidfd, err := sys.OpenPidFD(proc.Pid)
	if err != nil { // an unreaped child always exists, so the machine is out of descriptors
		_ = proc.Kill()
		return nil, errors.Join(inconclusive("start the probe", err), in.Close(), out.Close(), proc.Release())
	}
	p := &process{os: proc, pidfd: pidfd, in: in, out: out, responses: make(chan string, 1)}
	p.wg.Go(func() {
		defer close(p.responses)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			select {
			case p.responses <- lines.Text():
			default: // a second response to one request violates the protocol
				return
			}
		}
	})
	return p, nil
}
