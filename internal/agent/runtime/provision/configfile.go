package provision

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/runtime/lxcct"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/textfile"
)

// FileWriterDeps are the dependencies of [FileWriter].
type FileWriterDeps struct {
	Editor    *Editor
	Importer  *Importer
	Migrate   func(ctx context.Context, id model.VMID, r api.MigrateRequest) (upid string, err error)
	Tasks     *task.List
	MayDelete func(ctx context.Context, id model.VMID, purge bool) error // refuses to delete a guest that is replicated
	Storages  *storages.Service
}

// FileWriter applies writes to the configuration files of this node's guests, which users make through the
// configuration mount (Sauh's equivalent of /etc/pve).
type FileWriter struct{ FileWriterDeps }

// NewFileWriter returns a new [FileWriter]. It starts nothing.
func NewFileWriter(d FileWriterDeps) *FileWriter {
	return &FileWriter{FileWriterDeps: d}
}

// FileChange is one change to a guest's configuration file.
type FileChange struct {
	VMID model.VMID `json:"vmid"`
	// Kind is that of the file's directory.
	Kind model.GuestKind `json:"-"`
	// Data is the new content. Over is the revision of the file that it replaces.
	Data []byte `json:"data,omitempty"`
	Over int64  `json:"over,omitempty"`
	// If Delete is set, the file is deleted instead, and must be at revision Over if that is positive. If To is set,
	// the guest is migrated to that node instead.
	Delete bool   `json:"delete,omitempty"`
	To     string `json:"to,omitempty"`
}

// Change applies r and returns the resulting revision, or 0 if that is unknown.
func (w *FileWriter) Change(ctx context.Context, r FileChange) (int64, error) {
	switch f, err := w.Editor.Files.Owner(r.VMID); {
	case err == nil && f.Kind().Type() != r.Kind.Type():
		return 0, model.Errorf(model.ErrExists, "%s %s has that ID; its configuration file is %s",
			f.Kind().Noun(), f.ID,
			f.Kind().ConfigPath(f.Node, f.ID))
	case r.To != "":
		return 0, w.migrate(ctx, r.VMID, r.To)
	case r.Delete:
		return 0, w.delete(ctx, r.VMID, r.Over)
	case errors.Is(err, model.ErrNotFound) && r.Over <= 0:
		return 0, w.Importer.addFile(ctx, r.Kind, r.VMID, r.Data)
	}
	return w.write(ctx, r)
}

// migrate migrates a stopped guest to another node.
func (w *FileWriter) migrate(ctx context.Context, id model.VMID, target string) error {
	f, err := w.Editor.Files.Readable(id)
	if err != nil {
		return err
	}
	set, err := w.Storages.Cached()
	if err != nil {
		return err
	}
	migrate, running := fmt.Sprintf("%s migrate %s --to %s", f.Kind().Command(), id, target), "--online"
	if f.Kind() == model.CT {
		running = "--restart"
	}
	if w.Editor.Processes.Get(id) != nil {
		return model.Errorf(model.ErrBusy, "guest %s is running; migrate it with `%s %s`", id, migrate, running)
	}
	if why := set.LocalReason(f.Config.Disks()); why != "" {
		return model.Errorf(model.ErrBusy, "%s; migrate guest %s and its disks with `%s`", why, id, migrate)
	}
	upid, err := w.Migrate(ctx, id, api.MigrateRequest{Target: target})
	if err != nil {
		return err
	}
	return w.Tasks.Wait(ctx, upid)
}

// delete removes a guest that could be destroyed, but keeps its volumes.
func (w *FileWriter) delete(ctx context.Context, id model.VMID, over int64) error {
	if _, err := w.Editor.Files.Own(id); err != nil {
		return err
	}
	if err := w.MayDelete(ctx, id, false); err != nil {
		return err
	}
	unlock, err := w.Editor.Tasks.Locks.TryLock(id, "configuration file deletion")
	if err != nil {
		return err
	}
	defer unlock()
	if over > 0 {
		old, err := state.ReadGuestFile(ctx, w.Editor.Store, w.Editor.Node, id)
		if err != nil || old.ModRevision != over {
			return state.WriteError("delete the configuration of guest "+id.String(), cmp.Or(err, store.ErrConflict))
		}
	}
	_, err = w.Editor.Creator.Forget(ctx, id)
	return err
}

