package diskadmin

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/quotas"
	"sauh.dev/sauh/internal/agent/cluster/recoverable"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/storage"
)

// Deps are the dependencies of [Service].
type Deps struct {
	Node       string
	Log        *slog.Logger
	Files      state.Guests
	Roster     state.Roster
	Store      store.Store
	Quorate    func() bool
	Processes  *guest.Table
	Tasks      guest.Tasks
	Resources  *guest.Resources
	Storages   *storages.Service
	Disks      *disks.Service
	Migrations *migration.Source
	Editor     *provision.Editor
	Quotas     *quotas.Service
	// Online reports whether another node is online.
	Online func(node string) bool
	// LeaveStopped tells HA not to restart the guest, and then calls end; see lifecycle.Power.LeaveStopped.
	LeaveStopped func(ctx context.Context, id model.VMID, logf func(string, ...any), end func() error) error
	// Recoverable refuses a change after which HA could not recover a guest.
	Recoverable *recoverable.Checker
}

// Service runs the operations of package disks as tasks. It implements api.GuestSnapshots and api.GuestDisks.
type Service struct{ Deps }

// New returns a new [Service]. It starts nothing.
func New(d Deps) *Service {
	return &Service{Deps: d}
}

// reconcileInterval is how often the node looks for interrupted operations.
const reconcileInterval = 10 * time.Second

// reconcileState is the retry state of one guest. While busy is set, the other fields belong to the goroutine that
// works on the guest.
type reconcileState struct {
	busy    atomic.Bool
	next    time.Time
	backoff time.Duration
}

// RecoverInterrupted completes or undoes the operations that a restart of the agent (the per-node daemon) has
// interrupted, and those that could not be undone at once, until ctx ends. It handles guests concurrently, since a QEMU
// or a storage may hang, and retries each with a backoff.
func (g *Service) RecoverInterrupted(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { g.sweepBackups(ctx) })
	all := map[model.VMID]*reconcileState{}
	for ctx.Err() == nil {
		for _, f := range g.Files.List() {
			s := all[f.ID]
			if s == nil {
				s = &reconcileState{}
				all[f.ID] = s
			}
			if s.busy.Load() {
				continue
			}
			entry := g.Processes.Get(f.ID)
			// no backoff for an interrupted disk move or backup, because the guest may be paused or its file systems
			// frozen
			if p := qemuvm.Of(entry); p != nil && (p.Moving() != nil || p.Capture().Active) {
				s.next, s.backoff = time.Time{}, 0
			} else if !g.Disks.NeedsReconcile(f.ID, f.Config, entry != nil) {
				continue
			}
			if f.Node != g.Node || time.Now().Before(s.next) {
				continue
			}
			s.busy.Store(true)
			wg.Go(func() {
				defer s.busy.Store(false)
				if err := g.reconcile(ctx, f.ID); err != nil {
					g.Log.Warn("cannot clean up after an interrupted operation yet", "vmid", f.ID, "err", err)
					s.backoff = min(max(2*s.backoff, reconcileInterval), time.Hour)
					s.next = time.Now().Add(s.backoff)
				}
			})
		}
		wait.Sleep(ctx, reconcileInterval)
	}
}

// sweepBackups deletes what interrupted backups have left on this node, until ctx ends.
func (g *Service) sweepBackups(ctx context.Context) {
	for ctx.Err() == nil {
		pause := reconcileInterval
		for _, id := range g.Disks.BackupsLeft() {
			if p := qemuvm.Of(g.Processes.Get(id)); g.Processes.Unknown(id) != nil || p != nil && p.Capture().Active {
				continue // QEMU may have the backup's files open
			}
			if f, err := g.Files.Own(id); err == nil && f.Config.Lock() == pveconf.LockBackup &&
				g.Disks.NeedsReconcile(id, f.Config, false) {
				continue // Reconcile comes first, and needs the same lock
			}
			ctx, unlock, err := g.Tasks.Locks.TryLockInterruptible(ctx, id, "cleanup of an interrupted backup")
			if err != nil {
				continue
			}
			if err := g.Disks.SweepBackup(ctx, id); err != nil {
				g.Log.Warn("cannot clean up after an interrupted backup yet", "vmid", id, "err", err)
				pause = 30 * reconcileInterval
			}
			unlock()
		}
		wait.Sleep(ctx, pause)
	}
}

