package api

import (
	"context"
	"slices"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/vzdump"
)

// BackupCatalog lists, annotates and deletes the backups on the storages of this node.
type BackupCatalog interface {
	// Allows reports whether a storage has the content type backup, and whether it has no other.
	Allows(storage string) (allowed, only bool)
	// List returns the backups of a storage by guest, type and time. It returns model.ErrInvalid if the storage does
	// not allow backups.
	List(ctx context.Context, storage string) ([]backup.Info, error)
	// Find returns the backup with a volume ID, or model.ErrNotFound.
	Find(ctx context.Context, volid string) (backup.Info, error)
	// Path returns the file of an archive, or a URI for a backup in a repository.
	Path(ctx context.Context, volid string) (string, error)
	// Annotate respects max-protected-backups.
	Annotate(ctx context.Context, volid string, a backup.Annotation) error
	// StartDelete returns model.ErrBusy for a protected backup.
	StartDelete(ctx context.Context, volid string) (upid string, err error)
	// PlanPrune reports what StartPrune would do.
	PlanPrune(ctx context.Context, r PruneRequest) ([]MarkedBackup, error)
	StartPrune(ctx context.Context, r PruneRequest) (upid string, err error)
}

// PruneRequest selects the backups to prune.
type PruneRequest struct {
	Storage string
	// Retention is the text of prune-backups. If it is "", the storage must have that setting.
	Retention string
	// Type and VMID restrict the selection unless they are zero. VMID selects the guest that has this ID now or, if
	// there is none, the destroyed guests that had it.
	Type backup.Type
	VMID model.VMID
	// WithCluster includes backups of the cluster's configuration when Type and VMID are zero.
	WithCluster bool
	// Permitted restricts the selection unless it is nil. It is not called concurrently.
	Permitted func(backup.Info) bool
}

// Selects reports whether the request applies to a backup.
func (r PruneRequest) Selects(b backup.Info) bool {
	if r.Type == "" && b.Type == backup.Cluster && !r.WithCluster || r.Permitted != nil && !r.Permitted(b) {
		return false
	}
	return (r.Type == "" || r.Type == b.Type) && (r.VMID == 0 || r.VMID == b.VMID)
}

// MarkedBackup is a backup with the pruning decision for it.
type MarkedBackup struct {
	backup.Info
	Mark vzdump.Mark
}

// MarkBackups applies a retention policy to the selected backups. Days, weeks and other periods are in the time zone
// zone.
func MarkBackups(
	all []backup.Info, r vzdump.Retention, selects func(backup.Info) bool, zone *time.Location,
) []MarkedBackup {
	all = slices.DeleteFunc(slices.Clone(all), func(b backup.Info) bool { return !selects(b) })
	candidates := make([]vzdump.Candidate, len(all))
	for i, b := range all {
		candidates[i] = vzdump.Candidate{
			Type: string(b.Type), VMID: b.VMID, Identity: b.Identity, Time: b.Time, Protected: b.Protected,
			Unassigned: b.Relation != backup.Present && b.Owners == nil, // includes another cluster's guests
		}
		candidates[i].Corrupt = b.Verification != nil && b.Verification.State == backup.Failed
	}
	marked := make([]MarkedBackup, len(all))
	for i, m := range vzdump.MarkBackups(candidates, r, zone) {
		marked[i] = MarkedBackup{Info: all[i], Mark: m}
	}
	return marked
}

// MayUseBackup returns model.ErrForbidden unless the caller may see, restore, annotate and delete a backup on a
// storage. As in Proxmox VE, that requires Datastore.Allocate, or Datastore.AllocateSpace and VM.Backup for the guest.
// Privileges on a later guest with the same ID do not count. A backup of the cluster's configuration contains all
// secrets, and is only for root.
func MayUseBackup(caller *access.Privileges, storage string, b backup.Info) error {
	path := "/storage/" + storage
	switch {
	case b.Type == backup.Cluster:
		return access.Allow(access.RootOnly{}, caller, nil)
	case b.VMID == 0 || caller.Has(path, "Datastore.Allocate"):
		return caller.Need(path, "Datastore.Allocate")
	}
	if err := caller.Need(path, "Datastore.AllocateSpace"); err != nil {
		return err
	}
	switch {
	case b.Relation == backup.Present:
		return caller.Need("/vms/"+b.VMID.String(), "VM.Backup")
	case caller.MayUseFormerBackups(b.VMID, b.Owners):
		return nil
	}
	return model.Errorf(model.ErrForbidden, "Permission check failed (/vms, VM.Backup); the backup is not known to "+
		"be of a guest that you have or had, so ask an administrator to restore it")
}
