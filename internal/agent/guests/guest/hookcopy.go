package guest

import (
	"context"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"syscall"

	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// CheckSnippets returns an error if a start on this node could not run a configuration's hook script or read its
// cicustom files. The guest may belong to another node. It runs and changes nothing.
func (h *Hooks) CheckSnippets(ctx context.Context, id model.VMID, conf *pveconf.Guest) error {
	if volume := conf.HookScript(); volume != "" {
		if err := h.Check(ctx, id, volume); err != nil {
			return fmt.Errorf("hookscript %s: %w", volume, err)
		}
	}
	c := conf.CloudInit().Custom
	if c == (pveconf.CICustom{}) || !slices.ContainsFunc(conf.Drives(), pveconf.Disk.CloudInit) {
		return nil
	}
	set, err := h.Storages.Cached()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, set.Timeout())
	defer cancel()
	_, err = h.Snippets.CloudInit(ctx, id, c, set, nil)
	return err
}

// unpack writes the copy of a hook script, which follows a guest to nodes that lack the script, to a file that only
// root can access. The caller holds the guest's script lock.
func (h *Hooks) unpack(id model.VMID, volume string, c *snippets.Copy) (file string, remove func(), err error) {
	// leftovers of an agent (the per-node daemon) that was killed during a script
	h.cleanDirOnce.Do(func() { _ = os.RemoveAll(h.Dir) })
	dir := filepath.Join(h.Dir, id.String())
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return "", nil, err
	}
	file, remove = filepath.Join(dir, path.Base(volume)), func() { _ = os.RemoveAll(dir) }
	// A child that is forked while the file is open for writing would make its execution fail with ETXTBSY.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	if err := os.WriteFile(file, c.Data, 0o700); err != nil {
		remove()
		return "", nil, err
	}
	return file, remove, nil
}
