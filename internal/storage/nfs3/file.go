package nfs3

import (
	"context"
	"io"
)

// File reads and writes a file's content at explicit offsets. Data is durable on the server when WriteAt returns.
type File struct {
	fs   *FS
	ctx  context.Context //nolint:containedctx // io.ReaderAt takes no context
	at   handle
	name string
}

// Open returns a file whose calls end with ctx. It need not be closed. Errors: fs.ErrNotExist.
func (f *FS) Open(ctx context.Context, name string) (*File, error) {
	h, info, err := f.find(ctx, name)
	if err == nil && !info.Mode.IsRegular() {
		err = errNotRegular
	}
	return &File{f, ctx, h, name}, pathError("open", name, err)
}

// ReadAt implements io.ReaderAt.
func (f *File) ReadAt(p []byte, at int64) (n int, err error) {
	for n < len(p) {
		//nolint:gosec // p is no larger than memory
		want := min(uint32(len(p)-n), f.fs.maxRead)
		//nolint:gosec // not negative
		r, err := f.fs.call(f.ctx, procRead, xdr(nil).opaque(f.at).uint64(uint64(at)+uint64(n)).uint32(want))
		if err != nil {
			return n, pathError("read", f.name, err)
		}
		r.attributes()
		r.uint32() // count; the data has its own length
		end := r.uint32() != 0
		data := r.opaque()
		if r.malformed || len(data) > int(want) || len(data) == 0 && !end {
			return n, pathError("read", f.name, errReply)
		}
		n += copy(p[n:], data)
		if end && n < len(p) {
			return n, io.EOF
		}
	}
	return n, nil
}

// Truncate sets the file's size in bytes.
func (f *File) Truncate(size int64) error {
	_, err := f.fs.call(f.ctx, procSetAttr, append(xdr(nil).opaque(f.at), sizeOnly(size)...))
	return pathError("change", f.name, err)
}

// fileSync (FILE_SYNC) makes the server reply only when the data is durable.
const fileSync = 2

// WriteAt implements io.WriterAt.
func (f *File) WriteAt(p []byte, at int64) (n int, err error) {
	for n < len(p) {
		part := p[n:min(len(p), n+int(f.fs.maxWrite))]
		//nolint:gosec // not negative, and at most maxData
		args := xdr(nil).opaque(f.at).uint64(uint64(at)+uint64(n)).uint32(uint32(len(part)), fileSync).opaque(part)
		r, err := f.fs.call(f.ctx, procWrite, args)
		if err != nil {
			return n, pathError("write", f.name, err)
		}
		r.skipWCC()
		wrote := int(r.uint32())
		if r.malformed || wrote == 0 || wrote > len(part) {
			return n, pathError("write", f.name, errReply)
		}
		n += wrote
	}
	return n, nil
}
