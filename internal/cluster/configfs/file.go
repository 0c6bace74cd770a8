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

// maxSize of a file: as much as fits into one message between agents, and a third of what the store takes.
const maxSize = limits.MaxFileBytes

// limit returns the size up to which a file can be written. One that is stored with more than maxSize can be shortened.
func (t *tree) limit(path string) int64 {
	kv, _ := t.Snapshot().Get(model.ConfigPrefix + path)
	return int64(max(maxSize, len(kv.Value)))
}

// tooLargeError is EFBIG with the limit, for .errors.
type tooLargeError struct{}

func (tooLargeError) Error() string {
	return fmt.Sprintf("a file is limited to %d KiB; nothing was changed", maxSize>>10)
}

func (tooLargeError) Unwrap() error { return syscall.EFBIG }

// file is one that is in the store, is made when it is read, or is just being written for the first time.
type file struct {
	fs.Inode
	t    *tree
	path string
	// moved: it was renamed, and what path names now is another.
	moved atomic.Bool

	mu sync.Mutex
	// opening are the descriptors whose open(2) may still empty the file, by the thread that is in it; guarded by mu.
	opening map[uint32]*handle
}

var (
	_ fs.NodeOpener    = (*file)(nil)
	_ fs.NodeGetattrer = (*file)(nil)
	_ fs.NodeSetattrer = (*file)(nil)

	_ fs.NodeSetxattrer    = (*file)(nil)
	_ fs.NodeRemovexattrer = (*file)(nil)
)

// content is what the file says now. ok is false if it is gone, or has another name: whoever came by a name gets ESTALE then, upon which the kernel looks
// for that name again.
func (f *file) content() (data []byte, revision int64, ok bool) {
	if f.moved.Load() {
		return nil, 0, false
	}
	return f.t.content(f.path)
}

// Getattr implements fs.NodeGetattrer.
func (f *file) Getattr(_ context.Context, fh fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	data, _, ok := f.content()
	size := len(data)
	// fh is any open descriptor of the file: the kernel does not say whose question it is. One that is closed stays open here for a moment.
	if h, isOurs := fh.(*handle); isOurs {
		if n, pending := h.pending(); pending {
			size, ok = n, true
		}
	}
	if !ok {
		return syscall.ESTALE
	}
	f.t.describe(f.path, false, size, &out.Attr)
	return 0
}

// Open implements fs.NodeOpener. The kernel keeps names alone, so each open shows the newest.
func (f *file) Open(ctx context.Context, flags uint32) (fs.FileHandle, uint32, syscall.Errno) {
	data, revision, ok := f.content()
	if !ok {
		return nil, 0, syscall.ESTALE
	}
	if flags&syscall.O_ACCMODE == syscall.O_RDONLY {
		return &handle{f: f, data: data}, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0
	}
	if errno := f.t.writable(f.path); errno != 0 {
		return nil, 0, errno
	}
	h := &handle{f: f, data: slices.Clone(data), over: revision, writes: true, appends: flags&syscall.O_APPEND != 0}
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

// opened forgets that a descriptor was just opened and returns the one that this thread is opening, nil for none.
func (f *file) opened(thread uint32) *handle {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := f.opening[thread]
	delete(f.opening, thread)
	return h
}

// Setattr implements fs.NodeSetattrer. The place of a file decides who may do what, and the store when it was changed, so of all that can be asked for
// the size alone has an effect.
func (f *file) Setattr(ctx context.Context, fh fs.FileHandle, in *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	if size, ok := in.GetSize(); ok {
		if errno := f.resize(ctx, fh, size); errno != 0 {
			return errno
		}
	}
	return f.Getattr(ctx, fh, out)
}

// Setxattr implements fs.NodeSetxattrer: there are no extended attributes, and programs are told so in a way that they know.
func (f *file) Setxattr(context.Context, string, []byte, uint32) syscall.Errno { return syscall.ENOSYS }

// Removexattr implements fs.NodeRemovexattrer.
func (f *file) Removexattr(context.Context, string) syscall.Errno { return syscall.ENOSYS }

func (f *file) resize(ctx context.Context, fh fs.FileHandle, size uint64) syscall.Errno {
	if h, ok := fh.(*handle); ok {
		return h.resize(size)
	}
	// The kernel opens first, and then empties what O_TRUNC asked for, in the same system call.
	if caller, ok := fuse.FromContext(ctx); ok && size == 0 {
		if h := f.opened(caller.Pid); h != nil {
			h.empty()
			return 0
		}
	}
	data, revision, ok := f.content() // truncate(2)
	if !ok {
		return syscall.ESTALE
	}
	h := &handle{f: f, data: slices.Clone(data), over: revision, writes: true}
	if errno := h.resize(size); errno != 0 {
		return errno
	}
	return h.Flush(ctx)
}

// handle is an open descriptor. What is written into it is its own until it is closed.
type handle struct {
	f       *file
	writes  bool
	appends bool

	mu   sync.Mutex
	data []byte
	over int64 // the revision that was there at first; guarded by mu, as all below
	// replaces: nothing of what was there counts.
	replaces bool
	// written: data is to be committed. emptied: so it is, but nothing was written since, so a shell may just be setting out to.
	written, emptied bool
	gone             bool // the file was deleted before it was committed
	// cut: a write was refused, so data is only the start of what was meant and must not be committed.
	cut bool
}

var (
	_ fs.FileReader   = (*handle)(nil)
	_ fs.FileWriter   = (*handle)(nil)
	_ fs.FileFlusher  = (*handle)(nil)
	_ fs.FileFsyncer  = (*handle)(nil)
	_ fs.FileReleaser = (*handle)(nil)
)

// pending reports whether there is something to commit, and how long the file will be then.
func (h *handle) pending() (size int, ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.data), h.written || h.emptied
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
	h.written, h.emptied = true, false
	return uint32(len(data)), 0
}

