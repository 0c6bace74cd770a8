package storage_test

import (
	"slices"
	"testing"

	"sauh.dev/sauh/internal/storage"
)

func TestASnapshotFileBelongsToOneImage(t *testing.T) {
	const short, long = "vm-100-disk-0.raw", "vm-100-a_vm-100-disk-0.raw"
	files := []string{
		short, long, "vm-100-disk-1.raw", storage.SnapshotFile("vm-100-disk-1.raw", "third"),
		storage.SnapshotFile(short, "one"), storage.SnapshotFile(long, "one"),
		storage.SnapshotFile(short, "with_underscore"), storage.SnapshotFile(long, "two"),
	}
	for image, want := range map[string][]string{short: {"one", "with_underscore"}, long: {"one", "two"}} {
		if got := storage.SnapshotsAmong(files, image); !slices.Equal(got, want) {
			t.Errorf("the snapshots of %s are %v, want %v", image, got, want)
		}
	}
}
