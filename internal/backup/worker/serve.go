package worker

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"runtime/debug"
	"sync"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/storage"
)

const (
	// reportEvery is the shortest time between two messages of one kind that report progress.
	reportEvery = 200 * time.Millisecond
	// softMemoryLimit makes the garbage collector keep the worker and its child processes below 256 MiB.
	softMemoryLimit = 160 << 20
)

// Serve is the worker process: it runs the operation that a [Process] sends, and returns when that has ended. After
// in is closed it waits only briefly for the operation to clean up, so the caller must then exit.
func Serve(ctx context.Context, in io.Reader, out io.Writer) error {
	signal.Ignore(syscall.SIGPIPE) // without the Sauh node agent, the operation still removes its temporary files
	debug.SetMemoryLimit(softMemoryLimit)
	var r request
	input := json.NewDecoder(in)
	if err := input.Decode(&r); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	r.attach(func(fd uintptr, name string) *os.File {
		syscall.CloseOnExec(int(fd))
		return os.NewFile(fd, name)
	})
	to := &reporter{out: json.NewEncoder(out)}
	ctx, cancel := followAgent(ctx, input, to)
	defer cancel()
	ctx = storage.WithBandwidth(to.forwardReports(ctx), r.Bandwidth)
	ended := make(chan outcome, 1)
	go func() { ended <- r.run(ctx) }()
	select {
	case o := <-ended:
		return to.send(message{Outcome: &o})
	case <-ctx.Done():
	}
	select {
	case o := <-ended:
		return to.send(message{Outcome: &o})
	case <-time.After(cleanupTimeout):
		return context.Cause(ctx)
	}
}

func (r *request) run(ctx context.Context) (o outcome) {
	var (
		engine Local
		err    error
	)
	switch r.Op {
	case opInit:
		err = engine.Init(ctx, r.At)
	case opCheckPassword:
		err = engine.CheckPassword(ctx, r.At)
	case opChangePassword:
		err = engine.ChangePassword(ctx, r.At, r.Password)
	case opList:
		o.Infos, err = engine.List(ctx, r.At)
	case opBackup:
		o.Result, err = engine.Backup(ctx, r.At, r.Backup)
	case opManifest:
		o.Manifest, err = engine.Manifest(ctx, r.At, r.Name)
	case opRestore:
		err = engine.Restore(ctx, r.At, r.Name, r.Restore)
	case opAnnotate:
		err = engine.Annotate(ctx, r.At, r.Name, r.Annotation)
	case opDelete:
		err = engine.Delete(ctx, r.At, r.Names...)
	case opMaintain:
		err = engine.Maintain(ctx, r.At)
	case opBrowse:
		err = r.browse(ctx)
	default:
		err = fmt.Errorf("unknown operation %q", r.Op)
	}
	if err != nil {
		o.fail(err)
	}
	return o
}

// reporter writes the worker's messages.
type reporter struct {
	mu  sync.Mutex
	out *json.Encoder
	// lastProgress and lastStallReset are when the last messages with Progress and with Advanced, which resets the
	// stall timeout, were sent.
	lastProgress, lastStallReset time.Time
}

func (r *reporter) send(m message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch now := time.Now(); {
	case m.Phase != "":
		r.lastProgress = time.Time{}
	case m.Progress != nil:
		if now.Sub(r.lastProgress) < reportEvery && m.Progress.Done != m.Progress.Total {
			return nil
		}
		r.lastProgress = now
	case m.Advanced:
		if now.Sub(r.lastStallReset) < reportEvery {
			return nil
		}
		r.lastStallReset = now
	}
	return r.out.Encode(m)
}

// forwardReports returns a context whose log lines, phases and progress are sent to the agent. It ignores errors: if
// the agent is gone, the closed input cancels the operation.
func (r *reporter) forwardReports(ctx context.Context) context.Context {
	send := func(m message) { _ = r.send(m) }
	ctx = backup.WithLog(ctx, func(format string, args ...any) { send(message{Log: fmt.Sprintf(format, args...)}) })
	ctx = storage.WithPhases(ctx, func(phase string) { send(message{Phase: phase}) })
	ctx = storage.WithStallResetHook(ctx, func() { send(message{Advanced: true}) })
	return storage.WithProgress(ctx, func(done, total int64) { send(message{Progress: &progress{done, total}}) })
}