func (g *Service) reconcile(ctx context.Context, id model.VMID) error {
	unlock, err := g.Tasks.Locks.TryLock(id, "cleanup of an interrupted operation")
	if err != nil {
		return nil //nolint:nilerr // another operation is running
	}
	defer unlock()
	logf := guest.LogTo(g.Log, id)
	if names, err := g.storageNames(); err == nil {
		// another copy may be running there; old partial copies expire anyway
		busy := func(name string) bool { return g.Storages.CheckNoLooseVolume(name) != nil }
		g.Disks.RemovePartialCopies(ctx, id, slices.DeleteFunc(names, busy), logf)
	}
	return g.Disks.Reconcile(ctx, id, logf)
}

func (g *Service) storageNames() (names []string, err error) {
	set, err := g.Storages.Cached()
	for _, s := range set.All {
		names = append(names, s.ID)
	}
	return names, err
}

// checkAndStart starts a task on a guest if check succeeds.
func (g *Service) checkAndStart(
	ctx context.Context, typ string, id model.VMID, what string, check func() error, f func(
		context.Context, *task.Task,
	) error,
) (string, error) {
	if err := g.Files.CheckWritable(id, g.Quorate()); err != nil {
		return "", err
	}
	if err := check(); err != nil {
		return "", err
	}
	return g.Tasks.Start(ctx, typ, id, what, f)
}

func (g *Service) taskType(id model.VMID, operation string) string {
	return g.Files.Kind(id).TaskType(operation)
}

// moveType is the type of the task that moves or reassigns a volume.
func (g *Service) moveType(id model.VMID) string {
	if g.Files.Kind(id) == model.CT {
		return "move_volume"
	}
	return "qmmove"
}

// Snapshots implements api.GuestSnapshots.
func (g *Service) Snapshots(_ context.Context, id model.VMID) ([]api.Snapshot, api.Snapshot, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return nil, api.Snapshot{}, err
	}
	all, err := f.Config.Snapshots()
	if err != nil {
		return nil, api.Snapshot{}, err
	}
	var out []api.Snapshot
	for _, s := range all {
		out = append(out, api.Snapshot{
			Name: s.Name, Description: s.Config.Description(), Parent: s.Parent, Time: s.Time.Unix(),
			Memory: s.VMState != "", State: s.State,
		})
	}
	return out, api.Snapshot{Name: "current", Description: "You are here!", Parent: f.Config.Parent()}, nil
}

// SnapshotConfig implements api.GuestSnapshots.
func (g *Service) SnapshotConfig(_ context.Context, id model.VMID, name string) (map[string]string, error) {
	f, err := g.Files.Readable(id)
	if err != nil {
		return nil, err
	}
	s, ok, err := f.Config.Snapshot(name)
	if err == nil && !ok {
		err = pveconf.NoSnapshot(name)
	}
	if err != nil {
		return nil, err
	}
	values := s.Config.Values()
	if f.Kind() == model.CT {
		api.AddRawKeys(values, s.Config.Container().Raw)
	}
	return values, nil
}

// DescribeSnapshot implements api.GuestSnapshots.
func (g *Service) DescribeSnapshot(ctx context.Context, id model.VMID, name, description string) error {
	if err := g.Files.CheckWritable(id, g.Quorate()); err != nil {
		return err
	}
	unlock, err := g.Tasks.Locks.TryLock(id, "snapshot description update")
	if err != nil {
		return err
	}
	defer unlock()
	return g.Disks.Files.Edit(ctx, id, "update the snapshot description", func(conf *pveconf.Guest) error {
		return conf.EditSnapshot(name, func(snap *pveconf.Guest) error {
			if description == "" {
				snap.Delete("description")
				return nil
			}
			return snap.Set("description", description)
		})
	})
}

