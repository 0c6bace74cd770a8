package repo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/blob/sharded"
	"github.com/kopia/kopia/repo/format"

	"sauh.dev/sauh/internal/storage"
)

const (
	formatFile = format.KopiaRepositoryBlobID + sharded.CompleteBlobSuffix
	// temporaryInfix separates the name of a file that is being written from a random suffix, as in kopia.
	temporaryInfix = ".tmp."
	// maxBlobSize is well above kopia's largest pack and index.
	maxBlobSize = 1 << 30
)

// fileSystem is the local file system or an SFTP server.
type fileSystem interface {
	open(name string) (readerAtCloser, error)
	stat(name string) (fs.FileInfo, error)
	readDir(name string) ([]fs.FileInfo, error)
	// writeNew creates a file and syncs it. It reports each transferPiece with storage.ResetStallTimeout.
	writeNew(ctx context.Context, name string, data []byte) error
	// rename fails if to exists, unless replace is set.
	rename(from, to string, replace bool) error
	remove(name string) error
	mkdir(name string) error
	syncDir(name string) error
}

type readerAtCloser interface {
	io.ReaderAt
	io.Closer
}

// files is a backend with the directory layout of kopia's file system and SFTP storages.
type files struct {
	root string
	// connect returns the file system for one request.
	connect    func(context.Context) (fileSystem, error)
	disconnect func()
	// timeout is how long a request may stall. It is 0 if the file system has a timeout of its own.
	timeout time.Duration

	layout atomic.Pointer[sharded.Parameters]
	// syncedDirs is the set of directories whose entries in their parents have been synced.
	syncedDirs sync.Map
	// writing has a channel for each blob that is being written, which is closed when the write has ended.
	writing sync.Map
}

// call runs one request that reports no progress.
func (f *files) call[T any](ctx context.Context, request func(fileSystem) (T, error)) (T, error) {
	return f.callWithProgress(ctx, func(_ context.Context, sys fileSystem) (T, error) { return request(sys) })
}

// callWithProgress runs one request. It abandons a request that stalls, because a system call cannot be interrupted.
func (f *files) callWithProgress[T any](
	ctx context.Context, request func(context.Context, fileSystem) (T, error),
) (T, error) {
	stallCtx := ctx
	if f.timeout > 0 {
		var stop func()
		stallCtx, stop = storage.WithStallTimeout(ctx, f.timeout)
		defer stop()
	}
	type result struct {
		value T
		err   error
	}
	done := make(chan result, 1)
	go func() {
		var r result
		var sys fileSystem
		if sys, r.err = f.connect(ctx); r.err == nil {
			r.value, r.err = request(stallCtx, sys)
		}
		done <- r
	}()
	var none T
	select {
	case r := <-done:
		return r.value, r.err
	case <-stallCtx.Done():
		return none, cmp.Or(context.Cause(ctx), fmt.Errorf("no response for %s", f.timeout))
	}
}

func (f *files) do(ctx context.Context, request func(fileSystem) error) error {
	_, err := f.call(ctx, func(sys fileSystem) (struct{}, error) { return struct{}{}, request(sys) })
	return err
}

// checkPresent fails if the repository has vanished. An unmounted file system must look neither empty nor corrupt, and
// nothing may be written to its mount point.
func (f *files) checkPresent(sys fileSystem) error {
	_, err := sys.stat(path.Join(f.root, formatFile))
	if errors.Is(err, fs.ErrNotExist) {
		return errNoRepository
	}
	return err
}

// blobError translates the error of a request for a blob.
func (f *files) blobError(sys fileSystem, id blob.ID, err error) error {
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if id != format.KopiaRepositoryBlobID {
		if err := f.checkPresent(sys); err != nil {
			return err
		}
	}
	return blob.ErrBlobNotFound
}

func (f *files) locate(sys fileSystem, id blob.ID) (string, error) {
	if strings.Contains(string(id), "/") || strings.Contains(string(id), "..") {
		return "", blob.ErrBlobNotFound // IDs come from the repository, which is not trusted
	}
	layout := f.layout.Load()
	if layout == nil {
		layout = sharded.DefaultParameters([]int{3, 3}) // kopia's layout if the file is missing
		data, err := readFile(sys, path.Join(f.root, sharded.ParametersFile), 0, -1)
		switch {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return "", err
		case layout.Load(bytes.NewReader(data)) != nil || !validLayout(layout):
			return "", permanentError{
				corruptf("the file %s is damaged: restore it from a copy", sharded.ParametersFile),
			}
		default:
			f.layout.Store(layout)
		}
	}
	dir, name := layout.GetShardDirectoryAndBlob(f.root, id)
	return path.Join(dir, string(name)+sharded.CompleteBlobSuffix), nil
}

