package restore

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"slices"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// guestToReplace returns the configuration of the guest that a request replaces, or nil if its ID is free.
func (s *Service) guestToReplace(ctx context.Context, r api.GuestRestoreRequest) (*pveconf.Guest, error) {
	g, err := s.Files.Owner(r.VMID)
	if err != nil {
		return nil, nil //nolint:nilerr,nilnil // no such guest; reserving the ID decides
	}
	remedy := ""
	switch {
	case g.Kind() != r.Kind:
		remedy = "restore to another ID, or destroy that guest first"
	case !r.Force:
		remedy = "restore to another ID, or replace it with --force"
	case g.Node != s.Node:
		remedy = "restore it on that node"
	default:
		return s.readReplaceable(ctx, r.VMID)
	}
	return nil, model.Errorf(model.ErrExists,
		"unable to restore %s %s - %s %[2]s already exists on node '%[4]s'; %[5]s",
		r.Kind.Noun(), r.VMID, g.Kind().Noun(), g.Node, remedy)
}

// readReplaceable reads the configuration of a guest of this node, and refuses one that must not be replaced now.
func (s *Service) readReplaceable(ctx context.Context, id model.VMID) (*pveconf.Guest, error) {
	// Unknown fails if this node cannot tell whether the guest is running
	if err := s.Processes.Unknown(id); err != nil {
		return nil, err
	}
	o, err := guest.ReadOwnership(ctx, s.Store, s.Storages, id, s.Node)
	if err != nil {
		return nil, err
	}
	conf, err := o.Parse()
	if err != nil {
		return nil, model.Errorf(model.ErrInvalid,
			"the configuration of guest %s is invalid: %v; correct it, or restore to another ID", id, err)
	}
	failover, err := s.failoverPending(ctx, id)
	if err != nil {
		return nil, err
	}
	kind, why := o.Kind(), ""
	switch lock := conf.Lock(); {
	case conf.Protection():
		why = "protection mode enabled; disable it with `" + kind.Command() + " set " + id.String() + " --protection 0`"
	case s.Processes.Get(id) != nil:
		why = kind.Noun() + " is running; stop it first"
	case lock != "" && lock != disks.LockSuspended:
		why = kind.Noun() + " is locked (" + lock + ")"
	// an Intent is the record of a migration in progress
	case o.Intent.Revision != 0:
		why = "it is being migrated"
	case failover:
		why = "its failover is not complete; start it once, or restore to another ID"
	default:
		return conf, nil
	}
	return nil, model.Errorf(model.ErrBusy, "unable to restore %s %s - %s", kind.Noun(), id, why)
}

// failoverPending reports whether the guest's next start would turn replicas into its disks, because the guest has
// failed over to this node.
func (s *Service) failoverPending(ctx context.Context, id model.VMID) (bool, error) {
	records, _, err := s.Store.List(ctx, model.FailoverPrefix+id.String()+"/", store.Linearizable)
	return slices.ContainsFunc(records, func(kv store.KV) bool {
		var f model.Failover
		// Snapshot is empty until the replicas have been promoted
		return json.Unmarshal(kv.Value, &f) == nil && f.Snapshot == ""
	}), state.WriteError("look up guest "+id.String(), err)
}

// oldVolumes splits the volumes of the replaced guest. As in Proxmox VE, a disk is deleted only if the backup has one
// for its key, and the others are kept as unused. Saved memory and an obsolete cloud-init drive are deleted too.
func (j *job) oldVolumes() (obsolete, kept []string) {
	if j.replaced == nil {
		return nil, nil
	}
	var superseded []string
	for _, d := range j.replaced.OwnDisks() {
		restored := func(v volume) bool { return v.key == d.Key && j.hasData(v.key) }
		if slices.ContainsFunc(j.volumes, restored) {
			superseded = append(superseded, d.Value)
		}
	}
	memory, _ := j.replaced.Get("vmstate")
	superseded = append(superseded, memory)
	snapshots, _ := j.replaced.Snapshots() // an unreadable snapshot contributes no volumes
	for _, snapshot := range snapshots {
		superseded = append(superseded, snapshot.VMState)
	}
	for _, id := range volumesOf(j.replaced) {
		switch {
		case !state.OwnsVolume(j.VMID, id) || pveconf.IsCloudInit(id) && j.conf.References(id):
		case slices.Contains(superseded, id) || pveconf.IsCloudInit(id):
			obsolete = append(obsolete, id)
		default:
			kept = append(kept, id)
		}
	}
	return obsolete, kept
}

