package worker

import (
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

// A worker that browses a backup runs until it is cancelled. For each call of the backup.Browser, the agent (Sauh's
// per-node service) sends one end of a new socket pair over the control socket, writes a fileCall to the other end, and
// reads frames until one has Done set. Closing the socket cancels the call. The encoding is gob, because JSON alters
// names that are not UTF-8.

type fileMethod int

const (
	statFile fileMethod = iota
	listFiles
	downloadFile
)

type fileCall struct {
	Method fileMethod
	Path   string
	Format backup.Packing
}

// frame is a part of a response. An empty one reports progress.
type frame struct {
	Data    []byte
	Entries []backup.Entry
	Done    bool
	// Error and Kinds have the same meaning as in outcome.
	Error string
	Kinds []string
}

// Browse starts a worker that reads single files of a backup. It returns when the backup is open. The worker runs
// until ctx ends or the browser is closed.
func (p Process) Browse(
	ctx context.Context, at backup.Location, name string, o backup.BrowseOptions,
) (backup.Browser, error) {
	control, workerEnd, err := socketPair()
	if err != nil {
		return nil, err
	}
	if o.Cgroup = p.Cgroup; p.Cgroup != "" {
		if err := os.MkdirAll(p.Cgroup, 0o755); err != nil {
			return nil, errors.Join(err, control.Close(), workerEnd.Close())
		}
	}
	opening, stop := storage.WithStallTimeout(ctx, cmp.Or(p.Stall, storage.StallTimeout))
	defer stop()
	ctx, cancel := context.WithCancel(storage.WithStallResetHook(ctx, func() { storage.ResetStallTimeout(opening) }))
	defer context.AfterFunc(opening, cancel)()
	b := &remoteBrowser{control: control, cancel: cancel, ended: make(chan struct{})}
	p.Stall = math.MaxInt64 // an idle worker makes no progress, and the callers limit each call
	go func() {
		_, b.err = p.call(ctx, request{Op: opBrowse, At: at, Name: name, Browse: o, control: workerEnd})
		close(b.ended)
		workerEnd.Close() // this fails the calls that the worker has not received
	}()
	if _, err := control.Read(make([]byte, 1)); err != nil { // the worker sends one byte when it is ready
		_ = b.Close()
		if errors.Is(context.Cause(opening), model.ErrUnavailable) {
			return nil, storage.Unreachablef(
				"backup storage %s is not responding; check its disk or server and the network", at.Storage,
			)
		}
		return nil, cmp.Or(b.err, err)
	}
	return b, nil
}

func socketPair() (ours *net.UnixConn, workerEnd *os.File, err error) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("create a socket pair: %w", err)
	}
	workerEnd = os.NewFile(uintptr(fds[1]), "socket")
	if ours, err = unixConn(os.NewFile(uintptr(fds[0]), "socket")); err != nil {
		workerEnd.Close()
	}
	return ours, workerEnd, err
}

// unixConn converts f to a connection, and closes f.
func unixConn(f *os.File) (*net.UnixConn, error) {
	defer f.Close()
	conn, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	return conn.(*net.UnixConn), nil
}

// remoteBrowser is the agent's client of a browsing worker.
type remoteBrowser struct {
	control *net.UnixConn
	cancel  func()
	// ended is closed when the worker has ended; err is valid from then on.
	ended chan struct{}
	err   error
}

func (b *remoteBrowser) Close() error {
	b.cancel()
	<-b.ended
	return b.control.Close()
}

func (b *remoteBrowser) Stat(ctx context.Context, path string) (backup.Entry, error) {
	entries, err := b.call(ctx, fileCall{Method: statFile, Path: path}, io.Discard)
	if err != nil {
		return backup.Entry{}, err
	}
	return entries[0], nil
}

func (b *remoteBrowser) List(ctx context.Context, path string) ([]backup.Entry, error) {
	return b.call(ctx, fileCall{Method: listFiles, Path: path}, io.Discard)
}

func (b *remoteBrowser) Download(ctx context.Context, path string, format backup.Packing, w io.Writer) error {
	_, err := b.call(ctx, fileCall{Method: downloadFile, Path: path, Format: format}, w)
	return err
}

func (b *remoteBrowser) call(ctx context.Context, c fileCall, w io.Writer) ([]backup.Entry, error) {
	conn, workerEnd, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	_, _, err = b.control.WriteMsgUnix([]byte{0}, unix.UnixRights(int(workerEnd.Fd())), nil)
	workerEnd.Close()
	if err == nil {
		err = gob.NewEncoder(conn).Encode(c)
	}
	for frames := gob.NewDecoder(conn); err == nil; {
		var f frame
		if err = frames.Decode(&f); err != nil {
			break
		}
		if storage.ResetStallTimeout(ctx); f.Done {
			return f.Entries, (&outcome{Error: f.Error, Kinds: f.Kinds}).err()
		}
		if len(f.Data) > 0 {
			if _, err := w.Write(f.Data); err != nil {
				return nil, err
			}
		}
	}
	// The worker answers every call that is not cancelled, unless it ends.
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-b.ended:
		if err = b.err; err == nil || errors.Is(err, context.Canceled) {
			err = model.Errorf(model.ErrUnavailable, "the backup has been closed; retry")
		}
		return nil, &workerError{text: err.Error(), kinds: []error{backup.ErrClosed, err}}
	}
}
