package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/agent/disks"
	"sauh.dev/sauh/internal/agent/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// guestDisksDeps are the dependencies of [guestDisks].
type guestDisksDeps struct {
	node      string
	log       *slog.Logger
	files     guestFiles
	roster    roster
	st        store.Store
	quorate   func() bool
	procs     *procs
	tasks     guestTasks
	resources *resources
	storages  *storages
	disks     *disks.Service
	moves     *departures
	edits     *edits
	// leaveStopped is operations.leaveStopped.
	leaveStopped func(ctx context.Context, id model.VMID, logf func(string, ...any), end func() error) error
}

// guestDisks offers what package disks does as tasks; it implements api.GuestSnapshots and api.GuestDisks.
type guestDisks struct{ guestDisksDeps }

// newGuestDisks returns a new [guestDisks]. It starts nothing.
func newGuestDisks(d guestDisksDeps) *guestDisks {
	return &guestDisks{guestDisksDeps: d}
}

// settlePace is how often locks are looked for under which nobody works.
const settlePace = 10 * time.Second

// settling is how it goes with one guest. While it is busy the other fields are those of who works on it.
type settling struct {
	busy     atomic.Bool
	next     time.Time
	patience time.Duration
}

// settleAll settles what earlier agents have left, and what could not be taken back at once: all guests beside each other, since a QEMU or a storage may hang.
// It tries each guest less and less often.
func (g *guestDisks) settleAll(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	all := map[model.VMID]*settling{}
	for ctx.Err() == nil {
		for _, f := range g.files.list() {
			s := all[f.id]
			if s == nil {
				s = &settling{}
				all[f.id] = s
			}
			if s.busy.Load() {
				continue
			}
			p := vmOf(g.procs.get(f.id))
			if p != nil && (p.Moving() != nil || p.Cloned()) { // it, or its file systems, may stand still
				s.next, s.patience = time.Time{}, 0
			} else if !disks.Unsettled(f.conf, p != nil) {
				continue
			}
			if f.node != g.node || time.Now().Before(s.next) {
				continue
			}
			s.busy.Store(true)
			wg.Go(func() {
				defer s.busy.Store(false)
				if err := g.settle(ctx, f.id); err != nil {
					g.log.Warn("an operation that broke off is not settled yet", "vmid", f.id, "err", err)
					s.patience = min(max(2*s.patience, settlePace), time.Hour)
					s.next = time.Now().Add(s.patience)
				}
			})
		}
		sleep(ctx, settlePace)
	}
}

func (g *guestDisks) settle(ctx context.Context, id model.VMID) error {
	unlock, err := g.tasks.locks.tryLock(id, "settling an operation that broke off")
	if err != nil {
		return nil //nolint:nilerr // somebody works on it
	}
	defer unlock()
	return g.disks.Settle(ctx, id, func(format string, args ...any) { g.log.Info(fmt.Sprintf(format, args...), "vmid", id) })
}

// begin starts a task on a guest after check has found nothing against it.
func (g *guestDisks) begin(ctx context.Context, typ string, id model.VMID, what string, check func() error, f func(context.Context, *task.Task) error) (string, error) {
	if err := g.files.refuse(id, g.quorate()); err != nil {
		return "", err
	}
	if err := check(); err != nil {
		return "", err
	}
	return g.tasks.start(ctx, typ, id, what, f)
}

// Snapshots implements api.GuestSnapshots.
func (g *guestDisks) Snapshots(_ context.Context, id model.VMID) ([]api.Snapshot, api.Snapshot, error) {
	f, err := g.files.readable(id)
	if err != nil {
		return nil, api.Snapshot{}, err
	}
	all, err := f.conf.Snapshots()
	if err != nil {
		return nil, api.Snapshot{}, err
	}
	var out []api.Snapshot
	for _, s := range all {
		out = append(out, api.Snapshot{
			Name: s.Name, Description: s.Config.Description(), Parent: s.Parent, Time: s.Time.Unix(), Memory: s.VMState != "", State: s.State,
		})
	}
	return out, api.Snapshot{Name: "current", Description: "You are here!", Parent: f.conf.Parent()}, nil
}

