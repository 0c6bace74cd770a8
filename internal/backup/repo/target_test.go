package repo

import (
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/testutil"
)

func runConformanceSuite(t *testing.T, at backup.Repository) {
	testutil.Must(t, Init(t.Context(), at))
	backuptest.Run(t, backuptest.Place{
		Open:        func() (backup.Target, error) { return Open(t.Context(), at) },
		Incremental: true,
	})
}

func TestDirectoryTargetConformance(t *testing.T) { runConformanceSuite(t, repotest.Directory(t, "")) }

func TestSFTPTargetConformance(t *testing.T) {
	testutil.Slow(t, "starts an SSH server")
	runConformanceSuite(t, repotest.StartSFTP(t, repotest.Options{}).Repository)
}

func TestS3TargetConformance(t *testing.T) {
	testutil.Slow(t, "starts an S3 server")
	runConformanceSuite(t, repotest.StartS3(t, repotest.Options{TLS: true}).Repository)
}
