package disks_test

import (
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/agent/protocol/disks"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

func TestARunningGuestsDisksAreMovedFromBelowAnUnmountedShare(t *testing.T) {
	b := newFixture(t)
	b.guest(100, storage.QCOW2, storage.Raw)
	b.start(100)
	b.write(100, 10)
	path := filepath.Join(b.dir, "nas")
	nas := testutil.Value(dir.New(dir.Config{Name: "nas", Path: path, Shared: true, KnownMount: path}))(t)
	b.storages["nas"] = nas
	for _, disk := range []string{"virtio0", "virtio1"} {
		_, err := nas.Capacity(t.Context())
		testutil.WantErrorWith(t, err, storage.ErrUnavailable, "`sauh vm disk move ID DISK --storage NAME --delete`")
		b.move(100, disks.MoveRequest{Disk: disk, Storage: "fast", Delete: true})
		b.wantQEMURunning(100)
	}
	_, err := nas.Capacity(t.Context())
	testutil.WantErrorWith(t, err, storage.ErrUnreachable, "is not mounted; mount it")
	b.stop(100)
	b.wantContent(100, 10)
}
