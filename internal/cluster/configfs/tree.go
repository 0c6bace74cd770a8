package configfs

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

var (
	// ErrImmutable means that the change cannot be made through the file system.
	ErrImmutable = errors.New("this file cannot be changed")
	// ErrMustCopy means that the file must be copied and deleted instead of renamed, which `mv` then does.
	ErrMustCopy = errors.New("cannot be renamed: copy it and delete the original")
)

// Snapshot is this node's cached view of the store (the cluster's etcd) at one revision.
type Snapshot interface {
	Get(key string) (store.KV, bool)
	All(prefix string) iter.Seq[store.KV]
	Revision() int64
}

// Any is a revision that matches every version of a file.
const Any = -1

// Changer changes the configuration. Paths are those of the store below model.ConfigPrefix. Each method returns once
// [Config.Snapshot] shows the change. Errors: the sentinels of model, ErrImmutable, ErrMustCopy.
type Changer interface {
	// Put replaces a file's content with data, provided that it is still at ifRevision. 0 means that it must not exist.
	Put(ctx context.Context, path string, data []byte, ifRevision int64) (revision int64, err error)
	// Delete deletes a file if it is at ifRevision, or unconditionally with [Any].
	Delete(ctx context.Context, path string, ifRevision int64) error
	Rename(ctx context.Context, from, to string) error
}

// Warner is a [Changer] that reports the settings in a file that have no effect.
type Warner interface {
	Warnings(path string) []string
}

// Provider is a [Changer] with files that can be read by name while the store has none at their path. They are not
// listed, so that copies of the directory do not contain them.
type Provider interface {
	// Provided returns nil for any other path.
	Provided(path string) []byte
}

func (t *tree) provided(path string) []byte {
	if p, ok := t.Changer.(Provider); ok {
		return p.Provided(path)
	}
	return nil
}

// Config configures the file system.
type Config struct {
	Node, Cluster string // names
	// Local is the directory for this node's local files. It is created if necessary.
	Local string
	// Snapshot is called for each access, and must be fast.
	Snapshot func() Snapshot
	Changer  Changer
	Quorate  func() bool
	Online   func(node string) bool
	Journal  *Journal
	Log      *slog.Logger
}

// tree is one mounted file system.
type tree struct {
	Config
	mu sync.Mutex
	// drafts are new files that are not in the store yet, by path; guarded by mu.
	drafts map[string]*handle
	// deleting has the revisions of the files whose deletion by git is delayed; guarded by mu.
	deleting map[string]int64
	// renamed counts how often a file of that path was renamed; guarded by mu.
	renamed   map[string]uint64
	deletions sync.WaitGroup // delayed deletions
}

func newTree(c Config) (*dir, error) {
	if err := os.MkdirAll(c.Local, 0o700); err != nil {
		return nil, err
	}
	t := &tree{Config: c, drafts: map[string]*handle{}, deleting: map[string]int64{}, renamed: map[string]uint64{}}
	return &dir{fs.LoopbackNode{RootData: &fs.LoopbackRoot{Path: c.Local}}, t}, nil
}

// localPath returns the location of a path among the local files.
func (t *tree) localPath(path string) string { return filepath.Join(t.Local, filepath.FromSlash(path)) }

// content returns a file's data and revision. The revision is 0 for a file that is not stored yet.
func (t *tree) content(path string) (data []byte, revision int64, ok bool) {
	s := t.Snapshot()
	if generated := t.generate(s, path); generated != nil {
		return generated, s.Revision(), true
	}
	if kv, ok := s.Get(model.ConfigPrefix + path); ok && !isLocal(path) && !t.isDeleting(kv) {
		return kv.Value, kv.ModRevision, true
	}
	if data := t.provided(path); data != nil {
		return data, 0, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return nil, 0, t.drafts[path] != nil
}

// isDir reports whether a path that is not local is a directory.
func (t *tree) isDir(path string) bool {
	s := t.Snapshot()
	if isFixedDir(s, path) || t.hasKeysBelow(s, path) {
		return true
	}
	info, err := os.Lstat(t.localPath(path))
	return err == nil && info.IsDir()
}

// hasKeysBelow reports whether the store has configuration files below a path.
func (t *tree) hasKeysBelow(s Snapshot, path string) bool {
	for range s.All(model.ConfigPrefix + path + "/") {
		return true
	}
	return false
}

// fillAttr fills in a file's attributes.
func (t *tree) fillAttr(path string, isDir bool, size int, out *fuse.Attr) {
	changed := t.Journal.changedAt(path)
	out.SetTimes(&changed, &changed, &changed)
	out.Nlink, out.Size, out.Mode = 1, uint64(size), fuse.S_IFREG|0o640
	if isDir {
		out.Mode = fuse.S_IFDIR | 0o755
	}
	if isSecret(path) {
		out.Mode &^= 0o077
	}
}

// put writes a file and records its warnings.
func (t *tree) put(ctx context.Context, path string, data []byte, ifRevision int64) (int64, error) {
	revision, err := t.Changer.Put(ctx, path, data, ifRevision)
	if err == nil {
		t.warn(path)
	}
	return revision, err
}

// warn adds a file's warnings to .errors as one line, since close(2) cannot return them.
func (t *tree) warn(path string) {
	w, ok := t.Changer.(Warner)
	if !ok {
		return
	}
	if warnings := w.Warnings(path); len(warnings) > 0 {
		t.Log.Warn("configuration file was saved with warnings; see .errors", "file", path)
		t.Journal.recordError(time.Now(), path, errors.New("saved, but: "+strings.Join(warnings, "\n")))
	}
}

// refuse records why a change failed, and returns its errno.
func (t *tree) refuse(path string, err error) syscall.Errno {
	if err == nil {
		return 0
	}
	if errors.Is(err, ErrMustCopy) {
		return syscall.EXDEV // not a refusal: mv falls back to copying
	}
	// The error is not logged, because it may quote a secret.
	t.Log.Info("configuration change rejected; see .errors for the reason", "file", path)
	t.Journal.recordError(time.Now(), path, err)
	return errnoOf(err)
}

func errnoOf(err error) syscall.Errno {
	var plain syscall.Errno
	switch {
	case errors.As(err, &plain):
		return plain
	case errors.Is(err, ErrImmutable):
		return syscall.EPERM
	case errors.Is(err, model.ErrInvalid):
		return syscall.EINVAL
	case errors.Is(err, model.ErrNoQuorum):
		return syscall.EROFS
	case errors.Is(err, model.ErrConflict):
		return syscall.ESTALE
	case errors.Is(err, model.ErrBusy):
		return syscall.EBUSY
	case errors.Is(err, model.ErrNotFound):
		return syscall.ENOENT
	case errors.Is(err, model.ErrExists):
		return syscall.EEXIST
	case errors.Is(err, model.ErrUnavailable):
		return syscall.EHOSTDOWN
	}
	return syscall.EIO
}

// checkWritable refuses a change to a generated file, and any change without quorum.
func (t *tree) checkWritable(path string) syscall.Errno {
	if slices.Contains(generatedFiles(), path) {
		return t.refuse(path, ErrImmutable)
	}
	if t.Quorate() {
		return 0
	}
	return t.refuse(path,
		model.Errorf(model.ErrNoQuorum, "no quorum: a majority of the nodes is not responding, so the configuration "+
			"is read-only (see `sauh cluster status`)"))
}