// CreateSnapshot implements api.GuestSnapshots.
func (g *Service) CreateSnapshot(ctx context.Context, id model.VMID, r api.SnapshotRequest) (string, error) {
	want := disks.SnapshotRequest(r)
	return g.checkAndStart(ctx, g.taskType(id, "snapshot"), id, "snapshot", func() error {
		return g.Disks.CheckSnapshot(ctx, id, want)
	},
		func(ctx context.Context, t *task.Task) error { return g.Disks.Snapshot(ctx, id, want, t.Logf) })
}

// DeleteSnapshot implements api.GuestSnapshots.
func (g *Service) DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool) (string, error) {
	check := func() error {
		if err := g.Disks.CheckDelete(ctx, id, name); !errors.Is(err, model.ErrNotFound) {
			return err
		}
		return nil // clients expect this error as the task's result
	}
	return g.checkAndStart(ctx, g.taskType(id, "delsnapshot"), id, "snapshot deletion", check,
		func(ctx context.Context, t *task.Task) error {
			return g.Disks.DeleteSnapshot(ctx, id, name, force, t.Logf)
		})
}

// Rollback implements api.GuestSnapshots. HA afterwards starts a resource whose requested state is started, regardless
// of start.
func (g *Service) Rollback(ctx context.Context, id model.VMID, name string, start bool) (string, error) {
	return g.checkAndStart(ctx, g.taskType(id, "rollback"), id, "rollback", func() error {
		if err := errors.Join(g.Resources.CheckNotFrozen(g.Node, id),
			g.Disks.CheckRollback(ctx, id, name)); err != nil {
			return err
		}
		return g.checkRecoverable(id, func(conf *pveconf.Guest) error { return conf.Rollback(name) })
	}, func(ctx context.Context, t *task.Task) error { return g.Disks.Rollback(ctx, id, name, start, t.Logf) })
}

// ResizeDisk implements api.GuestDisks.
func (g *Service) ResizeDisk(ctx context.Context, id model.VMID, r api.ResizeDiskRequest) (string, error) {
	want, err := disks.ParseSize(r.Size)
	if err != nil {
		return "", err
	}
	want.SkipLock = r.SkipLock
	return g.checkAndStart(ctx, "resize", id, guest.LockResize, func() error {
		_, _, err := g.Disks.CheckResize(ctx, id, r.Disk, want)
		return errors.Join(g.checkDigest(id, r.Digest), err)
	}, func(ctx context.Context, t *task.Task) error { return g.Disks.Resize(ctx, id, r.Disk, want, t.Logf) })
}

// checkDigest refuses a change that is based on an older configuration.
func (g *Service) checkDigest(id model.VMID, digest string) error {
	f, err := g.Files.Readable(id)
	if err != nil {
		return err
	}
	return pveconf.CheckDigest(f.Raw, digest)
}

// MoveDisk implements api.GuestDisks.
func (g *Service) MoveDisk(ctx context.Context, id model.VMID, r api.MoveDiskRequest) (string, error) {
	if g.isCloudInit(id, r.Disk) {
		return g.moveCloudInit(ctx, id, r)
	}
	want := disks.MoveRequest{Disk: r.Disk, Storage: r.Storage, Format: storage.Format(r.Format), Delete: r.Delete}
	check := func() error {
		return cmp.Or(g.checkDigest(id, r.Digest), g.Disks.CheckMove(ctx, id, want), g.checkMoveRecoverable(id, r))
	}
	if r.Check {
		return "", check()
	}
	limit, err := g.moveBandwidth(id, r)
	if err != nil {
		return "", err
	}
	return g.checkAndStart(ctx, g.moveType(id), id, "move of "+r.Disk, check, func(
		ctx context.Context, t *task.Task,
	) error {
		t.SetSubject(r.Disk)
		err := g.Disks.Move(withBandwidthLimit(ctx, limit, t), id, want, t.Logf)
		if job := g.Storages.ReplicationOf(id, r.Storage); err == nil && job != "" && !g.Disks.Shared(r.Storage) &&
			g.Resources.States()[id] != "" {
			t.Logf("NOTE: %s has no replica until the next sync, so HA cannot recover guest %s; "+
				"run `sauh replication run %s` to sync now", r.Disk, id, job)
		}
		return err
	})
}

