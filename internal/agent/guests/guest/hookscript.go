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
	// Dir holds the copies of scripts from other nodes while they run.
	Dir string
	// Usable is executable, which waits as long as the script's storage hangs.
	Usable func(path string) error
}

// Hooks run the scripts that guests name in hookscript: on this node, as root, with the guest's number and the phase as arguments, as in
// Proxmox VE. One script of a guest runs at a time, so what the end of a guest cleans up is clean before it starts again.
type Hooks struct {
	HooksDeps

	swept sync.Once // Dir was emptied

	mu   sync.Mutex
	turn map[model.VMID]chan struct{} // holds a token while a script of the guest runs; guarded by mu
}

// NewHooks returns a new [Hooks]. It starts nothing.
func NewHooks(d HooksDeps) *Hooks {
	return &Hooks{HooksDeps: d, turn: map[model.VMID]chan struct{}{}}
}

// The phases.
const (
	PreStart  = "pre-start"
	PostStart = "post-start"
	preStop   = "pre-stop"
	postStop  = "post-stop"
)

// hookLimit bounds a script: a guest that is to start, or to end, waits for it.
const hookLimit = 2 * time.Minute

// lookPatience is how long a script's storage has to show it: one that hangs must not keep a guest from being ended.
const lookPatience = 2 * time.Second

// Run runs the script of a phase; its lines go to logf. No script is no error.
func (h *Hooks) Run(ctx context.Context, id model.VMID, conf *pveconf.Guest, phase string, logf func(string, ...any)) error {
	volume := conf.HookScript()
	if volume == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, hookLimit)
	defer cancel()
	done, err := h.take(ctx, id)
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
		// By a shell, which becomes the script: until a storage shows the first page of a program, whoever starts that can start nothing else.
		err = sys.Lines(ctx, func(line string) { logf("%s: %s", phase, line) }, "/bin/sh", "-c", `exec "$0" "$@"`, script, id.String(), phase)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = fmt.Errorf("killed after timeout of %s", hookLimit)
	}
	if err != nil {
		return fmt.Errorf("hookscript %s, %s: %w", volume, phase, err)
	}
	return nil
}

// Check says why a start could not run the script in a volume. It does not run it.
func (h *Hooks) Check(ctx context.Context, id model.VMID, volume string) error {
	ctx, cancel := context.WithTimeout(ctx, h.Storages.Timeout())
	defer cancel()
	_, _, err := h.script(ctx, id, volume, PreStart)
	return err
}

// take waits until no script of the guest runs.
func (h *Hooks) take(ctx context.Context, id model.VMID) (done func(), err error) {
	h.mu.Lock()
	if h.turn[id] == nil {
		h.turn[id] = make(chan struct{}, 1)
	}
	turn := h.turn[id]
	h.mu.Unlock()
	select {
	case turn <- struct{}{}:
		return func() { <-turn }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("a previous hookscript of guest %s is still running: %w", id, ctx.Err())
	}
}

// script finds the file of a volume "local:snippets/hook.sh", or the copy that the guest uses instead.
func (h *Hooks) script(ctx context.Context, id model.VMID, volume, phase string) (string, *snippets.Copy, error) {
	set, err := h.Storages.Cached()
	if err != nil {
		return "", nil, err
	}
	if phase != PreStart { // a guest that starts can wait for a slow one
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, lookPatience)
		defer cancel()
	}
	copied, err := h.Snippets.Substitute(ctx, id, volume, set)
	if copied != nil && !copied.Executable {
		err = model.Errorf(model.ErrInvalid, "the script is not executable; run chmod +x on it on node %s", copied.Source)
	}
	if err != nil || copied != nil {
		return "", copied, err
	}
	path, err := h.ownScript(ctx, volume, set)
	return path, nil, err
}

// ownScript finds this node's file of a volume.
func (h *Hooks) ownScript(ctx context.Context, volume string, set storages.Set) (string, error) {
	from, name, _ := strings.Cut(volume, ":")
	name, ok := strings.CutPrefix(name, "snippets/")
	if !ok || !filepath.IsLocal(name) {
		return "", model.Invalidf("hookscript", "%s is not a snippet volume; use storage:snippets/name", volume)
	}
	if _, err := set.Driver(from); err != nil { // it says why this node may not use it
		return "", err
	}
	i := slices.IndexFunc(set.All, func(s pveconf.Storage) bool { return s.ID == from })
	path := filepath.Join(set.All[i].SnippetsPath(), name)
	return storage.WithinOne(ctx, h.Storages.Waits(), from+" hookscript", func() (string, error) { return path, h.Usable(path) }, func(cause error) error {
		return storage.Away("cannot access the script on storage '%s': %v", from, cause)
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
	f, err := os.Open(path) // the kernel may remember the file; for this it asks the storage
	if err != nil {
		return err
	}
	return f.Close()
}

// PreStop runs the script of a guest that is about to be ended. Nothing in it keeps the guest.
func (h *Hooks) PreStop(ctx context.Context, id model.VMID, logf func(string, ...any)) {
	f, err := h.Files.Own(id)
	if err != nil {
		return
	}
	if err := h.Run(ctx, id, f.Config, preStop, logf); err != nil {
		logf("WARN: %v", err)
	}
}

// ownerPatience bounds the question whose guest it is that has ended.
const ownerPatience = 2 * time.Second

// PostStop runs the script of a guest that has ended here and is still this node's. One that migrated away has not ended, and this node's copy of
// the store may not know that yet.
func (h *Hooks) PostStop(ctx context.Context, id model.VMID) {
	f, err := h.Files.Own(id)
	if err != nil || f.Config.HookScript() == "" {
		return
	}
	look, cancel := context.WithTimeout(ctx, ownerPatience)
	defer cancel()
	if _, err := h.Store.Get(look, f.Key(), store.Linearizable); errors.Is(err, store.ErrNotFound) {
		return
	}
	logf := func(format string, args ...any) { h.Log.Info(fmt.Sprintf(format, args...), "vmid", id) }
	if err := h.Run(ctx, id, f.Config, postStop, logf); err != nil {
		h.Log.Warn("post-stop hookscript failed", "vmid", id, "err", err)
	}
}