// hasData reports whether the backup has the content of a new volume. A mount point that it omits is created empty.
func (j *job) hasData(key string) bool {
	hasKey := func(d pveconf.BackupDisk) bool { return d.Key == key }
	return j.Kind == model.VM ||
		slices.ContainsFunc(j.saved.Config.BackupDisks(), hasKey) && !slices.ContainsFunc(j.saved.Missing(), hasKey)
}

// checkUnused refuses to replace a guest whose disks other guests need, as the linked clones of a template do.
func (s *Service) checkUnused(ctx context.Context, j *job) error {
	obsolete, _ := j.oldVolumes()
	for _, id := range obsolete {
		if user := s.Volumes.UserOf(id, j.VMID); user != "" {
			return model.Errorf(model.ErrBusy, "volume %s of guest %s is also in use as %s; restore to another ID",
				id, j.VMID, user)
		}
		name, _ := state.VolumeStorage(id)
		// the error is ignored: the old guest's storage may be gone, which is a common reason to restore
		drv, _ := j.storages.Driver(name)
		if checker, ok := drv.(storage.UseChecker); ok {
			ctx, cancel := context.WithTimeout(ctx, s.Storages.Timeout())
			err := checker.CheckUnused(ctx, id)
			cancel()
			if errors.Is(err, storage.ErrInUse) {
				return model.Errorf(model.ErrBusy, "%v; restore to another ID", err)
			}
		}
	}
	return nil
}

// reserve prevents other operations from taking the job's VMID. A new guest gets a placeholder, an empty and locked
// configuration. A guest that is being replaced is not modified; its in-memory lock on this node excludes other
// operations.
func (s *Service) reserve(ctx context.Context, j *job, rec *record) error {
	if j.replaced != nil {
		return s.checkUnchanged(ctx, j)
	}
	if err := s.save(rec); err != nil {
		return err
	}
	placeholder := pveconf.NewGuest(j.Kind)
	if err := rec.markTemporary(placeholder); err != nil {
		return err
	}
	j.expectedFile = placeholder.Bytes()
	_, err := state.NewGuest{Node: s.Node, ID: j.VMID, Kind: j.Kind, File: j.expectedFile}.Commit(ctx, s.Store)
	return err
}

// checkUnchanged repeats the checks of the guest that is replaced.
func (s *Service) checkUnchanged(ctx context.Context, j *job) error {
	current, err := s.readReplaceable(ctx, j.VMID)
	if err != nil {
		return err
	}
	if j.expectedFile = j.replaced.Bytes(); !bytes.Equal(current.Bytes(), j.expectedFile) {
		return errChanged(j.VMID)
	}
	return s.checkUnused(ctx, j)
}

func errChanged(id model.VMID) error {
	return model.Errorf(model.ErrConflict, "the configuration of guest %s was changed during the restore; retry", id)
}