// ExportDisk implements api.GuestDisks.
func (g *Service) ExportDisk(ctx context.Context, id model.VMID, r api.ExportDiskRequest) (string, error) {
	want := disks.ExportRequest(r)
	return g.checkAndStart(ctx, g.taskType(id, "export"), id, "export of "+r.Disk, func() error {
		return g.Disks.CheckExport(ctx, id, want)
	},
		func(ctx context.Context, t *task.Task) error { return g.Disks.Export(ctx, id, want, t.Logf) })
}

// Clone implements api.GuestDisks. A template never changes, so any number of its clones can be created concurrently.
func (g *Service) Clone(ctx context.Context, id model.VMID, r api.CloneRequest) (string, error) {
	if err := g.Files.CheckWritable(id, g.Quorate()); err != nil {
		return "", err
	}
	kind, nameKey := g.Files.Kind(id), "name"
	if kind == model.CT {
		nameKey = "hostname"
	}
	if f, err := g.Files.Owner(r.NewID); err == nil {
		return "", model.Errorf(model.ErrExists, "unable to create %s %s - %s %[2]s already exists on node '%[4]s'",
			kind.Noun(), r.NewID, f.Kind().Noun(), f.Node)
	}
	want := disks.CloneRequest{
		NewID: r.NewID, Pool: r.Pool, Full: r.Full, Linked: r.Linked, Snapshot: r.Snapshot, Storage: r.Storage,
		Format: storage.Format(r.Format), Set: map[string]string{},
	}
	for key, value := range map[string]string{nameKey: r.Name, "description": r.Description} {
		if value != "" {
			want.Set[key] = value
		}
	}
	want.CapCores = g.Quotas.CapsCores(r.NewID, r.Pool)
	if err := g.Disks.CheckClone(ctx, id, want); err != nil {
		return "", err
	}
	if err := g.checkCloneTarget(ctx, id, r); err != nil {
		return "", err
	}
	limit, err := g.cloneBandwidth(id, r)
	if err != nil {
		return "", err
	}
	free, err := g.lockBoth(id, r.NewID)
	if err != nil {
		return "", err
	}
	upid, err := g.Tasks.List.Start(ctx, kind.TaskType("clone"), id.String(), func(
		ctx context.Context, t *task.Task,
	) error {
		defer free()
		if err := g.Disks.Clone(withBandwidthLimit(ctx, limit, t), id, want, t.Logf); err != nil || r.Target == "" ||
			r.Target == g.Node {
			return err
		}
		return g.Migrations.MigrateOffline(ctx, r.NewID, r.Target, t)
	})
	if err != nil {
		free()
	}
	return upid, err
}

// checkCloneTarget refuses a clone for another node if that node lacks one of its storages or cannot accept it.
func (g *Service) checkCloneTarget(ctx context.Context, id model.VMID, r api.CloneRequest) error {
	if r.Target == "" || r.Target == g.Node {
		return nil
	}
	if _, err := g.Roster.Host(r.Target); err != nil {
		return model.Invalidf("target", "%v", err)
	}
	f, err := g.Files.Readable(id)
	if err != nil {
		return err
	}
	set, err := g.Storages.Cached()
	if err != nil {
		return err
	}
	from := f.Config
	if snap, ok, _ := from.Snapshot(r.Snapshot); ok {
		from = snap.Config
	}
	clone := from.ConfigForClone()
	for _, d := range from.OwnDisks() {
		clone.Delete(d.Key) // the volume does not exist yet
		name, _ := state.VolumeStorage(d.Value)
		if r.Storage != "" {
			name = r.Storage
		}
		if !g.Disks.Shared(name) {
			return model.Invalidf("target",
				"can't clone %s to node '%s': %s would be on storage %s, which is not shared",
				f.Kind().Noun(), r.Target, d.Key, name)
		}
		if _, err := set.On(r.Target).Driver(name); err != nil {
			return model.Invalidf("target", "%s: %v", d.Key, err)
		}
	}
	for _, d := range clone.Disks() {
		clone.Delete(d.Key) // a CD can be ejected, and the cloud-init drive is regenerated
	}
	if f.Kind() == model.CT {
		clone = from.ConfigForClone() // a container needs its rootfs, so the check uses the source's
		if from.Template() {          // only a template may have base volumes
			if err := clone.Set("template", "1"); err != nil {
				return err
			}
		}
	}
	if err := g.Migrations.CheckTarget(r.Target); err != nil {
		return err
	}
	return g.Migrations.AskTarget(ctx, r.Target, migration.CheckRequest{
		VMID: r.NewID, Kind: f.Kind(), Config: clone.Bytes(), Clone: true,
	})
}