// overflow refuses a file that grows beyond maxSize. The caller holds h.mu.
func (h *handle) overflow() syscall.Errno {
	if h.cut {
		return syscall.EFBIG
	}
	h.cut = true
	return h.f.t.refuse(h.f.path, tooLargeError{})
}

func (h *handle) resize(size uint64) syscall.Errno {
	h.mu.Lock()
	defer h.mu.Unlock()
	if size > uint64(h.f.t.limit(h.f.path)) {
		return h.overflow()
	}
	h.data = append(h.data, make([]byte, max(0, int(size)-len(h.data)))...)[:size]
	h.written = true
	return 0
}

// empty is what O_TRUNC does.
func (h *handle) empty() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.data, h.emptied, h.replaces = nil, true, true
}

// Flush implements fs.FileFlusher: close(2) returns what it does.
func (h *handle) Flush(ctx context.Context) syscall.Errno { return h.commit(ctx, false) }

// Fsync implements fs.FileFsyncer.
func (h *handle) Fsync(ctx context.Context, _ uint32) syscall.Errno { return h.commit(ctx, true) }

// Release implements fs.FileReleaser.
func (h *handle) Release(ctx context.Context) syscall.Errno {
	if !h.writes {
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
	emptied := h.emptied
	h.mu.Unlock()
	if emptied {
		errno = h.commit(ctx, true)
	}
	h.f.t.settled(h)
	return errno
}

// commit makes the file say what was written. emptied says that this is also to be done with a file that was only emptied.
func (h *handle) commit(ctx context.Context, emptied bool) syscall.Errno {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cut {
		return syscall.EFBIG
	}
	if h.gone || !h.written && !(emptied && h.emptied) {
		return 0
	}
	over := h.over
	if h.written && h.replaces {
		over = Any
	}
	revision, err := h.f.t.put(context.WithoutCancel(ctx), h.f.path, slices.Clone(h.data), over)
	if !h.written && errors.Is(err, model.ErrConflict) {
		return 0 // somebody has written since, which is the end of an empty file
	}
	if err != nil {
		return h.f.t.refuse(h.f.path, err)
	}
	h.written, h.emptied, h.over = false, false, revision
	h.f.t.settled(h) // before close(2) returns: the next who comes may rename it
	return 0
}

// settled forgets a file that was being made: it is in the store, or was refused.
func (t *tree) settled(h *handle) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.drafts[h.f.path] == h {
		delete(t.drafts, h.f.path)
	}
}

// abandon deletes a file that is just being made.
func (t *tree) abandon(path string) {
	t.mu.Lock()
	h := t.drafts[path]
	delete(t.drafts, path)
	t.mu.Unlock()
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.gone = true
	}
}