// commit replaces the old guest or the placeholder with the restored guest, in one transaction.
func (s *Service) commit(ctx context.Context, j *job, rec *record, logf guest.Logf) error {
	if err := context.Cause(ctx); err != nil {
		return err
	}
	// cancellation is ignored from here on, so that the task's result matches the store
	ctx = context.WithoutCancel(ctx)
	if j.replaced != nil {
		if err := s.whenQuorate(ctx, func() error { return s.checkUnchanged(ctx, j) }); err != nil {
			return err
		}
		snapshots, _ := j.replaced.Snapshots()
		for _, snapshot := range snapshots {
			rec.Snapshots = append(rec.Snapshots, snapshot.Name)
		}
	}
	rec.Obsolete, rec.Kept = j.oldVolumes()
	for _, id := range rec.Obsolete {
		s.identify(ctx, rec, id)
	}
	for _, id := range rec.Kept {
		if err := j.conf.AddUnused(id); err != nil {
			return err
		}
		logf("keeping volume %s as unused, because the backup does not replace it", id)
	}
	file := j.conf.Bytes()
	rec.Digest = pveconf.Digest(file)
	if err := s.save(rec); err != nil {
		return err
	}
	return s.whenQuorate(ctx, func() (err error) {
		for range state.EditTries {
			if err = s.commitOnce(ctx, j, rec, file); !errors.Is(err, store.ErrConflict) {
				break
			}
		}
		return state.WriteError("restore guest "+j.VMID.String(), err)
	})
}

func (s *Service) whenQuorate(ctx context.Context, f func() error) error {
	return state.RetryNoQuorum(ctx, state.QuorumTimeout, f)
}

// commitOnce is idempotent, so that it can be repeated after a lost response.
func (s *Service) commitOnce(ctx context.Context, j *job, rec *record, file []byte) error {
	current, err := state.Read(ctx, s.Store, j.Kind.ConfigKey(s.Node, j.VMID))
	switch {
	case err != nil:
		return err
	case current.ModRevision != 0 && bytes.Equal(current.Value, j.expectedFile):
	case current.ModRevision != 0 && bytes.Equal(current.Value, file):
		return nil
	default:
		return errChanged(j.VMID)
	}
	// The second condition requires that the guest has no migration record (model.Intent).
	txn := store.Txn{
		If: []store.Cond{
			{Key: current.Key, Revision: current.ModRevision}, {Key: model.IntentPrefix + j.VMID.String()},
		},
		Then: []store.Op{store.Put(current.Key, file)},
	}
	if rec.Shared != nil && !j.bootTest { // the volumes of a boot test remain temporary
		volumes, err := state.Read(ctx, s.Store, rec.key())
		if err != nil {
			return err
		}
		txn.If = append(txn.If, store.Cond{Key: rec.key(), Revision: volumes.ModRevision})
		txn.Then = append(txn.Then, store.Delete(rec.key()))
	}
	if j.firewall != nil {
		rules, err := state.Read(ctx, s.Store, state.GuestFirewallKey(j.VMID))
		if err != nil {
			return err
		}
		txn.If = append(txn.If, store.Cond{Key: rules.Key, Revision: rules.ModRevision})
		txn.Then = append(txn.Then, store.Put(rules.Key, j.firewall))
	}
	// The replicas are those of the old guest. HA must not fail over to them, even if volume names repeat.
	syncs, _, err := s.Store.List(ctx, model.ReplicationPrefix+j.VMID.String()+"-", store.Linearizable)
	if err != nil {
		return err
	}
	for _, kv := range syncs {
		txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
		txn.Then = append(txn.Then, store.Delete(kv.Key))
	}
	if err := s.addToPool(ctx, j, &txn); err != nil {
		return err
	}
	_, err = s.Store.Txn(ctx, txn)
	return err
}

// addToPool adds the guest's membership in the requested pool to txn.
func (s *Service) addToPool(ctx context.Context, j *job, txn *store.Txn) error {
	if j.Pool == "" {
		return nil
	}
	users, err := state.Read(ctx, s.Store, state.UserCfgKey)
	if err != nil {
		return state.WriteError("look up pool "+j.Pool, err)
	}
	c, _ := access.Parse(users.Value)
	switch other := c.PoolOf(j.VMID); other {
	case j.Pool:
		return nil
	case "":
	default:
		return model.Invalidf("pool", "guest %s is in pool '%s'; omit pool, or move the guest first", j.VMID, other)
	}
	if err := c.AddToPool(j.Pool, []model.VMID{j.VMID}, nil, false); err != nil {
		return err
	}
	txn.If = append(txn.If, store.Cond{Key: users.Key, Revision: users.ModRevision})
	txn.Then = append(txn.Then, store.Put(users.Key, c.Print()))
	return nil
}