// write replaces the configuration of an existing guest.
func (w *FileWriter) write(ctx context.Context, r FileChange) (int64, error) {
	x, id := w.Editor, r.VMID
	what := "write the configuration of guest " + id.String()
	switch f, err := x.Files.Owner(id); {
	case err != nil: // the guest was deleted after the file was opened
		return 0, state.WriteError(what, store.ErrConflict)
	case f.Node != x.Node:
		return 0, model.Errorf(model.ErrExists, "guest %s is on node %s; its configuration file is %s",
			id, f.Node, f.Kind().ConfigPath(f.Node, id))
	}
	unlock, err := x.Tasks.Locks.TryLockForFile(id)
	if err != nil {
		return 0, err
	}
	defer unlock()
	if err := x.Processes.Unknown(id); err != nil {
		return 0, err
	}
	old, err := state.ReadGuestFile(ctx, x.Store, x.Node, id)
	if err != nil || old.ModRevision == 0 || r.Over != configfs.Any && r.Over != old.ModRevision {
		return 0, state.WriteError(what, cmp.Or(err, store.ErrConflict))
	}
	r.Data = placeAppended(old.Key, old.Value, r.Data)
	j, err := w.checkFile(ctx, id, old, r.Data)
	if err != nil {
		return 0, err
	}
	if x.Processes.Get(id) != nil && !j.repairs {
		return 0, w.editRunning(ctx, id, j)
	}
	next := j.conf.Bytes()
	if len(next) > len(old.Value) {
		if err := state.CheckGuestSize(id, next); err != nil {
			return 0, err
		}
	}
	if !j.repairs { // replacing an unreadable file skips these checks, so that a repair is never refused
		if err := x.CheckAddresses(id, j.conf); err != nil {
			return 0, err
		}
		release, err := x.Creator.Quotas.Reserve(ctx, x.Creator.growth(id, j.conf, nil))
		if err != nil {
			return 0, err
		}
		defer release()
	}
	rev, err := x.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: old.Key, Revision: old.ModRevision}}, Then: []store.Op{store.Put(old.Key, next)},
	})
	if err != nil || len(j.free) == 0 {
		return rev, state.WriteError(what, err)
	}
	// on failure, the volumes stay in the file as unused disks
	if err := x.Volumes.Free(ctx, id, j.free, w.logf(id)); err != nil {
		x.Log.Warn("guest configuration file was written but not fully applied", "vmid", id, "err", err)
	}
	return 0, nil
}

func (w *FileWriter) logf(id model.VMID) func(format string, args ...any) {
	return func(format string, args ...any) {
		w.Editor.Log.Info("guest configuration file written: "+fmt.Sprintf(format, args...), "vmid", id)
	}
}

// editRunning applies the change as `sauh vm set` would, because the main section must describe the running guest. Raw
// LXC keys cannot be pending, so they are saved in the main section and apply at the next start.
func (w *FileWriter) editRunning(ctx context.Context, id model.VMID, j checkedFile) error {
	if j.removedHostAccess != "" {
		return model.Errorf(model.ErrBusy, "%s cannot be removed while container %s runs, because HA would not know "+
			"that it still has access to the node; run `sauh ct shutdown %[2]s` first", j.removedHostAccess, id)
	}
	e := j.edit
	for _, key := range editedKeys(e) {
		if !pveconf.KeysOf(j.conf.Kind()).Known(key) {
			return model.Invalidf(key, "no such option; unknown options can be written only while the guest is stopped")
		}
	}
	if len(e.Set)+len(e.Delete) > 0 { // otherwise only the order of the lines can differ
		if err := w.Editor.EditLocked(ctx, id, e, w.logf(id)); err != nil {
			return err
		}
	}
	if !j.changesRaw {
		return nil
	}
	what := "save the raw LXC keys of guest " + id.String()
	return state.EditGuestFile(ctx, w.Editor.Store, what, w.Editor.Node, id, func(conf *pveconf.Guest) error {
		for _, p := range conf.Container().Raw {
			conf.Delete(p.Key)
		}
		return addRawKeys(conf, j.conf.Container().Raw)
	})
}

