package worker

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// cleanupTimeout is how long a cancelled worker may take to remove its temporary files. It is short because HA waits
// for a backup that it interrupts. The next backup removes what is left.
const cleanupTimeout = 2 * time.Second

// Process runs each operation in a child process.
type Process struct {
	// Command runs [Serve] on its standard input and output.
	Command []string
	// Cgroup is a directory that is created for the workers. If it is "", they stay in the cgroup of this process.
	Cgroup string
	// Stall is how long an operation may make no progress before it fails. 0 selects storage.StallTimeout.
	Stall time.Duration
	// Refresh, if set, updates a location before each operation. A password can change while a job of hours runs.
	Refresh func(backup.Location) backup.Location
}

var _ backup.Engine = Process{}

// Init implements backup.Engine.
func (p Process) Init(ctx context.Context, at backup.Location) error {
	_, err := p.call(ctx, request{Op: opInit, At: at})
	return err
}

// CheckPassword implements backup.Engine.
func (p Process) CheckPassword(ctx context.Context, at backup.Location) error {
	_, err := p.call(ctx, request{Op: opCheckPassword, At: at})
	return err
}

// ChangePassword implements backup.Engine.
func (p Process) ChangePassword(ctx context.Context, at backup.Location, password string) error {
	_, err := p.call(ctx, request{Op: opChangePassword, At: at, Password: password})
	return err
}

// List implements backup.Engine.
func (p Process) List(ctx context.Context, at backup.Location) ([]backup.Info, error) {
	o, err := p.call(ctx, request{Op: opList, At: at})
	return o.Infos, err
}

// Backup implements backup.Engine.
func (p Process) Backup(ctx context.Context, at backup.Location, r backup.Request) (backup.Result, error) {
	o, err := p.call(ctx, request{Op: opBackup, At: at, Backup: r})
	return o.Result, err
}

// Manifest implements backup.Engine.
func (p Process) Manifest(ctx context.Context, at backup.Location, name string) (backup.Manifest, error) {
	o, err := p.call(ctx, request{Op: opManifest, At: at, Name: name})
	return o.Manifest, err
}

// Restore implements backup.Engine.
func (p Process) Restore(ctx context.Context, at backup.Location, name string, r backup.RestoreRequest) error {
	_, err := p.call(ctx, request{Op: opRestore, At: at, Name: name, Restore: r})
	return err
}

// Annotate implements backup.Engine.
func (p Process) Annotate(ctx context.Context, at backup.Location, name string, a backup.Annotation) error {
	_, err := p.call(ctx, request{Op: opAnnotate, At: at, Name: name, Annotation: a})
	return err
}

// Delete implements backup.Engine.
func (p Process) Delete(ctx context.Context, at backup.Location, names ...string) error {
	_, err := p.call(ctx, request{Op: opDelete, At: at, Names: names})
	return err
}

// Maintain implements backup.Engine.
func (p Process) Maintain(ctx context.Context, at backup.Location) error {
	_, err := p.call(ctx, request{Op: opMaintain, At: at})
	return err
}

func (p Process) call(ctx context.Context, r request) (outcome, error) {
	if ctx.Err() != nil {
		return outcome{}, context.Cause(ctx)
	}
	r.Bandwidth = storage.Bandwidth(ctx)
	c, err := p.start(ctx, &r)
	if err != nil {
		return outcome{}, fmt.Errorf("start the backup worker: %w", err)
	}
	defer c.stop()
	limit := cmp.Or(p.Stall, storage.StallTimeout)
	stallCtx, stop := storage.WithStallTimeout(ctx, limit)
	defer stop()
	for {
		select {
		case m, ok := <-c.messages:
			if !ok {
				return outcome{}, c.exitError()
			}
			if m.Outcome != nil {
				return *m.Outcome, m.Outcome.err()
			}
			m.report(stallCtx)
			if m.Confirm {
				if err := c.confirm(stallCtx); err != nil {
					return c.cancel(err)
				}
			}
		case <-stallCtx.Done():
			if ctx.Err() != nil {
				return c.cancel(context.Cause(ctx))
			}
			target := "storage " + cmp.Or(r.At.Storage, r.At.Dump)
			if r.At.Stream != nil {
				target = "the other end of the pipe"
			}
			return c.cancel(model.Errorf(model.ErrUnavailable, "no progress for %s; check that %s and the guest's "+
				"storages respond", limit, target))
		}
	}
}

