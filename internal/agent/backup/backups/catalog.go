package backups

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/storage"
)

// Deps are the dependencies of [Catalog].
type Deps struct {
	Node     string
	Log      *slog.Logger
	Store    store.Store
	Cache    *storecache.Cache
	Storages *storages.Service
	Tasks    *task.List
	Engine   func() backup.Engine
	Users    func() (*access.Database, error)
	Lease    Lease
	// Post queues a notification.
	Post func(ctx context.Context, n notify.Notification) error
}

// Lease reports which nodes have a valid lease, which each node keeps renewing while it is alive and has quorum.
type Lease interface {
	// Valid reports on this node's lease.
	Valid() (epoch uint64, ok bool)
	Verdict(node string) (lease.Verdict, time.Duration)
}

// Catalog implements api.BackupCatalog. It is safe for concurrent use.
type Catalog struct {
	Deps

	// mismatched is the set of backups that were compared with a guest and did not match. unsavedIdentities has the
	// guest's identity (a UID that is never reused) for backups that matched, until that UID has been written to their
	// storage. lastAdopted has the time of the last Adopt, by storage.
	mismatched, unsavedIdentities, lastAdopted sync.Map

	mu       sync.Mutex
	listings map[string]*listing // by storage
}

// New returns a new [Catalog]. It starts nothing; see [Catalog.Run].
func New(d Deps) *Catalog { return &Catalog{Deps: d, listings: map[string]*listing{}} }

// Allows implements api.BackupCatalog.
func (c *Catalog) Allows(id string) (allowed, only bool) {
	st, _ := c.Storages.BackupStorage(id) // on an error, st allows nothing; List reports the reason
	allowed = st.CanHoldBackups() && slices.Contains(st.Content, storage.Backup)
	return allowed, allowed && len(st.Content) == 1
}

// Locate returns where the backups of a storage are. It checks the content type and mounts the storage.
func (c *Catalog) Locate(ctx context.Context, storage string) (backup.Location, error) {
	st, err := c.Storages.BackupStorage(storage)
	if err != nil {
		return backup.Location{}, err
	}
	return c.Storages.BackupLocation(ctx, st)
}

// Resolve returns the location and the name of a backup that is given by its volume ID or by the absolute path of an
// archive. It checks neither that the backup exists nor permissions; only root may name a path.
func (c *Catalog) Resolve(ctx context.Context, archive string) (location backup.Location, name string, err error) {
	if filepath.IsAbs(archive) {
		dir := filepath.Dir(filepath.Clean(archive))
		return backup.Location{Storage: dir, Dump: dir}, storage.Backup + "/" + filepath.Base(archive), nil
	}
	id, name, err := splitVolume(archive)
	if err != nil {
		return location, "", err
	}
	location, err = c.Locate(ctx, id)
	return location, name, err
}

func splitVolume(volid string) (id, name string, err error) {
	id, name, _ = strings.Cut(volid, ":")
	if !storage.IsBackup(volid) || filepath.Clean(name) != name {
		return "", "", model.Invalidf("volume", "%q is not a backup; use a volume ID as shown by `sauh backup list`",
			volid)
	}
	return id, name, nil
}

// Find implements api.BackupCatalog.
func (c *Catalog) Find(ctx context.Context, volid string) (backup.Info, error) {
	id, name, err := splitVolume(volid)
	if err != nil {
		return backup.Info{}, err
	}
	all, err := c.List(ctx, id)
	if err != nil {
		return backup.Info{}, err
	}
	if i := slices.IndexFunc(all, func(b backup.Info) bool { return b.Name == name }); i >= 0 {
		return all[i], nil
	}
	return backup.Info{}, model.Errorf(model.ErrNotFound, "volume '%s' does not exist", volid)
}