// checkedFile is a configuration file that has passed validation.
type checkedFile struct {
	conf *pveconf.Guest // the content to store if the guest is stopped
	edit api.GuestEdit  // the difference from the old content
	free []string       // volumes to delete afterwards
	// repairs is set if the old content was unreadable, so the difference is unknown.
	repairs bool
	// changesRaw is set if a container's lxc.* lines differ, which edit cannot express.
	changesRaw bool
	// removedHostAccess is a raw LXC key that was removed from the file, and that gave the container access to the node
	// and so prevented its recovery by HA. It is "" if there is none.
	removedHostAccess string
}

func removedHostAccessKey(was, conf *pveconf.Guest) string {
	has := func(g *pveconf.Guest, key string) bool {
		return slices.ContainsFunc(g.Container().Raw, func(p pveconf.Prop) bool { return p.Key == key })
	}
	for _, t := range was.Ties(pveconf.Recovery) {
		if has(was, t.Key) && !has(conf, t.Key) {
			return t.Key
		}
	}
	return ""
}

// checkFile rejects what `sauh vm set` would reject. If the old content is unreadable, the new content is not compared
// with it.
func (w *FileWriter) checkFile(
	ctx context.Context, id model.VMID, old store.KV, next []byte,
) (j checkedFile, err error) {
	conf, err := pveconf.ParseAt(old.Key, next)
	if err != nil {
		return j, err
	}
	if _, err := pending.Merged(conf); err != nil {
		return j, err
	}
	was, err := pveconf.ParseAt(old.Key, old.Value)
	if err != nil {
		return checkedFile{
			conf: conf, repairs: true,
		}, errors.Join(w.checkNewVolumes(ctx, id, conf, pveconf.NewGuest(conf.Kind())),
			w.checkKeepsActiveDisks(id, conf))
	}
	if !slices.EqualFunc(was.Sections(), conf.Sections(), sameSection) {
		return j, model.Invalidf("[…]",
			"snapshot and pending sections cannot be edited: they must match the disks and the running guest")
	}
	if err := w.checkNewVolumes(ctx, id, conf, was); err != nil {
		return j, err
	}
	e := difference(was, conf)
	e.Digest, e.SkipLock = pveconf.Digest(old.Value), was.Lock() != conf.Lock()
	free, err := keepAsUnused(id, conf, was, e)
	if err != nil {
		return j, err
	}
	known := e
	known.Delete = slices.DeleteFunc(slices.Clone(e.Delete), func(key string) bool {
		return !pveconf.KeysOf(conf.Kind()).Known(key)
	})
	if _, _, err := stageEdit(ctx, id, old, known); err != nil {
		return j, err
	}
	if err := w.Editor.Recoverable.CheckGuest(id, was, conf); err != nil {
		return j, err
	}
	if err := w.Editor.checkSnippets(ctx, id, was, conf); err != nil {
		return j, err
	}
	j = checkedFile{conf: conf, edit: e, free: free}
	if conf.Kind() == model.CT {
		j.changesRaw = !slices.Equal(was.Container().Raw, conf.Container().Raw)
		j.removedHostAccess = removedHostAccessKey(was, conf)
		// a copy, because planning normalizes the values and the file keeps them as written
		known.Set = maps.Clone(e.Set)
		if _, err := w.Editor.Creator.planContainerEdit(ctx, id, was, known); err != nil {
			return j, err
		}
	}
	if j.changesRaw {
		if err := lxcct.Validate(id, conf); err != nil {
			return j, err
		}
	}
	return j, fillGenerated(w.Editor.Creator.Datacenter(), conf, e)
}

// sameSection compares two sections after textfile.Settings has normalized them, because a written file is normalized
// but the stored one may not have been.
func sameSection(a, b pveconf.GuestSection) bool {
	clean := func(text string) string {
		if data, err := textfile.Settings([]byte(text)); err == nil {
			text = string(data)
		}
		return strings.TrimSpace(text)
	}
	return a.Name == b.Name && clean(a.Text) == clean(b.Text)
}

// checkKeepsActiveDisks rejects a configuration that omits a disk of the running guest, because the volume would have
// no owner.
func (w *FileWriter) checkKeepsActiveDisks(id model.VMID, conf *pveconf.Guest) error {
	p := w.Editor.Processes.Get(id)
	if p == nil {
		return nil
	}
	for _, d := range p.Info().Disks {
		if state.OwnsVolume(id, d.Volume) && !conf.References(d.Volume) {
			return model.Errorf(model.ErrBusy,
				"running guest %s uses %s as %s; keep it in the configuration file and detach it afterwards",
				id, d.Volume, d.Key)
		}
	}
	return nil
}