// child is a running worker.
type child struct {
	pid   int
	input *os.File
	// messages is closed at the end of the worker's output.
	messages chan message
	// exited is closed when the process has been reaped; exit and stderr are valid from then on.
	exited chan struct{}
	exit   error
	stderr prefixBuffer
}

func (p Process) start(ctx context.Context, r *request) (*child, error) {
	if p.Refresh != nil {
		r.At = p.Refresh(r.At)
	}
	workerEnd, input, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer workerEnd.Close()
	c := &child{input: input, messages: make(chan message), exited: make(chan struct{})}
	cmd := exec.Command(p.Command[0], p.Command[1:]...) //nolint:noctx // closing its input cancels it
	cmd.Dir, cmd.Stdin, cmd.Stderr, cmd.ExtraFiles = "/", workerEnd, &c.stderr, r.detach()
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // see storage.Run
	cmd.WaitDelay = time.Second
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		input.Close()
		return nil, err
	}
	c.pid = cmd.Process.Pid
	if r.Op == opBackup || r.Op == opRestore || r.Op == opBrowse || r.Op == opMaintain {
		lowerPriority(c.pid, p.Cgroup, ioPriority(ctx))
	}
	// Neither goroutine can be waited for: a process that is blocked on a hung mount survives even SIGKILL.
	go func() { _ = json.NewEncoder(input).Encode(r) }() // the worker reports a request that it cannot read
	go func() {
		c.read(out)
		c.exit = cmd.Wait()
		close(c.exited)
	}()
	return c, nil
}

func (c *child) read(out io.Reader) {
	defer close(c.messages)
	for decoder := json.NewDecoder(out); ; {
		var m message
		if decoder.Decode(&m) != nil {
			return
		}
		c.messages <- m
	}
}

// cancel asks the worker to end, and returns cause, unless the operation succeeds after all.
func (c *child) cancel(cause error) (outcome, error) {
	c.input.Close()
	for timeout := time.After(cleanupTimeout); ; {
		select {
		case m, ok := <-c.messages:
			if m.Outcome != nil && m.Outcome.Error == "" {
				return *m.Outcome, nil
			}
			if !ok || m.Outcome != nil {
				return outcome{}, cause
			}
		case <-timeout:
			return outcome{}, cause
		}
	}
}

// stop kills the worker, which has nothing left to do, with the processes in its group.
func (c *child) stop() {
	c.input.Close()
	select {
	case <-c.exited:
		return
	default:
	}
	_ = syscall.Kill(-c.pid, syscall.SIGKILL) // it may have exited just now
	go func() {
		for range c.messages { // lets the reader reach the end
		}
	}()
	select {
	case <-c.exited: // so its mounts and images are free
	case <-time.After(time.Second):
	}
}

// exitError describes why a worker has ended without sending an outcome.
func (c *child) exitError() error {
	c.stop()
	select {
	case <-c.exited:
		first, _, _ := strings.Cut(strings.TrimSpace(string(c.stderr)), "\n")
		return fmt.Errorf("the backup worker ended unexpectedly: %s", cmp.Or(first, fmt.Sprint(c.exit)))
	default:
		return model.Errorf(model.ErrUnavailable, "the backup worker stopped responding")
	}
}

// prefixBuffer keeps the beginning of what is written to it.
type prefixBuffer []byte

func (h *prefixBuffer) Write(p []byte) (int, error) {
	const limit = 4 << 10
	*h = append(*h, p[:min(len(p), limit-len(*h))]...)
	return len(p), nil
}
