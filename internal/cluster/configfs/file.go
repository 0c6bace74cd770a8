package configfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
)

// maxSize is the maximum size of a file. It fits into one message between nodes, and is a third of the request limit of
// the store (the cluster's etcd).
const maxSize = limits.MaxFileBytes

// limit returns the size up to which a file can be written. A stored file that exceeds maxSize can shrink but not grow.
func (t *tree) limit(path string) int64 {
	kv, _ := t.Snapshot().Get(model.ConfigPrefix + path)
	return int64(max(maxSize, len(kv.Value)))
}

// tooLargeError is EFBIG with a message that states the limit, for the generated file .errors.
type tooLargeError struct{}

func (tooLargeError) Error() string {
	return fmt.Sprintf("a file is limited to %d KiB; nothing was changed", maxSize>>10)
}

func (tooLargeError) Unwrap() error { return syscall.EFBIG }

// file is a file that is stored, generated on read, or being written for the first time.
type file struct {
	fs.Inode
	t    *tree
	path string
	// renamed is set once the file has been renamed, after which path refers to another file.
	renamed atomic.Bool

	mu sync.Mutex
	// opening maps each thread that is in open(2) to its handle, which O_TRUNC may still truncate; guarded by mu.
	opening map[uint32]*handle
}

var (
	_ fs.NodeOpener    = (*file)(nil)
	_ fs.NodeGetattrer = (*file)(nil)
	_ fs.NodeSetattrer = (*file)(nil)

	_ fs.NodeSetxattrer    = (*file)(nil)
	_ fs.NodeRemovexattrer = (*file)(nil)
)

// content returns the file's current data. ok is false if it was deleted or renamed. Callers then return ESTALE, and
// the kernel looks the name up again.
func (f *file) content() (data []byte, revision int64, ok bool) {
	if f.renamed.Load() {
		return nil, 0, false
	}
	return f.t.content(f.path)
}

// Getattr implements fs.NodeGetattrer.
func (f *file) Getattr(_ context.Context, fh fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	data, _, ok := f.content()
	size := len(data)
	// fh can be any open handle of the file, not necessarily the caller's. Handles also outlive close(2) briefly.
	if h, isOurs := fh.(*handle); isOurs {
		if n, pending := h.pending(); pending {
			size, ok = n, true
		}
	}
	if !ok {
		return syscall.ESTALE
	}
	f.t.fillAttr(f.path, false, size, &out.Attr)
	return 0
}

// Open implements fs.NodeOpener. The kernel caches only names, so each open sees the latest content.
func (f *file) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	data, revision, ok := f.content()
	if !ok {
		return nil, 0, syscall.ESTALE
	}
	if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		return &handle{f: f, data: data}, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
	}
	if errno := f.t.checkWritable(f.path); errno != 0 {
		return nil, 0, errno
	}
	h := &handle{
		f: f, data: slices.Clone(data), baseRevision: revision, forWriting: true, appends: flags&syscall.O_APPEND != 0,
	}
	if caller, ok := fuse.FromContext(ctx); ok {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.opening == nil {
			f.opening = map[uint32]*handle{}
		}
		f.opening[caller.Pid] = h
	}
	return h, fuse.FOPEN_DIRECT_IO, 0
}

// takeOpening removes and returns the handle that a thread is opening, or nil.
func (f *file) takeOpening(thread uint32) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.opening[thread]
	delete(f.opening, thread)
	return h
}

// Setattr implements fs.NodeSetattrer. Only the size can be changed: the path determines the permissions, and the store
// the modification time.
func (f *file) Setattr(ctx context.Context, fh fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if size, ok := in.GetSize(); ok {
		if errno := f.resize(ctx, fh, size); errno != 0 {
			return errno
		}
	}
	return f.Getattr(ctx, fh, out)
}

// Setxattr implements fs.NodeSetxattrer. It reports in the usual way that extended attributes are not supported.
func (f *file) Setxattr(context.Context, string, []byte, uint32) syscall.Errno { return syscall.ENOSYS }

// Removexattr implements fs.NodeRemovexattrer.
func (f *file) Removexattr(context.Context, string) syscall.Errno { return syscall.ENOSYS }

func (f *file) resize(ctx context.Context, fh fs.FileHandle, size uint64) syscall.Errno {
	if h, ok := fh.(*handle); ok {
		return h.resize(size)
	}
	// For O_TRUNC, the kernel opens the file and then truncates it, within the same system call.
	if caller, ok := fuse.FromContext(ctx); ok && size == 0 {
		if h := f.takeOpening(caller.Pid); h != nil {
			h.truncate()
			return 0
		}
	}
	data, revision, ok := f.content() // truncate(2)
	if !ok {
		return syscall.ESTALE
	}
	h := &handle{f: f, data: slices.Clone(data), baseRevision: revision, forWriting: true}
	if errno := h.resize(size); errno != 0 {
		return errno
	}
	return h.Flush(ctx)
}

