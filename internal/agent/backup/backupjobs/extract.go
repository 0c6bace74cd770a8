package backupjobs

import (
	"context"
	"path"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
)

// ExtractClusterBackup implements api.BackupJobs.
func (s *Service) ExtractClusterBackup(ctx context.Context, volume string) (api.ConfigBackup, error) {
	location, name, err := s.Resolve(ctx, volume)
	if err != nil {
		return api.ConfigBackup{}, err
	}
	m, err := s.Engine.Manifest(ctx, location, name)
	if err != nil {
		return api.ConfigBackup{}, err
	}
	if m.Type != backup.Cluster {
		return api.ConfigBackup{}, model.Invalidf("volume",
			"%s is the backup of a guest; use 'sauh backup restore' for it", volume)
	}
	return api.ConfigBackup{Filename: path.Base(name), Data: m.Files[backup.ClusterDump]}, nil
}
