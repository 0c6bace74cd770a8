package storages

import (
	"context"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// BackupStorage returns the configuration of a storage that accepts backups on this node. It does not touch the
// storage. Errors: model.ErrNotFound, model.ErrInvalid, model.ErrUnavailable.
func (s *Service) BackupStorage(name string) (pveconf.Storage, error) {
	set, err := s.Cached()
	if err != nil {
		return pveconf.Storage{}, err
	}
	st := find(set.All, name)
	if st == nil {
		return pveconf.Storage{}, model.Errorf(model.ErrNotFound, "storage '%s' does not exist", name)
	}
	if err := checkUsable(*st, s.Node, &s.local); err != nil {
		return *st, err
	}
	if !st.CanHoldBackups() {
		return *st, model.Invalidf("storage", "storage %s has type %s, which cannot hold backups; "+
			"use a storage of type dir, nfs or kopia", name, st.Type)
	}
	return *st, set.Accepts(name, storage.Backup)
}

// BackupLocation returns where the backups of a storage are, after mounting it if necessary.
func (s *Service) BackupLocation(ctx context.Context, st pveconf.Storage) (backup.Location, error) {
	if st.Type == pveconf.TypeKopia {
		return s.locateRepository(ctx, st)
	}
	d, err := openStorage(st, s.Node, &s.local)
	if err != nil {
		return backup.Location{}, err
	}
	holder, ok := d.(storage.BackupHolder)
	if !ok {
		remedy := "boot a kernel with an NFS client, or mount " + st.Server + ":" + st.Export + " on " + st.Path
		if st.Client != "" {
			remedy = "use a storage with `client kernel`"
		}
		return backup.Location{}, model.Errorf(model.ErrUnavailable, "storage %s cannot hold backups on node %s, "+
			"because QEMU's built-in NFS client is used instead of a mount; %s, or use a storage of type kopia",
			st.ID, s.Node, remedy)
	}
	ctx, cancel := context.WithTimeout(ctx, s.Timeout())
	defer cancel()
	dump, err := holder.BackupDir(ctx)
	return backup.Location{Storage: st.ID, Dump: dump}, err
}

// backupsOnlyError is the error for using a backup repository for anything but backups.
func backupsOnlyError(st pveconf.Storage) error {
	return model.Invalidf("storage", "storage %s has type %s and holds only backups; use another storage",
		st.ID, st.Type)
}
