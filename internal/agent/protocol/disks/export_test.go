package disks_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
)

func TestExportWritesDiskOrSnapshotAndNeverOverwrites(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2)
	b.snapshot(100, "one", false)
	b.write(100, 10)
	key := b.conf(100).OwnDisks()[0].Key
	dir := t.TempDir()
	export := func(name, snapshot, format string) error {
		return b.Export(t.Context(), 100,
			disks.ExportRequest{Disk: key, Snapshot: snapshot, File: filepath.Join(dir, name), Format: format}, t.Logf)
	}
	has := func(name string, format storage.Format, value string) {
		t.Helper()
		b.io(filepath.Join(dir, name), format, "read -P "+value+" 0 512")
	}
	b.must(export("now.raw", "", "raw"))
	has("now.raw", storage.Raw, "10")
	b.must(export("now.vmdk", "", "vmdk"))
	has("now.vmdk", "vmdk", "10")
	b.start(100)
	b.must(export("then.qcow2", "one", "qcow2"))
	has("then.qcow2", storage.QCOW2, "1")
	if err := export("running.raw", "", "raw"); !errors.Is(err, model.ErrBusy) {
		t.Errorf("export from a running guest: %v", err)
	}
	if err := export("now.raw", "one", "raw"); !errors.Is(err, model.ErrExists) {
		t.Errorf("export over an existing file: %v", err)
	}
	has("now.raw", storage.Raw, "10")
	if err := export("none/x.raw", "one", "raw"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("export to a missing directory: %v", err)
	}
	if err := export("other.raw", "two", "raw"); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("a missing snapshot: %v", err)
	}
	b.stop(100)
	if files, err := os.ReadDir(dir); err != nil || len(files) != 3 {
		t.Errorf("refused exports left files: %v, %v", files, err)
	}
}
