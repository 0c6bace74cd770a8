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

// gitPause is how long git has to write a file that it deleted. It does so within milliseconds, unless it writes many.
const gitPause = time.Second

// Unlink implements fs.NodeUnlinker.
func (d *dir) Unlink(ctx context.Context, name string) syscall.Errno {
	p := d.at(name)
	if isLocal(p) {
		return d.LoopbackNode.Unlink(ctx, name)
	}
	if errno := d.t.writable(p); errno != 0 {
		return errno
	}
	switch _, revision, ok := d.t.content(p); {
	case ok && revision == 0:
		d.t.abandon(p)
		return 0
	case ok && isGit(ctx):
		d.t.deleteLater(p, revision)
		return 0
	}
	return d.t.refuse(p, d.t.Changer.Delete(context.WithoutCancel(ctx), p, Any))
}

// isGit reports whether git asks. It deletes each file before it writes another version, and for that moment there would be no storage, or no rule of HA.
func isGit(ctx context.Context) bool {
	caller, ok := fuse.FromContext(ctx)
	if !ok {
		return false
	}
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", caller.Pid)) // who has ended is not git
	return strings.TrimSpace(string(name)) == "git"
}

// deleteLater hides a file at once, and deletes it if it is not written anew meanwhile. One that was, and is to go again, has a deletion of its own.
func (t *tree) deleteLater(path string, revision int64) {
	t.mu.Lock()
	t.leaving[path] = revision
	t.mu.Unlock()
	t.late.Go(func() {
		time.Sleep(gitPause)
		gone := store.KV{Key: model.ConfigPrefix + path, ModRevision: revision}
		if !t.isLeaving(gone) {
			return
		}
		err := t.Changer.Delete(context.Background(), path, revision)
		if !errors.Is(err, model.ErrConflict) { // then somebody has written since, and it stays
			_ = t.refuse(path, err) // git does not hear it: .errors has it
		}
		if t.isLeaving(gone) {
			t.keep(path)
		}
	})
}

// isLeaving reports whether a file, at this revision, is one that git deleted a moment ago.
func (t *tree) isLeaving(kv store.KV) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.leaving) > 0 && t.leaving[strings.TrimPrefix(kv.Key, model.ConfigPrefix)] == kv.ModRevision
}

// keep takes a deletion back, and returns the revision of the file that is there again, 0 if none was to go.
func (t *tree) keep(path string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	revision := t.leaving[path]
	delete(t.leaving, path)
	return revision
}
