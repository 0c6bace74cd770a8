package provision

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"uuid"

	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pending"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// EditorDeps are the dependencies of [Editor].
type EditorDeps struct {
	Node      string
	Log       *slog.Logger
	Store     store.Store
	Files     state.Guests
	Processes *guest.Table
	Tasks     guest.Tasks
	Creator   *Creator
	Storages  *storages.Service
	Volumes   *guest.Volumes
	Hotplug   *qemuvm.Hotplug
	// ApplyToContainer applies the pending values of keys to a running container, and returns the applied keys.
	ApplyToContainer func(ctx context.Context, id model.VMID, conf *pveconf.Guest, keys []string) ([]string, error)
	// Resources identifies the HA-managed guests.
	Resources *guest.Resources
	// CheckAddresses refuses a configuration whose NICs cannot have their addresses in a guest network.
	CheckAddresses func(model.VMID, *pveconf.Guest) error
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Editor changes the configurations of this node's guests. It implements api.GuestEdits.
// internal/core/pending/DESIGN.md describes the order of its steps and the recovery from a crash between them.
type Editor struct{ EditorDeps }

// NewEditor returns a new [Editor]. It starts nothing.
func NewEditor(d EditorDeps) *Editor {
	return &Editor{EditorDeps: d}
}

// EditGuest implements api.GuestEdits.
func (x *Editor) EditGuest(ctx context.Context, id model.VMID, e api.GuestEdit) error {
	if _, err := x.Files.Own(id); err != nil {
		return err
	}
	unlock, err := x.Tasks.Locks.TryLock(id, guest.LockConfig)
	if err != nil {
		return err
	}
	defer unlock()
	return x.EditLocked(ctx, id, e, func(format string, args ...any) {
		x.Log.Info("guest updated: "+fmt.Sprintf(format, args...), "vmid", id)
	})
}

// BeginEdit implements api.GuestEdits. It validates the edit before it starts the task.
func (x *Editor) BeginEdit(ctx context.Context, id model.VMID, e api.GuestEdit) (string, error) {
	if _, err := x.Files.Own(id); err != nil {
		return "", err
	}
	if err := x.check(ctx, id, e); err != nil {
		return "", err
	}
	return x.Tasks.Start(ctx, "qmconfig", id, guest.LockConfig, func(ctx context.Context, t *task.Task) error {
		return x.EditLocked(ctx, id, e, t.Logf)
	})
}

// EditLocked validates and applies an edit. The caller holds the guest's lock.
func (x *Editor) EditLocked(ctx context.Context, id model.VMID, e api.GuestEdit, logf func(string, ...any)) error {
	next, volumes, err := x.plan(ctx, id, e)
	if err != nil {
		return err
	}
	unreserve, err := x.Creator.Quotas.Reserve(ctx, x.Creator.growth(id, next, volumes))
	if err != nil {
		return err
	}
	defer unreserve()
	file, err := state.ReadGuestFile(ctx, x.Store, x.Node, id)
	if err != nil {
		return state.WriteError("update guest "+id.String(), err)
	}
	batch, err := x.Creator.beginVolumes(ctx, id, file.Value, next, volumes)
	if err != nil {
		return err
	}
	if err := x.makeVolumes(ctx, batch, volumes, &e, logf); err != nil {
		batch.end(ctx, err)
		return err
	}
	created := batch.created
	ctx = context.WithoutCancel(ctx) // a cancellation now would leave the commit's outcome unknown
	running := x.Processes.Get(id) != nil || x.Processes.Unknown(id) != nil
	var free []string
	err = state.EditFile(ctx, x.Store, "update guest "+id.String(), file.Key, func(old []byte) ([]byte, error) {
		conf, toFree, err := stageEdit(ctx, id, store.KV{Key: file.Key, Value: old}, e)
		if err != nil {
			return nil, err
		}
		if free = toFree; !running {
			toFree, err = state.ApplyPending(id, conf)
			free = append(free, toFree...)
		}
		return conf.Bytes(), err
	})
	if errors.Is(err, model.ErrNoQuorum) && len(created) > 0 { // the transaction may still have been committed
		err = &unknownOutcomeError{
			fmt.Errorf("%w; volume %s is kept until it is known whether the guest has it", err, created[0].ID),
		}
	}
	if batch.end(ctx, err); err != nil {
		return err
	}
	if running {
		var more []string
		more, err = plannerOf(model.KindOfKey(file.Key)).applyLive(ctx, x, id, e, created, logf)
		free = append(free, more...)
	}
	return api.PartlyApplied(errors.Join(err, x.Volumes.Free(ctx, id, free, logf)))
}

// editedKeys returns the canonical keys that an edit sets or deletes.
func editedKeys(e api.GuestEdit) []string {
	keys := make([]string, 0, len(e.Set)+len(e.Delete))
	for key := range e.Set {
		keys = append(keys, pveconf.Canonical(key))
	}
	for _, key := range e.Delete {
		keys = append(keys, pveconf.Canonical(key))
	}
	return keys
}

// unusedNewVolumes returns the new volumes that the configuration does not use, because their change was rejected.
func (x *Editor) unusedNewVolumes(ctx context.Context, id model.VMID, created []storage.Volume) (ids []string) {
	conf, err := state.ReadGuest(ctx, x.Store, x.Node, id)
	for _, v := range created {
		if err == nil && pending.UsedBy(conf, v.ID) == "" {
			ids = append(ids, v.ID)
		}
	}
	return ids
}

// stageEdit validates an edit, and returns the configuration with the edit as pending changes. free lists the volumes
// to delete.
func stageEdit(
	ctx context.Context, id model.VMID, file store.KV, e api.GuestEdit,
) (conf *pveconf.Guest, free []string, err error) {
	if err := pveconf.CheckDigest(file.Value, e.Digest); err != nil {
		return nil, nil, err
	}
	if len(file.Value) == 0 {
		return nil, nil, state.NoGuest(id)
	}
	if conf, err = pveconf.ParseAt(file.Key, file.Value); err != nil {
		return nil, nil, err
	}
	if lock := conf.Lock(); lock != "" && !e.SkipLock {
		return nil, nil, model.Errorf(model.ErrBusy, "%s is locked (%s)", conf.Kind().Noun(), lock)
	}
	had := conf.Unused()
	if free, err = pending.Stage(conf, e.Edit); err != nil {
		return nil, nil, err
	}
	pending.DropForeignUnused(conf, id, had)
	next, err := pending.Merged(conf)
	if err != nil {
		return nil, nil, err
	}
	return conf, free, refuseValues(ctx, next, e.Set)
}

// plan validates an edit as far as possible before any volume is created. It canonicalizes the keys of e and adds
// missing MAC addresses. It returns the resulting configuration, with placeholders for new volumes, and the volumes to
// create.
func (x *Editor) plan(ctx context.Context, id model.VMID, e api.GuestEdit) (*pveconf.Guest, []newVolume, error) {
	kv, err := state.ReadGuestFile(ctx, x.Store, x.Node, id)
	if err != nil {
		return nil, nil, state.WriteError("update guest "+id.String(), err)
	}
	old, err := pveconf.ParseAt(kv.Key, kv.Value)
	if err != nil {
		return nil, nil, err
	}
	rules := plannerOf(old.Kind())
	volumes, err := rules.planEdit(ctx, x, id, old, e)
	if err != nil {
		return nil, nil, err
	}
	dry := e
	dry.Set = maps.Clone(e.Set)
	for _, v := range volumes {
		dry.Set[v.key] = rules.placeholderValue(v)
	}
	next, _, err := stageEdit(ctx, id, kv, dry)
	if err == nil {
		err = x.checkRecoverable(id, old, next, volumes)
	}
	if err == nil {
		err = rules.checkEdit(ctx, x, id, old, next, e)
	}
	if err == nil {
		err = x.CheckAddresses(id, next)
	}
	if err == nil {
		err = x.checkSnippets(ctx, id, old, next)
	}
	return next, volumes, err
}

// checkRecoverable rejects a change from old to next after which HA could not recover the guest. next has placeholders
// for new volumes.
func (x *Editor) checkRecoverable(id model.VMID, old, next *pveconf.Guest, volumes []newVolume) error {
	changes, err := next.Pending()
	if err != nil {
		return err
	}
	for _, v := range volumes {
		if err := changes.Set.Set(v.key, v.placeholder()); err != nil {
			return err
		}
	}
	next = next.Clone()
	next.SetPending(changes)
	return x.Recoverable.CheckGuest(id, old, next)
}

// normalize canonicalizes keys and values, generates a requested vmgenid, and rejects invalid SSH keys.
func normalize(d pveconf.Datacenter, set map[string]string) error {
	if err := resolveAliases(set); err != nil {
		return err
	}
	for key, value := range set {
		if set[key] = pveconf.Normalize(key, value); key == "vmgenid" && value == "1" {
			set[key] = uuid.New().String()
		}
	}
	if tags, ok := set["tags"]; ok {
		set["tags"] = d.UniqueTags(tags)
	}
	var err error
	if keys, ok := set["sshkeys"]; ok {
		set["sshkeys"], err = pveconf.CleanSSHKeys(keys)
	}
	return err
}

// resolveAliases replaces alias keys, such as cdrom for ide2, with their canonical names, so that later checks apply to
// both. For cdrom it also adds media=cdrom.
func resolveAliases(set map[string]string) error {
	for _, key := range slices.Collect(maps.Keys(set)) {
		name := pveconf.Canonical(key)
		if name == key {
			continue
		}
		if _, both := set[name]; both {
			return model.Invalidf(key, "this option is an alias of %s, which is also set; specify only one of them",
				name)
		}
		if set[name] = set[key]; key == "cdrom" && !strings.Contains(set[key], ",media=") {
			set[name] += ",media=cdrom"
		}
		delete(set, key)
	}
	return nil
}

// hasVolume reports whether conf already references the volume in a disk value. Its storage then need not respond.
func hasVolume(conf *pveconf.Guest, value string) bool {
	d, err := pveconf.ParseDisk("scsi0", value)
	return err == nil && slices.Contains(pending.Volumes(conf), d.Volume)
}

// keepSize adds a missing size to a disk value, from the configuration or else from the storage. Clients omit the size
// when they change an option, but expect to read it back.
func (x *Editor) keepSize(ctx context.Context, conf *pveconf.Guest, key, value string) string {
	d, err := pveconf.ParseDisk(key, value)
	if err != nil || d.Size != 0 {
		return value
	}
	for _, have := range conf.Disks() {
		if have.Volume == d.Volume && have.Size != 0 {
			return d.Props.Set("size", units.FormatSize(have.Size)).Print(pveconf.DiskFormat())
		}
	}
	return x.Creator.withSize(ctx, d)
}

// makeVolumes creates new volumes and writes them into the edit.
func (x *Editor) makeVolumes(
	ctx context.Context, batch *volumeBatch, volumes []newVolume, e *api.GuestEdit, logf guest.Logf,
) error {
	e.Set = maps.Clone(e.Set)
	for _, v := range volumes {
		vol, err := batch.create(ctx, v, logf)
		if err == nil && pveconf.IsMountKey(v.key) {
			err = x.Creator.format(ctx, v, vol)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", v.key, err)
		}
		logf("%s: created volume %s (%d bytes)", v.key, vol.ID, vol.Size)
		e.Set[v.key] = v.value(vol)
	}
	return nil
}