// lockBoth locks the clone and, unless that is a template, its source. Clones of a stopped guest share its lock.
func (g *Service) lockBoth(id, clone model.VMID) (free func(), err error) {
	to, err := g.Tasks.Locks.TryLock(clone, "clone of "+id.String())
	if err != nil {
		return nil, err
	}
	if f, err := g.Files.Readable(id); err == nil && f.Config.Template() {
		return to, nil
	}
	from, err := g.Tasks.Locks.TryLock(id, guest.LockClone)
	// checked under the lock, so it cannot start now
	if err == nil && (g.Processes.Get(id) != nil || g.Processes.Unknown(id) != nil) {
		from()
		from, err = g.Tasks.Locks.TryLock(id, "live clone")
	}
	if err != nil {
		to()
		return nil, err
	}
	return func() { from(); to() }, nil // not a named result: the function would call itself
}

// MakeTemplate implements api.GuestDisks.
func (g *Service) MakeTemplate(ctx context.Context, id model.VMID, disk string) (string, error) {
	return g.checkAndStart(ctx, g.taskType(id, "template"), id, "template", func() error {
		return cmp.Or(g.checkNotManaged(id), g.Disks.CheckTemplate(ctx, id))
	},
		func(ctx context.Context, t *task.Task) error {
			// apply pending changes, since a template never starts
			if err := g.Editor.EditLocked(ctx, id, api.GuestEdit{}, t.Logf); err != nil {
				return err
			}
			return g.Disks.Template(ctx, id, disk, t.Logf)
		})
}

// checkNotManaged refuses an HA resource.
func (g *Service) checkNotManaged(id model.VMID) error {
	if g.Resources.IsManaged(id) {
		return model.Errorf(model.ErrBusy, "guest %s is an HA resource; run `sauh ha remove %s` first",
			id, g.Files.Kind(id).SID(id))
	}
	return nil
}

// SuspendToDisk implements api.GuestDisks. It first sets an HA resource to stopped, so that HA does not start it again.
func (g *Service) SuspendToDisk(ctx context.Context, id model.VMID, where string) (string, error) {
	return g.checkAndStart(ctx, "qmsuspend", id, "hibernation", func() error {
		return errors.Join(g.Resources.CheckNotFrozen(g.Node, id), g.Disks.CheckSuspend(ctx, id))
	}, func(ctx context.Context, t *task.Task) error {
		return g.LeaveStopped(ctx, id, t.Logf, func() error { return g.Disks.Suspend(ctx, id, where, t.Logf) })
	})
}

// Unlock implements api.GuestDisks.
func (g *Service) Unlock(ctx context.Context, id model.VMID) (string, error) {
	return g.checkAndStart(ctx, g.taskType(id, "unlock"), id, "unlock", func() error { return nil }, func(
		ctx context.Context, t *task.Task,
	) error {
		return g.Disks.Unlock(ctx, id, t.Logf)
	})
}

// Rescan implements api.GuestDisks.
func (g *Service) Rescan(ctx context.Context, id model.VMID, dryRun bool) ([]string, error) {
	if err := g.Files.CheckWritable(id, g.Quorate()); err != nil {
		return nil, err
	}
	unlock, err := g.Tasks.Locks.TryLock(id, "rescan")
	if err != nil {
		return nil, err
	}
	defer unlock()
	names, err := g.storageNames()
	if err != nil {
		return nil, err
	}
	scanner := *g.Disks
	if dryRun {
		scanner.Files = dryRunFiles{scanner.Files}
	}
	return scanner.Rescan(ctx, id, names)
}
