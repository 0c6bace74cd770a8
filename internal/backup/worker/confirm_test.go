package worker_test

import (
	"context"
	"errors"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

func TestABackupIsListedOnlyAfterTheAgentHasConfirmedIt(t *testing.T) {
	for name, at := range map[string]backup.Location{
		"archive": {Dump: filepath.Join(t.TempDir(), "dump")},
		"repository": {
			Repository: &backup.Repository{Password: "correct-horse", Cache: t.TempDir(), Path: t.TempDir()},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if at.Repository != nil {
				testutil.Slow(t, "derives a repository's key in each worker")
			}
			e, source := engine(t), rawImage(t, true)
			testutil.Must(t, e.Init(t.Context(), at))
			listed := func() int { return len(testutil.Value(e.List(t.Context(), at))(t)) }
			for want, answer := range []error{errors.New("the guest has left"), nil} {
				asked := false
				_, err := e.Backup(backup.WithConfirm(t.Context(), func(context.Context) error {
					if asked = true; listed() > 0 {
						t.Error("the backup is listed before the agent has confirmed it")
					}
					return answer
				}), at, request(source))
				if got := listed(); !asked || !errors.Is(err, answer) || got != want {
					t.Errorf("answer %v: asked %t, %d listed, error %v", answer, asked, got, err)
				}
			}
		})
	}
}