// SnapshotConfig implements api.GuestSnapshots.
func (g *guestDisks) SnapshotConfig(_ context.Context, id model.VMID, name string) (map[string]string, error) {
	f, err := g.files.readable(id)
	if err != nil {
		return nil, err
	}
	s, ok, err := f.conf.Snapshot(name)
	if err == nil && !ok {
		err = pveconf.NoSnapshot(name)
	}
	if err != nil {
		return nil, err
	}
	return s.Config.Values(), nil
}

// DescribeSnapshot implements api.GuestSnapshots.
func (g *guestDisks) DescribeSnapshot(ctx context.Context, id model.VMID, name, description string) error {
	if err := g.files.refuse(id, g.quorate()); err != nil {
		return err
	}
	unlock, err := g.tasks.locks.tryLock(id, "describing a snapshot")
	if err != nil {
		return err
	}
	defer unlock()
	return g.disks.Files.Edit(ctx, id, "describe a snapshot", func(conf *pveconf.Guest) error {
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
func (g *guestDisks) CreateSnapshot(ctx context.Context, id model.VMID, r api.SnapshotRequest) (string, error) {
	want := disks.SnapshotRequest(r)
	return g.begin(ctx, "qmsnapshot", id, "snapshot", func() error { return g.disks.CheckSnapshot(ctx, id, want) },
		func(ctx context.Context, t *task.Task) error { return g.disks.Snapshot(ctx, id, want, t.Logf) })
}

// DeleteSnapshot implements api.GuestSnapshots.
func (g *guestDisks) DeleteSnapshot(ctx context.Context, id model.VMID, name string, force bool) (string, error) {
	check := func() error {
		if err := g.disks.CheckDelete(ctx, id, name); !errors.Is(err, model.ErrNotFound) {
			return err
		}
		return nil // clients look for that in the end of a task
	}
	return g.begin(ctx, "qmdelsnapshot", id, "deletion of a snapshot", check,
		func(ctx context.Context, t *task.Task) error {
			return g.disks.DeleteSnapshot(ctx, id, name, force, t.Logf)
		})
}

// Rollback implements api.GuestSnapshots. An HA resource that is to run is started by HA afterwards, whatever start says.
func (g *guestDisks) Rollback(ctx context.Context, id model.VMID, name string, start bool) (string, error) {
	return g.begin(ctx, "qmrollback", id, "rollback", func() error {
		return errors.Join(g.resources.notFrozen(g.node, id), g.disks.CheckRollback(ctx, id, name))
	}, func(ctx context.Context, t *task.Task) error { return g.disks.Rollback(ctx, id, name, start, t.Logf) })
}

// ResizeDisk implements api.GuestDisks.
func (g *guestDisks) ResizeDisk(ctx context.Context, id model.VMID, disk, size, digest string) (string, error) {
	want, err := disks.ParseSize(size)
	if err != nil {
		return "", err
	}
	return g.begin(ctx, "resize", id, resizing, func() error {
		_, _, err := g.disks.CheckResize(ctx, id, disk, want)
		return errors.Join(g.sameDigest(id, digest), err)
	}, func(ctx context.Context, t *task.Task) error { return g.disks.Resize(ctx, id, disk, want, t.Logf) })
}

// sameDigest refuses a change that was decided by an older file.
func (g *guestDisks) sameDigest(id model.VMID, digest string) error {
	f, err := g.files.readable(id)
	if err != nil {
		return err
	}
	return pveconf.CheckDigest(f.raw, digest)
}

// MoveDisk implements api.GuestDisks.
func (g *guestDisks) MoveDisk(ctx context.Context, id model.VMID, r api.MoveDiskRequest) (string, error) {
	want := disks.MoveRequest{Disk: r.Disk, Storage: r.Storage, Format: storage.Format(r.Format), Delete: r.Delete}
	check := func() error {
		return errors.Join(g.sameDigest(id, r.Digest), g.disks.CheckMove(ctx, id, want), g.staysInReach(id, r.Storage))
	}
	if r.Check {
		return "", check()
	}
	return g.begin(ctx, "qmmove", id, "moving "+r.Disk, check, func(ctx context.Context, t *task.Task) error {
		err := g.disks.Move(ctx, id, want, t.Logf)
		if job := g.storages.copiesFrom(id, r.Storage); err == nil && job != "" && !g.disks.Shared(r.Storage) && g.resources.states()[id] != "" {
			t.Logf("NOTE: no other node has a copy of %s before the next sync, so HA cannot take guest %s over: `sauh replication run %s` makes one now", r.Disk, id, job)
		}
		return err
	})
}

// ExportDisk implements api.GuestDisks.
func (g *guestDisks) ExportDisk(ctx context.Context, id model.VMID, r api.ExportDiskRequest) (string, error) {
	want := disks.ExportRequest(r)
	return g.begin(ctx, "qmexport", id, "export of "+r.Disk, func() error { return g.disks.CheckExport(ctx, id, want) },
		func(ctx context.Context, t *task.Task) error { return g.disks.Export(ctx, id, want, t.Logf) })
}

// staysInReach refuses to bring a disk of an HA resource to a storage that only this node has, and from which nobody copies it: nobody could take the guest over.
func (g *guestDisks) staysInReach(id model.VMID, to string) error {
	if to == "" || g.disks.Shared(to) || g.resources.states()[id] == "" || g.storages.copiesFrom(id, to) != "" {
		return nil
	}
	return model.Invalidf("storage", "guest %s is an HA resource, and no other node could start it from storage %s, which is not shared: choose one that is, replicate the guest, or run `sauh ha remove %s` first",
		id, to, id.SID())
}

// Clone implements api.GuestDisks. A template never changes, so any number of its clones are made at once.
func (g *guestDisks) Clone(ctx context.Context, id model.VMID, r api.CloneRequest) (string, error) {
	if err := g.files.refuse(id, g.quorate()); err != nil {
		return "", err
	}
	if f, err := g.files.owner(r.NewID); err == nil {
		return "", model.Errorf(model.ErrExists, "unable to create VM %s - VM %s already exists on node '%s'", r.NewID, r.NewID, f.node)
	}
	want := disks.CloneRequest{NewID: r.NewID, Pool: r.Pool, Full: r.Full, Linked: r.Linked, Snapshot: r.Snapshot, Storage: r.Storage, Format: storage.Format(r.Format), Set: map[string]string{}}
	for key, value := range map[string]string{"name": r.Name, "description": r.Description} {
		if value != "" {
			want.Set[key] = value
		}
	}
	if err := g.disks.CheckClone(ctx, id, want); err != nil {
		return "", err
	}
	if err := g.mayGo(ctx, id, r); err != nil {
		return "", err
	}
	free, err := g.lockBoth(id, r.NewID)
	if err != nil {
		return "", err
	}
	upid, err := g.tasks.list.Start(ctx, "qmclone", id.String(), func(ctx context.Context, t *task.Task) error {
		defer free()
		if err := g.disks.Clone(ctx, id, want, t.Logf); err != nil || r.Target == "" || r.Target == g.node {
			return err
		}
		return g.moves.migrateOffline(ctx, r.NewID, r.Target, t)
	})
	if err != nil {
		free()
	}
	return upid, err
}

// mayGo refuses a clone for another node that would be on a storage which that one does not have, or that it cannot take.
func (g *guestDisks) mayGo(ctx context.Context, id model.VMID, r api.CloneRequest) error {
	if r.Target == "" || r.Target == g.node {
		return nil
	}
	if _, err := g.roster.node(r.Target); err != nil {
		return model.Invalidf("target", "%v", err)
	}
	f, err := g.files.readable(id)
	if err != nil {
		return err
	}
	set, err := g.storages.known()
	if err != nil {
		return err
	}
	from := f.conf
	if snap, ok, _ := from.Snapshot(r.Snapshot); ok {
		from = snap.Config
	}
	clone := from.Likeness()
	for _, d := range from.OwnDisks() {
		clone.Delete(d.Key) // it is yet to be made
		name, _ := volumeStorage(d.Value)
		if r.Storage != "" {
			name = r.Storage
		}
		if !g.disks.Shared(name) {
			return model.Invalidf("target", "can't clone VM to node '%s': %s would be on storage %s, which is not shared", r.Target, d.Key, name)
		}
		if _, err := set.on(r.Target).driver(name); err != nil {
			return model.Invalidf("target", "%s: %v", d.Key, err)
		}
	}
	for _, d := range clone.Disks() {
		clone.Delete(d.Key) // a CD can be taken out, and what cloud-init reads is made anew
	}
	if err := g.moves.open(r.Target); err != nil {
		return err
	}
	return g.moves.askTarget(ctx, r.Target, checkRequest{VMID: r.NewID, Config: clone.Bytes()})
}

// lockBoth takes the lock of a guest that is cloned, unless it is a template, and that of the clone. Clones of a guest that is off share its lock.
func (g *guestDisks) lockBoth(id, clone model.VMID) (free func(), err error) {
	to, err := g.tasks.locks.tryLock(clone, "clone of "+id.String())
	if err != nil {
		return nil, err
	}
	if f, err := g.files.readable(id); err == nil && f.conf.Template() {
		return to, nil
	}
	from, err := g.tasks.locks.tryLock(id, cloning)
	if err == nil && (g.procs.get(id) != nil || g.procs.unadopted(id) != nil) { // asked under the lock: nobody starts it now
		from()
		from, err = g.tasks.locks.tryLock(id, "clone while it runs")
	}
	if err != nil {
		to()
		return nil, err
	}
	return func() { from(); to() }, nil // not a named result: the function would call itself
}

// MakeTemplate implements api.GuestDisks.
func (g *guestDisks) MakeTemplate(ctx context.Context, id model.VMID, disk string) (string, error) {
	return g.begin(ctx, "qmtemplate", id, "template", func() error { return errors.Join(g.noResource(id), g.disks.CheckTemplate(ctx, id)) },
		func(ctx context.Context, t *task.Task) error {
			if err := g.edits.edit(ctx, id, api.GuestEdit{}, t.Logf); err != nil { // what waits for the next start holds now: a template has none
				return err
			}
			return g.disks.Template(ctx, id, disk, t.Logf)
		})
}

// noResource refuses what HA would fight against.
func (g *guestDisks) noResource(id model.VMID) error {
	if g.resources.states()[id] != "" {
		return model.Errorf(model.ErrBusy, "guest %s is an HA resource: run `sauh ha remove vm:%s` first", id, id)
	}
	return nil
}

// SuspendToDisk implements api.GuestDisks. An HA resource is asked to stay stopped first, or HA would start it again.
func (g *guestDisks) SuspendToDisk(ctx context.Context, id model.VMID, where string) (string, error) {
	return g.begin(ctx, "qmsuspend", id, "suspending to disk", func() error {
		return errors.Join(g.resources.notFrozen(g.node, id), g.disks.CheckSuspend(ctx, id))
	}, func(ctx context.Context, t *task.Task) error {
		return g.leaveStopped(ctx, id, t.Logf, func() error { return g.disks.Suspend(ctx, id, where, t.Logf) })
	})
}

// Unlock implements api.GuestDisks.
func (g *guestDisks) Unlock(ctx context.Context, id model.VMID) (string, error) {
	return g.begin(ctx, "qmunlock", id, "unlock", func() error { return nil }, func(ctx context.Context, t *task.Task) error {
		return g.disks.Unlock(ctx, id, t.Logf)
	})
}

// Rescan implements api.GuestDisks.
func (g *guestDisks) Rescan(ctx context.Context, id model.VMID) ([]string, error) {
	if err := g.files.refuse(id, g.quorate()); err != nil {
		return nil, err
	}
	unlock, err := g.tasks.locks.tryLock(id, "rescan")
	if err != nil {
		return nil, err
	}
	defer unlock()
	set, err := g.storages.known()
	if err != nil {
		return nil, err
	}
	var names []string
	for _, s := range set.all {
		names = append(names, s.ID)
	}
	return g.disks.Rescan(ctx, id, names)
}
