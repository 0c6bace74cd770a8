package archive

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/tree"
	"sauh.dev/sauh/internal/backup/vma"
	"sauh.dev/sauh/internal/core/model"
)

// withheldBytes is the size of the stream's tail, which is sent only after the backup has succeeded.
const withheldBytes = 64 << 10

// Stream is one archive in a pipe. Its methods are those of backup.Target, and ignore names.
type Stream struct {
	Pipe io.ReadWriter
	// Head is what has already been read from Pipe.
	Head []byte
}

// Write writes an archive to Pipe. If it fails, the stream is truncated, so that it cannot be restored.
func (s Stream) Write(ctx context.Context, src backup.Source, o backup.WriteOptions) (backup.Result, error) {
	n, err := newName(src.Manifest, o.Compression)
	if err := cmp.Or(err, checkSource(src)); err != nil {
		return backup.Result{}, err
	}
	out := &delayedWriter{to: s.Pipe}
	read, err := encode(ctx, out, src, o)
	if err = cmp.Or(context.Cause(ctx), out.err, err); err == nil {
		err = backup.Confirm(ctx)
	}
	if err == nil {
		err = out.send(out.held.Len())
	}
	if err != nil {
		return backup.Result{}, err
	}
	info := backup.Info{Type: n.typ, VMID: n.vmid, Time: n.time, Format: n.format, Size: out.sent}
	return backup.Result{Info: info, Read: read, Stored: out.sent}, nil
}

// delayedWriter holds back the last bytes that it was given.
type delayedWriter struct {
	to   io.Writer
	held bytes.Buffer
	sent int64
	// err is the first write error. It takes precedence over the compressor's error, which it has caused.
	err error
}

func (w *delayedWriter) Write(p []byte) (int, error) {
	w.held.Write(p)
	if err := w.send(w.held.Len() - withheldBytes); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (w *delayedWriter) send(n int) error {
	if w.err != nil || n <= 0 {
		return w.err
	}
	w.sent += int64(n)
	if _, err := w.to.Write(w.held.Next(n)); err != nil {
		w.err = model.Errorf(model.ErrUnavailable, "the archive on standard output is incomplete: its reader has ended")
	}
	return w.err
}

func streamEntry(typ backup.Type) entry {
	return entry{file: "on standard input", typ: typ}
}

// Manifest reads only Head. It detects the type from the content, and does not know the guest's ID.
func (s Stream) Manifest(ctx context.Context, _ string) (m backup.Manifest, err error) {
	err = decode(ctx, streamEntry(backup.VM), bytes.NewReader(s.Head), func(plain *plainReader) error {
		start, err := io.ReadAll(io.LimitReader(plain, int64(len(vma.Magic))))
		if err != nil {
			return err
		}
		all := io.MultiReader(bytes.NewReader(start), plain)
		if string(start) != vma.Magic {
			m.Type = backup.Container
			m.Files, err = tree.Files(all)
			return err
		}
		r, err := vma.NewReader(all)
		if err == nil {
			m = backup.Manifest{Type: backup.VM, Time: r.Time, Files: r.Files, Disks: vmDisks(r.Header)}
		}
		return err
	})
	return m, err
}

// Read consumes the stream. It is a container's if dst has a tree, and otherwise a VM's.
func (s Stream) Read(ctx context.Context, _ string, dst backup.Destination) error {
	a := streamEntry(backup.VM)
	if dst.Tree != nil {
		a.typ = backup.Container
	}
	err := decode(ctx, a, io.MultiReader(bytes.NewReader(s.Head), s.Pipe), func(plain *plainReader) (err error) {
		if dst.Tree != nil {
			err = tree.Extract(ctx, plain, dst.Tree)
		} else {
			err = readVM(ctx, plain, dst.Disks)
		}
		if err != nil {
			return err
		}
		if _, err := io.Copy(io.Discard, plain); err != nil { // a compressor's checksum is at the end
			return fmt.Errorf("read the end of the archive: %w", err)
		}
		return nil
	})
	return cmp.Or(context.Cause(ctx), err)
}
