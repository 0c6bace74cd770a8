package apitest

import (
	"context"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// AddBackups gives the storage nas the content type backup, with backups of VM 100, container 200 and the cluster.
func (f *Fake) AddBackups() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.Storages[0].Content += ",backup"
	at := func(days int) time.Time { return time.Unix(Start, 0).AddDate(0, 0, -days) }
	vm := func(name string, days int) backup.Info {
		return backup.Info{
			Name: "backup/vzdump-qemu-100-" + name + ".vma.zst", Type: backup.VM, VMID: 100, Time: at(days),
			Format: "vma.zst", Size: 3 << 20,
		}
	}
	oldest, newest := vm("a", 3), vm("c", 1)
	oldest.Protected, oldest.Notes = true, "before the upgrade\nof the shop"
	newest.Verification = &backup.Verification{State: backup.Passed, Boot: backup.Passed, Time: Start}
	f.Backups = []backup.Info{
		{Name: "backup/config", Type: backup.Cluster, Time: at(1), Format: "sauh-config", Size: 4096},
		oldest, vm("b", 2), newest,
		{Name: "backup/ct/200/a", Type: backup.Container, VMID: 200, Time: at(1), Format: "kopia-ct", Size: 1 << 30},
	}
}

type backupCatalogRole struct{ f *Fake }

func (r backupCatalogRole) Allows(storage string) (allowed, only bool) {
	r.f.mu.Lock()
	defer r.f.mu.Unlock()
	return storage == "nas" && r.f.Backups != nil, false
}

func (r backupCatalogRole) List(_ context.Context, storage string) ([]backup.Info, error) {
	if storage != "nas" {
		return nil, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", storage)
	}
	return read(r.f, "BackupCatalog.List", func() []backup.Info { return slices.Clone(r.f.Backups) })
}

func (r backupCatalogRole) Find(ctx context.Context, volid string) (backup.Info, error) {
	storage, name, _ := strings.Cut(volid, ":")
	all, err := r.List(ctx, storage)
	if i := slices.IndexFunc(all, func(b backup.Info) bool { return b.Name == name }); i >= 0 {
		return all[i], err
	}
	return backup.Info{}, model.Errorf(model.ErrNotFound, "volume '%s' does not exist", volid)
}

func (r backupCatalogRole) Path(_ context.Context, volid string) (string, error) {
	return strings.Replace(volid, "nas:backup/", "/mnt/nas/dump/", 1), nil
}

func (r backupCatalogRole) Annotate(_ context.Context, volid string, a backup.Annotation) error {
	change := []any{volid}
	format := "%s"
	if a.Notes != nil {
		format, change = format+" notes %q", append(change, *a.Notes)
	}
	if a.Protected != nil {
		format, change = format+" protected %t", append(change, *a.Protected)
	}
	return r.f.call("BackupCatalog.Annotate", format, change...)
}

func (r backupCatalogRole) StartDelete(ctx context.Context, volid string) (string, error) {
	err := r.f.call("BackupCatalog.StartDelete", "%s", volid)
	return r.f.task(ctx, "imgdel", 0, false), err
}

func (r backupCatalogRole) PlanPrune(ctx context.Context, req api.PruneRequest) ([]api.MarkedBackup, error) {
	retention, err := vzdump.ParseRetention(req.Retention)
	if err != nil {
		return nil, err
	}
	all, err := r.List(ctx, req.Storage)
	return api.MarkBackups(all, retention, req.Selects, time.UTC), err
}

func (r backupCatalogRole) StartPrune(ctx context.Context, req api.PruneRequest) (string, error) {
	err := r.f.call("BackupCatalog.StartPrune", "%+v", req)
	return r.f.task(ctx, "prunebackups", 0, false), err
}
