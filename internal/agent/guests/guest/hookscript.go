package guest

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// HooksDeps are the dependencies of [Hooks].
type HooksDeps struct {
	Log      *slog.Logger
	Files    state.Guests
	Storages *storages.Service
	Store    store.Store
	Snippets *snippets.Service
	Locks    *Locks
	// Dir holds the copies of scripts from other nodes while they run.
	Dir string
	// CheckFile checks a script's file. Outside tests it is [Executable], which blocks while the script's storage
	// hangs.
	CheckFile func(path string) error
}

// Hooks runs guests' hook scripts as Proxmox VE does: on this node, as root, with the guest's ID and the phase as
// arguments. A guest's scripts run one at a time, so post-stop finishes before the next pre-start.
type Hooks struct {
	HooksDeps

	cleanDirOnce sync.Once // empties Dir

	mu    sync.Mutex
	locks map[model.VMID]chan struct{} // holds a token while a script of the guest runs; guarded by mu
}

// NewHooks returns a new [Hooks].
func NewHooks(d HooksDeps) *Hooks {
	return &Hooks{HooksDeps: d, locks: map[model.VMID]chan struct{}{}}
}

// The phases of a hook script.
const (
	PreStart  = "pre-start"
	PostStart = "post-start"
	preStop   = "pre-stop"
	postStop  = "post-stop"
)

// hookTimeout bounds a script, because the guest's start or stop waits for it.
const hookTimeout = 2 * time.Minute

// lookupTimeout bounds the search for a script, so that a hung storage cannot keep a guest from stopping.
const lookupTimeout = 2 * time.Second

// Run runs the guest's script, if it has one, for a phase and passes its output lines to logf.
func (h *Hooks) Run(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, phase string, logf func(string, ...any),
) error {
	volume := conf.HookScript()
	if volume == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hookTimeout)
	defer cancel()
	done, err := h.lock(ctx, id)
	if err != nil {
		return err
	}
	defer done()
	if set, err := h.Storages.Cached(); err == nil && phase == PreStart {
		h.Snippets.CatchUp(ctx, conf, set)
	}
	script, copied, err := h.script(ctx, id, volume, phase)
	if err == nil && copied != nil {
		if phase == PreStart {
			logf("NOTE: %s", copied.Note(volume))
		}
		var remove func()
		if script, remove, err = h.unpack(id, volume, copied); err == nil {
			defer remove()
		}
	}
	if err == nil {
		logf("%s: %s", phase, volume)
		defer h.Locks.lend(id, phase)()
		// Let a shell exec the script. If the agent (the per-node daemon) did it, a hung storage would block the exec,
		// and with it every other process start.
		err = sys.Lines(ctx, func(line string) {
			logf("%s: %s", phase, line)
		}, "/bin/sh", "-c", `exec "$0" "$@"`, script, id.String(), phase)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("killed after timeout of %s", hookTimeout)
	}
	if err != nil {
		return fmt.Errorf("hookscript %s, %s: %w", volume, phase, err)
	}
	return nil
}

// Check returns an error if a start could not run the script in volume. It does not run the script.
func (h *Hooks) Check(ctx context.Context, id model.VMID, volume string) error {
	ctx, cancel := context.WithTimeout(ctx, h.Storages.Timeout())
	defer cancel()
	_, _, err := h.script(ctx, id, volume, PreStart)
	return err
}

// lock waits until no other script of the guest is running.
func (h *Hooks) lock(ctx context.Context, id model.VMID) (done func(), err error) {
	h.mu.Lock()
	if h.locks[id] == nil {
		h.locks[id] = make(chan struct{}, 1)
	}
	token := h.locks[id]
	h.mu.Unlock()
	select {
	case token <- struct{}{}:
		return func() { <-token }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("a previous hookscript of guest %s is still running: %w", id, ctx.Err())
	}
}

// script returns the path of a volume such as "local:snippets/hook.sh", or else the copy of it that has followed the
// guest from another node.
func (h *Hooks) script(ctx context.Context, id model.VMID, volume, phase string) (string, *snippets.Copy, error) {
	set, err := h.Storages.Cached()
	if err != nil {
		return "", nil, err
	}
	if phase != PreStart { // a start can wait for a slow storage
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, lookupTimeout)
		defer cancel()
	}
	copied, err := h.Snippets.Substitute(ctx, id, volume, set)
	if copied != nil && !copied.Executable {
		err = model.Errorf(model.ErrInvalid, "the script is not executable; run chmod +x on it on node %s",
			copied.Source)
	}
	if err != nil || copied != nil {
		return "", copied, err
	}
	path, err := h.localScript(ctx, volume, set)
	return path, nil, err
}

// localScript returns the path of a script on this node's storage.
func (h *Hooks) localScript(ctx context.Context, volume string, set storages.Set) (string, error) {
	from, name, _ := strings.Cut(volume, ":")
	name, ok := strings.CutPrefix(name, "snippets/")
	if !ok || !filepath.IsLocal(name) {
		return "", model.Invalidf("hookscript", "%s is not a snippet volume; use storage:snippets/name", volume)
	}
	if _, err := set.Driver(from); err != nil { // fails if this node may not use the storage
		return "", err
	}
	i := slices.IndexFunc(set.All, func(s pveconf.Storage) bool { return s.ID == from })
	path := filepath.Join(set.All[i].SnippetsPath(), name)
	return storage.CallUnlessHung(ctx, h.Storages.BlockedCalls(), from+" hookscript", func() (string, error) {
		return path, h.CheckFile(path)
	}, func(cause error) error {
		return storage.Unreachablef("cannot access the script on storage '%s': %v", from, cause)
	})
}

// Executable returns an error unless path is a file that can be executed.
func Executable(path string) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return model.Errorf(model.ErrNotFound, "script '%s' does not exist", path)
	case err != nil:
		return err
	case !info.Mode().IsRegular() || info.Mode()&0o111 == 0:
		return model.Errorf(model.ErrInvalid, "script '%s' is not executable; run chmod +x on it", path)
	}
	f, err := os.Open(path) // stat may be served from a cache; open reaches the storage
	if err != nil {
		return err
	}
	return f.Close()
}

// PreStop runs the script of a guest that is about to be stopped. A failure is logged and does not prevent the stop.
func (h *Hooks) PreStop(ctx context.Context, id model.VMID, logf func(string, ...any)) {
	f, err := h.Files.Own(id)
	if err != nil {
		return
	}
	if err := h.Run(ctx, id, f.Config, preStop, logf); err != nil {
		logf("WARN: %v", err)
	}
}

// ownerCheckTimeout bounds the read that checks whether this node still owns a guest that has exited.
const ownerCheckTimeout = 2 * time.Second

// PostStop runs the script of a guest that has exited, unless it migrated away. It checks ownership in the store,
// because the cache may not show the migration yet.
func (h *Hooks) PostStop(ctx context.Context, id model.VMID) {
	f, err := h.Files.Own(id)
	if err != nil || f.Config.HookScript() == "" {
		return
	}
	readCtx, cancel := context.WithTimeout(ctx, ownerCheckTimeout)
	defer cancel()
	if _, err := h.Store.Get(readCtx, f.Key(), store.Linearizable); errors.Is(err, store.ErrNotFound) {
		return
	}
	logf := LogTo(h.Log, id)
	if err := h.Run(ctx, id, f.Config, postStop, logf); err != nil {
		h.Log.Warn("post-stop hookscript failed", "vmid", id, "err", err)
	}
}