// checkNewVolumes rejects newly referenced volumes that do not exist or that another guest uses.
func (w *FileWriter) checkNewVolumes(ctx context.Context, id model.VMID, conf, was *pveconf.Guest) error {
	set, err := w.Storages.Cached()
	if err != nil {
		return err
	}
	had := pending.Volumes(was)
	for _, volume := range pending.Volumes(conf) {
		if slices.Contains(had, volume) || pveconf.IsCloudInit(volume) {
			continue
		}
		if user := w.Editor.Volumes.UserOf(volume, id); user != "" {
			return model.Errorf(model.ErrBusy, "volume %s is in use as %s", volume, user)
		}
		if _, err := set.Lookup(ctx, volume); err != nil {
			return model.Errorf(model.ErrInvalid, "volume %s cannot be used: %v", volume, err)
		}
	}
	return nil
}

// keepAsUnused turns the volumes that conf no longer references into unused[n] entries. Removing such an entry means
// deleting the volume, which a file write may not do. The exception is the cloud-init volume, which would conflict with
// the next one and is returned in free.
func keepAsUnused(id model.VMID, conf, was *pveconf.Guest, e api.GuestEdit) (free []string, err error) {
	had, unused := conf.Unused(), was.Unused()
	if free, err = revertPending(conf, editedKeys(e)); err != nil {
		return nil, err
	}
	has := pending.Volumes(conf)
	for _, volume := range pending.Volumes(was) {
		if slices.Contains(has, volume) {
			continue
		}
		if pveconf.IsCloudInit(volume) {
			free = append(free, volume)
		} else if i := slices.IndexFunc(unused, func(p pveconf.Prop) bool { return p.Value == volume }); i >= 0 {
			return nil, model.Invalidf(unused[i].Key,
				"volume %s would be orphaned; delete it with `%s set %s --delete %s`", volume,
				conf.Kind().Command(), id, unused[i].Key)
		}
		if err := conf.AddUnused(volume); err != nil {
			return nil, err
		}
	}
	pending.DropForeignUnused(conf, id, had)
	return free, nil
}

// revertPending reverts the pending changes of edited keys. Otherwise the next start would undo the edit, and might
// delete the disk that it names.
func revertPending(conf *pveconf.Guest, edited []string) (free []string, err error) {
	pendingKeys, err := pending.Keys(conf)
	edited = slices.DeleteFunc(edited, func(key string) bool { return !slices.Contains(pendingKeys, key) })
	if err != nil || len(edited) == 0 {
		return nil, err // leave the section unchanged
	}
	return pending.Stage(conf, pending.Edit{Revert: edited})
}

// difference returns the edit that turns was into conf. It omits unused[n] entries for the guest's existing volumes,
// which follow from the other changes.
func difference(was, conf *pveconf.Guest) (e api.GuestEdit) {
	had := pending.Volumes(was)
	isUnused := func(key, _ string) bool { family, _, _ := pveconf.SplitIndex(key); return family == "unused" }
	before, after := was.Values(), conf.Values()
	maps.DeleteFunc(before, isUnused)
	maps.DeleteFunc(after, func(key, volume string) bool { return isUnused(key, "") && slices.Contains(had, volume) })
	e.Set = map[string]string{}
	for key, value := range after {
		if old, ok := before[key]; !ok || old != value {
			e.Set[key] = value
		}
	}
	for _, key := range slices.Sorted(maps.Keys(before)) {
		if _, ok := after[key]; !ok {
			e.Delete = append(e.Delete, key)
		}
	}
	return e
}

// fillGenerated fills in the values that the API would generate: missing MAC addresses and the password hash.
func fillGenerated(d pveconf.Datacenter, conf *pveconf.Guest, e api.GuestEdit) error {
	for key, value := range e.Set {
		filled, err := value, error(nil)
		switch family, _, _ := pveconf.SplitIndex(key); {
		case family == "net" && conf.Kind() == model.CT:
			filled, err = addContainerMAC(d, key, value)
		case family == "net":
			filled, err = addMAC(d, key, value)
		case key == "cipassword":
			filled = qemuvm.HashPassword(value, conf.OSType())
		}
		if err == nil && filled != value {
			err = conf.Set(key, filled)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