// handle is an open file. It buffers writes until it is closed.
type handle struct {
	f          *file
	forWriting bool
	appends    bool

	mu           sync.Mutex
	data         []byte
	baseRevision int64 // the revision that data is based on; guarded by mu, like all fields below
	// replaces is set if data replaces the file regardless of its revision.
	replaces bool
	// dirty means that data must be committed. truncated means that the file was only truncated or created, so a shell
	// may be about to write to it.
	dirty, truncated bool
	deleted          bool // the file was deleted before it was committed
	// overflowed means that a write was refused, so data is incomplete and must not be committed.
	overflowed bool
}

var (
	_ fs.FileReader   = (*handle)(nil)
	_ fs.FileWriter   = (*handle)(nil)
	_ fs.FileFlusher  = (*handle)(nil)
	_ fs.FileFsyncer  = (*handle)(nil)
	_ fs.FileReleaser = (*handle)(nil)
)

// pending reports whether there is something to commit, and the resulting size.
func (h *handle) pending() (size int, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.data), h.dirty || h.truncated
}

// Read implements fs.FileReader.
func (h *handle) Read(_ context.Context, dest []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if off < 0 || off >= int64(len(h.data)) {
		return fuse.ReadResultData(nil), 0
	}
	return fuse.ReadResultData(dest[:copy(dest, h.data[off:])]), 0
}

// Write implements fs.FileWriter.
func (h *handle) Write(_ context.Context, data []byte, off int64) (uint32, syscall.Errno) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.appends {
		off = int64(len(h.data))
	}
	if off < 0 || off > h.f.t.limit(h.f.path)-int64(len(data)) {
		return 0, h.overflow()
	}
	end := off + int64(len(data))
	if missing := end - int64(len(h.data)); missing > 0 {
		h.data = append(h.data, make([]byte, missing)...)
	}
	copy(h.data[off:], data)
	h.dirty, h.truncated = true, false
	return uint32(len(data)), 0
}

// overflow refuses a file that grows beyond maxSize. The caller holds h.mu.
func (h *handle) overflow() syscall.Errno {
	if h.overflowed {
		return syscall.EFBIG
	}
	h.overflowed = true
	return h.f.t.refuse(h.f.path, tooLargeError{})
}

func (h *handle) resize(size uint64) syscall.Errno {
	h.mu.Lock()
	defer h.mu.Unlock()
	if size > uint64(h.f.t.limit(h.f.path)) {
		return h.overflow()
	}
	h.data = append(h.data, make([]byte, max(0, int(size)-len(h.data)))...)[:size]
	h.dirty = true
	return 0
}

// truncate implements O_TRUNC.
func (h *handle) truncate() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.data, h.truncated, h.replaces = nil, true, true
}

// Flush implements fs.FileFlusher. Its result is that of close(2).
func (h *handle) Flush(ctx context.Context) syscall.Errno { return h.commit(ctx, false) }

// Fsync implements fs.FileFsyncer.
func (h *handle) Fsync(ctx context.Context, _ uint32) syscall.Errno { return h.commit(ctx, true) }

// Release implements fs.FileReleaser.
func (h *handle) Release(ctx context.Context) syscall.Errno {
	if !h.forWriting {
		return 0
	}
	h.f.mu.Lock()
	for thread, opening := range h.f.opening {
		if opening == h {
			delete(h.f.opening, thread)
		}
	}
	h.f.mu.Unlock()
	errno := syscall.Errno(0)
	h.mu.Lock()
	emptied := h.truncated
	h.mu.Unlock()
	if emptied {
		errno = h.commit(ctx, true)
	}
	h.f.t.dropDraft(h)
	return errno
}

// commit stores the buffered data. If includeTruncated is set, it also stores a file that was only truncated.
func (h *handle) commit(ctx context.Context, includeTruncated bool) syscall.Errno {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.overflowed {
		return syscall.EFBIG
	}
	if h.deleted || !h.dirty && !(includeTruncated && h.truncated) {
		return 0
	}
	ifRevision := h.baseRevision
	if h.dirty && h.replaces {
		ifRevision = Any
	}
	revision, err := h.f.t.put(context.WithoutCancel(ctx), h.f.path, slices.Clone(h.data), ifRevision)
	if !h.dirty && errors.Is(err, model.ErrConflict) {
		return 0 // a newer write supersedes the truncation
	}
	if err != nil {
		return h.f.t.refuse(h.f.path, err)
	}
	h.dirty, h.truncated, h.baseRevision = false, false, revision
	h.f.t.dropDraft(h) // before close(2) returns, because the next call may rename the file
	return 0
}

// dropDraft removes a new file from the drafts (files that are not yet in the store) once it has been stored or
// refused.
func (t *tree) dropDraft(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.drafts[h.f.path] == h {
		delete(t.drafts, h.f.path)
	}
}

// abandon deletes a new file that is not stored yet.
func (t *tree) abandon(path string) {
	t.mu.Lock()
	h := t.drafts[path]
	delete(t.drafts, path)
	t.mu.Unlock()
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.deleted = true
	}
}