func validLayout(p *sharded.Parameters) bool {
	for _, o := range append(p.Clone().Overrides, sharded.PrefixAndShards{Shards: p.DefaultShards}) {
		for _, length := range o.Shards {
			if length < 0 {
				return false
			}
		}
	}
	return true
}

func readFile(sys fileSystem, name string, offset, length int64) ([]byte, error) {
	if length < 0 {
		info, err := sys.stat(name)
		if err != nil {
			return nil, err
		}
		offset, length = 0, info.Size()
	}
	if length > maxBlobSize {
		return nil, blob.ErrInvalidRange
	}
	file, err := sys.open(name)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	data := make([]byte, length)
	n, err := file.ReadAt(data, offset)
	if n == len(data) {
		return data, nil
	}
	// A lost connection can look like the end of the file.
	if info, err := sys.stat(name); err == nil && info.Size() < offset+length {
		return nil, blob.ErrInvalidRange
	}
	return nil, fmt.Errorf("read %s: %w", name, err)
}

func (f *files) get(ctx context.Context, id blob.ID, offset, length int64) ([]byte, error) {
	return f.call(ctx, func(sys fileSystem) ([]byte, error) {
		name, err := f.locate(sys, id)
		if err != nil {
			return nil, err
		}
		data, err := readFile(sys, name, offset, length)
		if errors.Is(err, fs.ErrNotExist) && f.checkPresent(sys) == nil { // it may have been mounted again just now
			data, err = readFile(sys, name, offset, length)
		}
		return data, f.blobError(sys, id, err)
	})
}

func (f *files) stat(ctx context.Context, id blob.ID) (blob.Metadata, error) {
	return f.call(ctx, func(sys fileSystem) (blob.Metadata, error) {
		name, err := f.locate(sys, id)
		if err != nil {
			return blob.Metadata{}, err
		}
		info, err := sys.stat(name)
		if err != nil {
			return blob.Metadata{}, f.blobError(sys, id, err)
		}
		return blob.Metadata{BlobID: id, Length: info.Size(), Timestamp: info.ModTime()}, nil
	})
}

