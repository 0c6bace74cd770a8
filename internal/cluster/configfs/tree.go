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
	// ErrFixed: that cannot be done by a file.
	ErrFixed = errors.New("this file cannot be changed")
	// ErrCopy: the file cannot be renamed, but copied and deleted, which `mv` does upon it.
	ErrCopy = errors.New("cannot be renamed: copy it and delete the original")
)

// Snapshot is the store at one revision, as this node has it.
type Snapshot interface {
	Get(key string) (store.KV, bool)
	All(prefix string) iter.Seq[store.KV]
	Revision() int64
}

// Any is the revision of a file that is replaced whatever is there.
const Any = -1

// Changer changes the configuration. Paths are those of the store below model.ConfigPrefix. Each method returns once [Config.Snapshot] shows the change. Errors: the
// sentinels of model, ErrFixed, ErrCopy.
type Changer interface {
	// Put makes a file say data, which was made from what it said at revision over; 0 means that it must not be there.
	Put(ctx context.Context, path string, data []byte, over int64) (revision int64, err error)
	// Delete deletes a file if it is at revision over, or whatever is there with [Any].
	Delete(ctx context.Context, path string, over int64) error
	Rename(ctx context.Context, from, to string) error
}

// Warner is a [Changer] that knows what has no effect in a file.
type Warner interface {
	Warnings(path string) []string
}

// Config is what the file system shows, and whom it asks.
type Config struct {
	Node, Cluster string // names
	// Local is the directory for the files of this node alone; it is made.
	Local string
	// Snapshot must be quick: it is asked at each access.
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
	// drafts are files that were made and are not in the store yet, by path; guarded by mu.
	drafts map[string]*handle
	// leaving are files that git deleted a moment ago, with their revisions; guarded by mu.
	leaving map[string]int64
	// renamed counts how often a file of that path was renamed; guarded by mu.
	renamed map[string]uint64
	late    sync.WaitGroup // their deletions
}

func newTree(c Config) (*dir, error) {
	if err := os.MkdirAll(c.Local, 0o700); err != nil {
		return nil, err
	}
	t := &tree{Config: c, drafts: map[string]*handle{}, leaving: map[string]int64{}, renamed: map[string]uint64{}}
	return &dir{fs.LoopbackNode{RootData: &fs.LoopbackRoot{Path: c.Local}}, t}, nil
}

// here is where a path is among the local files.
func (t *tree) here(path string) string { return filepath.Join(t.Local, filepath.FromSlash(path)) }

// content is what a file says now, and at which revision it was changed, 0 for one that is not in the store yet.
func (t *tree) content(path string) (data []byte, revision int64, ok bool) {
	s := t.Snapshot()
	if made := t.made(s, path); made != nil {
		return made, s.Revision(), true
	}
	if kv, ok := s.Get(model.ConfigPrefix + path); ok && !isLocal(path) && !t.isLeaving(kv) {
		return kv.Value, kv.ModRevision, true
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return nil, 0, t.drafts[path] != nil
}

// isDir reports whether an ordinary path is a directory.
func (t *tree) isDir(path string) bool {
	s := t.Snapshot()
	if isPlace(s, path) || t.inUse(s, path) {
		return true
	}
	info, err := os.Lstat(t.here(path))
	return err == nil && info.IsDir()
}

// inUse reports whether there is configuration below a path.
func (t *tree) inUse(s Snapshot, path string) bool {
	for range s.All(model.ConfigPrefix + path + "/") {
		return true
	}
	return false
}

// describe fills in what stat shows.
func (t *tree) describe(path string, isDir bool, size int, out *fuse.Attr) {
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

// put writes a file and notes its warnings.
func (t *tree) put(ctx context.Context, path string, data []byte, over int64) (int64, error) {
	revision, err := t.Changer.Put(ctx, path, data, over)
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
		t.Journal.refused(time.Now(), path, errors.New("saved, but: "+strings.Join(warnings, "\n")))
	}
}

// refuse notes why something was not done, and returns the number for it.
func (t *tree) refuse(path string, err error) syscall.Errno {
	if err == nil {
		return 0
	}
	if errors.Is(err, ErrCopy) {
		return syscall.EXDEV // nobody was refused anything yet
	}
	t.Log.Info("configuration change rejected; see .errors for the reason", "file", path) // the error may quote a secret
	t.Journal.refused(time.Now(), path, err)
	return errnoOf(err)
}

func errnoOf(err error) syscall.Errno {
	var plain syscall.Errno
	switch {
	case errors.As(err, &plain):
		return plain
	case errors.Is(err, ErrFixed):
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

// writable refuses a change that is known to be none.
func (t *tree) writable(path string) syscall.Errno {
	if slices.Contains(madeFiles(), path) {
		return t.refuse(path, ErrFixed)
	}
	if t.Quorate() {
		return 0
	}
	return t.refuse(path, model.Errorf(model.ErrNoQuorum, "no quorum: a majority of the nodes is not responding, so the configuration is read-only (see `sauh cluster status`)"))
}
