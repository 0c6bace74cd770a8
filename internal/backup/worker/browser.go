package worker

import (
	"bufio"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/archive"
	"sauh.dev/sauh/internal/backup/files"
	"sauh.dev/sauh/internal/backup/guestfs"
	"sauh.dev/sauh/internal/backup/repo"
	"sauh.dev/sauh/internal/storage"
)

// frameSize is the unit in which a download is passed on.
const frameSize = 64 << 10

// Browse opens a backup for reading single files. The browser works until ctx ends or it is closed.
func (Local) Browse(
	ctx context.Context, at backup.Location, name string, o backup.BrowseOptions,
) (backup.Browser, error) {
	if at.Repository == nil {
		a, err := archive.OpenFiles(at.Dump, name)
		if err != nil {
			return nil, err
		}
		return files.New(files.Indexed(a)), nil
	}
	content, err := repo.OpenContent(ctx, *at.Repository, name)
	if err != nil {
		return nil, err
	}
	if content.Files != nil {
		return repositoryBrowser{files.New(files.Indexed(content.Files)), content}, nil
	}
	if err := guestfs.Installed(); err != nil {
		return nil, errors.Join(err, content.Close())
	}
	return repositoryBrowser{files.New(guestfs.Open(content.Disks, o)), content}, nil
}

type repositoryBrowser struct {
	backup.Browser
	repository io.Closer
}

func (b repositoryBrowser) Close() error { return errors.Join(b.Browser.Close(), b.repository.Close()) }

// browse is the worker's side of [Process.Browse].
func (r *request) browse(ctx context.Context) error {
	control, err := unixConn(r.control)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = control.Close() })()
	b, err := Local{}.Browse(ctx, r.At, r.Name, r.Browse)
	if err != nil {
		return err
	}
	var calls sync.WaitGroup
	serving, cancel := context.WithCancel(ctx)
	for _, err = control.Write([]byte{0}); err == nil; {
		var conn net.Conn
		if conn, err = receiveSocket(control); err == nil {
			calls.Go(func() { serveCall(serving, b, conn) })
		}
	}
	cancel()
	calls.Wait()
	return errors.Join(cmp.Or(context.Cause(ctx), err), b.Close())
}

func receiveSocket(control *net.UnixConn) (net.Conn, error) {
	rights := make([]byte, unix.CmsgSpace(4))
	_, n, _, _, err := control.ReadMsgUnix(make([]byte, 1), rights)
	if err != nil {
		return nil, err
	}
	messages, err := unix.ParseSocketControlMessage(rights[:n])
	if err != nil || len(messages) != 1 {
		return nil, fmt.Errorf("receive a call: %w", cmp.Or(err, io.EOF))
	}
	fds, err := unix.ParseUnixRights(&messages[0])
	if err != nil {
		return nil, fmt.Errorf("receive a call: %w", err)
	}
	return unixConn(os.NewFile(uintptr(fds[0]), "call"))
}

// serveCall serves one call. If it cannot respond, the agent (Sauh's per-node service) has cancelled the call.
func serveCall(ctx context.Context, b backup.Browser, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	var c fileCall
	if gob.NewDecoder(conn).Decode(&c) != nil {
		return
	}
	go func() { // it ends when conn is closed
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	}()
	out := &frameWriter{to: gob.NewEncoder(conn)}
	ctx = storage.WithProgress(storage.WithStallResetHook(ctx, out.reportProgress),
		func(int64, int64) { out.reportProgress() })
	var (
		last = frame{Done: true}
		err  error
	)
	switch c.Method {
	case statFile:
		last.Entries = make([]backup.Entry, 1)
		last.Entries[0], err = b.Stat(ctx, c.Path)
	case listFiles:
		last.Entries, err = b.List(ctx, c.Path)
	case downloadFile:
		buffer := bufio.NewWriterSize(out, frameSize)
		if err = b.Download(ctx, c.Path, c.Format, buffer); err == nil {
			err = buffer.Flush()
		}
	}
	if err != nil {
		var o outcome
		o.fail(err)
		last.Error, last.Kinds = o.Error, o.Kinds
	}
	_ = out.send(last)
}

// frameWriter is safe for concurrent use.
type frameWriter struct {
	mu   sync.Mutex
	to   *gob.Encoder
	sent time.Time
}

func (w *frameWriter) send(f frame) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !f.Done && len(f.Data) == 0 && time.Since(w.sent) < reportEvery {
		return nil
	}
	w.sent = time.Now()
	return w.to.Encode(f)
}

func (w *frameWriter) reportProgress() { _ = w.send(frame{}) }

func (w *frameWriter) Write(p []byte) (int, error) {
	if err := w.send(frame{Data: p}); err != nil {
		return 0, err
	}
	return len(p), nil
}
