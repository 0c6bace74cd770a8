package dir_test

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestASnapshotOnAFullFileSystemReportsTheLackOfSpace(t *testing.T) {
	path := tmpfs(t, "16m")
	d := open(t, dir.Config{Name: "nas", Path: path})
	v := testutil.Value(d.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.Raw, Size: 8 << 20}))(t)
	err := os.WriteFile(filepath.Join(path, "filler"), make([]byte, 17<<20), 0o600)
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("fill the file system: %v", err)
	}
	if err := d.Snapshot(t.Context(), v.ID, "one"); !errors.Is(err, storage.ErrNoSpace) {
		t.Errorf("got %v", err)
	}
}