// walk visits the files below dir whose flattened paths start with prefix. A flattened path is relative to the root and
// has no slashes, like a blob ID. flatDir is the flattened path of dir.
func (f *files) walk(ctx context.Context, dir, flatDir, prefix string, visit func(string, string, fs.FileInfo)) error {
	entries, err := f.call(ctx, func(sys fileSystem) ([]fs.FileInfo, error) {
		entries, err := sys.readDir(dir)
		if len(entries) == 0 { // the file system may have been unmounted for a moment
			if err := f.checkPresent(sys); err != nil {
				return nil, err
			}
			entries, err = sys.readDir(dir)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		// This also detects a listing that a lost connection cut short.
		return entries, f.checkPresent(sys)
	})
	if err == nil {
		storage.ResetStallTimeout(ctx) // a listing of all packs takes many requests
	}
	for i := 0; err == nil && i < len(entries); i++ {
		entry := entries[i]
		name, joined := path.Join(dir, entry.Name()), flatDir+entry.Name()
		switch {
		case !entry.IsDir():
			if strings.HasPrefix(joined, prefix) {
				visit(name, joined, entry)
			}
		case isForeign(entry.Name()):
		case strings.HasPrefix(joined, prefix) || strings.HasPrefix(prefix, joined):
			err = f.walk(ctx, name, joined, prefix, visit)
		}
	}
	return err
}

// isForeign reports whether an entry belongs to the file system or a NAS, such as .snapshot or #recycle.
func isForeign(name string) bool { return name == "lost+found" || strings.IndexAny(name, ".#@") == 0 }

func (f *files) list(ctx context.Context, prefix blob.ID) (all []blob.Metadata, err error) {
	err = f.walk(ctx, f.root, "", string(prefix), func(_, joined string, info fs.FileInfo) {
		if id, ok := strings.CutSuffix(joined, sharded.CompleteBlobSuffix); ok {
			all = append(all, blob.Metadata{BlobID: blob.ID(id), Length: info.Size(), Timestamp: info.ModTime()})
		}
	})
	return all, err
}

func (f *files) sweep(ctx context.Context, before time.Time) error {
	var stale []string
	err := f.walk(ctx, f.root, "", "", func(name, joined string, info fs.FileInfo) {
		if strings.Contains(joined, sharded.CompleteBlobSuffix+temporaryInfix) && info.ModTime().Before(before) {
			stale = append(stale, name)
		}
	})
	for i := 0; err == nil && i < len(stale); i++ {
		err = f.do(ctx, func(sys fileSystem) error { return ignoreMissing(sys.remove(stale[i])) })
		storage.ResetStallTimeout(ctx)
	}
	return err
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (f *files) put(ctx context.Context, id blob.ID, data []byte) error {
	_, err := f.callWithProgress(ctx, func(ctx context.Context, sys fileSystem) (struct{}, error) {
		return struct{}{}, f.write(ctx, sys, id, data)
	})
	return err
}

func (f *files) write(ctx context.Context, sys fileSystem, id blob.ID, data []byte) error {
	ended := make(chan struct{})
	f.writing.Store(id, ended)
	defer close(ended)
	defer f.writing.CompareAndDelete(id, ended)
	if err := cmp.Or(ctx.Err(), f.checkPresent(sys)); err != nil {
		return err
	}
	name, err := f.locate(sys, id)
	if err != nil {
		return err
	}
	if err := f.makeShard(sys, path.Dir(name)); err != nil {
		return err
	}
	if err = writeFile(ctx, sys, name, data, true); err != nil {
		f.syncedDirs.Clear() // a directory may have been deleted
	}
	return err
}

// makeShard creates a directory below the root. Another process may have created it without syncing it yet.
func (f *files) makeShard(sys fileSystem, dir string) error {
	if _, ok := f.syncedDirs.Load(dir); ok || dir == f.root {
		return nil
	}
	if err := f.makeShard(sys, path.Dir(dir)); err != nil {
		return err
	}
	if err := makeDir(sys, dir); err != nil {
		return err
	}
	f.syncedDirs.Store(dir, true)
	return nil
}

func makeDir(sys fileSystem, dir string) error {
	if err := sys.mkdir(dir); err != nil {
		if _, statErr := sys.stat(dir); statErr != nil {
			return err
		}
	}
	return sys.syncDir(path.Dir(dir))
}

func makeDirAll(sys fileSystem, dir string) error {
	if _, err := sys.stat(dir); !errors.Is(err, fs.ErrNotExist) || dir == path.Dir(dir) {
		return err
	}
	if err := makeDirAll(sys, path.Dir(dir)); err != nil {
		return err
	}
	return makeDir(sys, dir)
}

// writePieces writes data, and reports progress. It calls sync at the end and after every 16 MiB, which is more than a
// pack, so that the last call does not have to wait for a whole index blob.
func writePieces(ctx context.Context, file io.Writer, data []byte, sync func() error) error {
	const syncEvery = 16 << 20
	for durable := range slices.Chunk(data, syncEvery) {
		for piece := range slices.Chunk(durable, transferPiece) {
			if _, err := file.Write(piece); err != nil {
				return err
			}
			storage.ResetStallTimeout(ctx)
		}
		if err := sync(); err != nil {
			return err
		}
	}
	return nil
}

func writeFile(ctx context.Context, sys fileSystem, name string, data []byte, replace bool) error {
	temporary := name + temporaryInfix + rand.Text()
	err := sys.writeNew(ctx, temporary, data)
	if err == nil {
		err = ctx.Err() // an abandoned write must not replace a later one
	}
	if err == nil {
		err = sys.rename(temporary, name, replace)
	}
	if err != nil {
		_ = sys.remove(temporary) // if this fails, sweep removes the file
		return err
	}
	return sys.syncDir(path.Dir(name))
}

func (f *files) remove(ctx context.Context, id blob.ID) error {
	return f.do(ctx, func(sys fileSystem) error {
		if ended, ok := f.writing.Load(id); ok {
			<-ended.(chan struct{}) // an abandoned write would create the blob again
		}
		name, err := f.locate(sys, id)
		if err != nil {
			return err
		}
		return ignoreMissing(sys.remove(name))
	})
}

func (f *files) create(ctx context.Context, data []byte) error {
	// 256 directories of packs: kopia's 4,096 make a listing over SFTP slow.
	var layout bytes.Buffer
	if err := sharded.DefaultParameters([]int{1, 2}).Save(&layout); err != nil {
		return err
	}
	return f.do(ctx, func(sys fileSystem) error {
		if err := makeDirAll(sys, f.root); err != nil {
			return err
		}
		entries, err := sys.readDir(f.root)
		if err != nil {
			return err
		}
		if f.checkPresent(sys) == nil {
			return blob.ErrBlobAlreadyExists
		}
		for _, e := range entries {
			if !isForeign(e.Name()) && !strings.HasPrefix(e.Name(), formatFile) {
				return errNotEmpty(e.Name())
			}
		}
		err = writeExclusive(ctx, sys, path.Join(f.root, sharded.ParametersFile), layout.Bytes())
		if err != nil && !errors.Is(err, blob.ErrBlobAlreadyExists) {
			return err
		}
		return writeExclusive(ctx, sys, path.Join(f.root, formatFile), data)
	})
}

func writeExclusive(ctx context.Context, sys fileSystem, name string, data []byte) error {
	err := writeFile(ctx, sys, name, data, false)
	if err != nil {
		if _, statErr := sys.stat(name); statErr == nil {
			return blob.ErrBlobAlreadyExists
		}
	}
	return err
}

func (f *files) close() { f.disconnect() }
