package dir_test

import (
	"testing"

	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/storagetest"
)

func TestDeletingISOImageKeepsSnapshotLikeFiles(t *testing.T) {
	d, err := dir.New(dir.Config{Name: "store", Path: t.TempDir(), Content: []string{"images", "iso"}})
	if err != nil {
		t.Fatal(err)
	}
	storagetest.KeepsOtherFiles(t, d)
}