// Path implements api.BackupCatalog.
func (c *Catalog) Path(ctx context.Context, volid string) (string, error) {
	location, name, err := c.Resolve(ctx, volid)
	switch {
	case err != nil:
		return "", err
	case location.Repository != nil:
		return "kopia://" + location.Storage + "/" + name, nil
	}
	return filepath.Join(location.Dump, filepath.Base(name)), nil
}

// Annotate implements api.BackupCatalog. volid may be anything that Resolve accepts.
func (c *Catalog) Annotate(ctx context.Context, volid string, a backup.Annotation) error {
	location, name, err := c.Resolve(ctx, volid)
	if err != nil {
		return err
	}
	if id, isVolume := state.VolumeStorage(volid); isVolume {
		if a.Protected != nil && *a.Protected {
			if err := c.mayProtect(ctx, id, volid); err != nil {
				return err
			}
		}
		defer c.Changed(id)
	}
	return explainTimeout(ctx, location.Storage, c.Engine().Annotate(ctx, location, name, a))
}

func (c *Catalog) mayProtect(ctx context.Context, id, volid string) error {
	b, err := c.Find(ctx, volid)
	if err != nil || b.Protected || b.VMID == 0 {
		return err
	}
	return c.checkProtectedLimit(ctx, id, func(other backup.Info) bool {
		return other.VMID == b.VMID && other.Relation == b.Relation && other.Identity == b.Identity
	})
}

// defaultMaxProtected applies to users without Datastore.Allocate, as in Proxmox VE.
const defaultMaxProtected = 5

// CheckProtectedLimit returns model.ErrInvalid if a guest may not have another protected backup on a storage. The
// default limit depends on the user of ctx.
func (c *Catalog) CheckProtectedLimit(ctx context.Context, storage string, vmid model.VMID) error {
	return c.checkProtectedLimit(ctx, storage, func(b backup.Info) bool {
		return b.VMID == vmid && b.Relation == backup.Present
	})
}

func (c *Catalog) checkProtectedLimit(ctx context.Context, storage string, counts func(backup.Info) bool) error {
	st, err := c.Storages.BackupStorage(storage)
	if err != nil {
		return err
	}
	limit, set := st.MaxProtectedBackups()
	if !set {
		users, err := c.Users()
		if err != nil {
			return err
		}
		if limit = defaultMaxProtected; users.Privileges(api.UserOf(ctx)).Has("/storage/"+storage,
			"Datastore.Allocate") {
			limit = -1
		}
	}
	if limit < 0 {
		return nil
	}
	all, err := c.List(ctx, storage)
	if err != nil {
		return err
	}
	protected := slices.DeleteFunc(all, func(b backup.Info) bool { return !b.Protected || !counts(b) })
	if len(protected) < limit {
		return nil
	}
	return model.Errorf(model.ErrInvalid, "The number of protected backups per guest is limited to %d on storage "+
		"'%s'; unprotect another backup, or run `sauh storage set %[2]s --max-protected-backups %d`",
		limit, storage, len(protected)+1)
}

// StartDelete implements api.BackupCatalog.
func (c *Catalog) StartDelete(ctx context.Context, volid string) (string, error) {
	b, err := c.Find(ctx, volid)
	if err != nil {
		return "", err
	}
	if b.Protected {
		return "", model.Errorf(model.ErrBusy, "cannot remove protected volume '%s'; "+
			"run `sauh backup set %[1]s --protected=false` first", volid)
	}
	id, _ := state.VolumeStorage(volid)
	return c.Tasks.Start(ctx, "imgdel", taskID(id, b.VMID), func(ctx context.Context, t *task.Task) error {
		location, err := c.Locate(ctx, id)
		if err != nil {
			return err
		}
		return c.delete(ctx, location, []string{b.Name}, t.Logf)
	})
}

// taskID is Proxmox VE's ID of a task that deletes backups.
func taskID(storage string, vmid model.VMID) string {
	if vmid == 0 {
		return storage
	}
	return vmid.String() + "@" + storage
}
