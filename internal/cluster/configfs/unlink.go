package configfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
)

// gitPause is how long git has to recreate a file that it deleted. It takes milliseconds, unless it writes many files.
const gitPause = time.Second

// Unlink implements fs.NodeUnlinker.
func (d *dir) Unlink(ctx context.Context, name string) syscall.Errno {
	p := d.childPath(name)
	if isLocal(p) {
		return d.LoopbackNode.Unlink(ctx, name)
	}
	if errno := d.t.checkWritable(p); errno != 0 {
		return errno
	}
	switch _, revision, ok := d.t.content(p); {
	case revision == 0 && d.t.provided(p) != nil:
	case ok && revision == 0:
		d.t.abandon(p)
		return 0
	case ok && isGit(ctx):
		d.t.deleteLater(p, revision)
		return 0
	}
	return d.t.refuse(p, d.t.Changer.Delete(context.WithoutCancel(ctx), p, Any))
}

// isGit reports whether the caller is git. git deletes each file before it writes another version, and in between the
// storages or HA rules would not exist.
func isGit(ctx context.Context) bool {
	caller, ok := fuse.FromContext(ctx)
	if !ok {
		return false
	}
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", caller.Pid)) // a caller that has exited does not count as git
	return strings.TrimSpace(string(name)) == "git"
}

// deleteLater hides a file at once, and deletes it unless it is recreated within gitPause. A file that is recreated and
// deleted again gets its own delay.
func (t *tree) deleteLater(path string, revision int64) {
	t.mu.Lock()
	t.deleting[path] = revision
	t.mu.Unlock()
	t.deletions.Go(func() {
		time.Sleep(gitPause)
		gone := store.KV{Key: model.ConfigPrefix + path, ModRevision: revision}
		if !t.isDeleting(gone) {
			return
		}
		err := t.Changer.Delete(context.Background(), path, revision)
		if !errors.Is(err, model.ErrConflict) { // on a conflict, a newer version was written and stays
			_ = t.refuse(path, err) // git gets no error, but .errors shows it
		}
		if t.isDeleting(gone) {
			t.cancelDelete(path)
		}
	})
}

// isDeleting reports whether this revision of a file has a delayed deletion pending.
func (t *tree) isDeleting(kv store.KV) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.deleting) > 0 && t.deleting[strings.TrimPrefix(kv.Key, model.ConfigPrefix)] == kv.ModRevision
}

// cancelDelete cancels a delayed deletion and returns the file's revision, or 0 if none was pending.
func (t *tree) cancelDelete(path string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	revision := t.deleting[path]
	delete(t.deleting, path)
	return revision
}
