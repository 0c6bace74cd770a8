package repo

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kopia/kopia/repo/blob"
	"github.com/kopia/kopia/repo/object"
	"github.com/kopia/kopia/snapshot"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// recentPacks dates all packs by the test's clock. Those of a running backup would otherwise look days old.
type recentPacks struct {
	backend
	now func() time.Time
}

func (b recentPacks) list(ctx context.Context, prefix blob.ID) ([]blob.Metadata, error) {
	all, err := b.backend.list(ctx, prefix)
	for i := range all {
		if isPackOrSession(all[i].BlobID) {
			all[i].Timestamp = b.now()
		}
	}
	return all, err
}

func TestAnUploadOfSeveralDaysCommitsInOnePass(t *testing.T) {
	f := newDirectoryFixture(t)
	other := f.reopen()
	other.store.backend = recentPacks{other.store.backend, other.store.settings.now}
	// The data is in two disks, and in two segments of each.
	images := map[string]*backuptest.Image{}
	for i, name := range []string{device, "drive-scsi1"} {
		image := backuptest.NewImage(segmentSize+3*mib).Fill(uint64(i), 0, 3*mib).Fill(uint64(i+2), segmentSize, 3*mib)
		image.OnRead = func(int64, int) error {
			f.clockOffset.Add(int64(7 * time.Hour))
			other.wantListed()
			return other.Maintain(t.Context())
		}
		images[name] = image
	}
	result := testutil.Value(f.Write(t.Context(), backuptest.VM(100, 0, images), backup.WriteOptions{}))(t)
	equal(t, "bytes read", result.Read, int64(12*mib))
	f.collect()
	f.wantListed(result)
	backuptest.WantDisks(t, f.reopen(), result.Info.Name, images)
}

// killedWriter changes nothing once dead is set, like a process that was killed.
type killedWriter struct {
	backend
	dead *atomic.Bool
}

func (b killedWriter) put(ctx context.Context, id blob.ID, data []byte) error {
	if b.dead.Load() {
		return permanentErrorf("killed")
	}
	return b.backend.put(ctx, id, data)
}

func (b killedWriter) remove(ctx context.Context, id blob.ID) error {
	if b.dead.Load() {
		return permanentErrorf("killed")
	}
	return b.backend.remove(ctx, id)
}

// interruptedBackup returns an image of 64 MiB whose backup, at 1 MiB/s, was killed near its end.
func (f fixture) interruptedBackup() *backuptest.Image {
	f.t.Helper()
	var dead atomic.Bool
	victim, image := f.reopen(), filledImage(1, 64*mib)
	victim.store.backend = killedWriter{victim.store.backend, &dead}
	image.OnRead = func(offset int64, _ int) error {
		f.clockOffset.Add(int64(time.Second))
		dead.Store(offset >= 60*mib)
		return nil
	}
	_, err := victim.Write(f.t.Context(), source(100, 0, image), backup.WriteOptions{})
	testutil.WantErrorWith(f.t, err, model.ErrUnavailable, "killed")
	image.OnRead = nil
	f.wantListed()
	return image
}

func TestAKilledBackupIsResumedDaysLater(t *testing.T) {
	f := newDirectoryFixture(t)
	image := f.interruptedBackup()
	for range 5 {
		testutil.Must(t, f.maintainNextDay())
	}
	result := f.write(100, 1, image)
	if result.Stored > 32*mib {
		t.Errorf("stored %d MiB of 64 again, want at most half", result.Stored/mib)
	}
	f.wantRestored(result, image)
	c := testutil.Value(f.loadCatalog(t.Context()))(t)
	left := c.checkpointTombstones(checkpointsOf(record{Type: backup.VM, VMID: 100}))
	equal(t, "checkpoints after the backup", len(left), 0)
}

func TestADamagedCheckpointDoesNotBlockMaintenance(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, mib)
	kept := f.write(101, 0, image)
	failing := filledImage(2, 3*mib)
	failing.OnRead = func(offset int64, _ int) error {
		f.clockOffset.Add(int64(checkpointEvery))
		if offset > 0 {
			return model.ErrUnavailable
		}
		return nil
	}
	_, err := f.Write(t.Context(), source(100, 0, failing), backup.WriteOptions{})
	testutil.WantErrorWith(t, err, model.ErrUnavailable, "read at offset")
	// The checkpoint's directory is replaced by one that the repository does not have.
	c := testutil.Value(f.loadCatalog(t.Context()))(t)
	id := c.checkpointTombstones(checkpointsOf(record{Type: backup.VM, VMID: 100}))[0].ID
	var m snapshot.Manifest
	c.get(id, &m)
	m.RootEntry.ObjectID = testutil.Value(object.ParseID("k" + strings.Repeat("ab", 16)))(t)
	testutil.Must(t, f.commit(t.Context(), c.newEntry(id, c.entries[id].Labels, m)))
	testutil.Must(t, f.maintainNextDay())
	f.wantRestored(kept, image)
}

func TestTheDataOfAnAbandonedBackupIsFreed(t *testing.T) {
	f := newDirectoryFixture(t)
	f.interruptedBackup()
	f.clockOffset.Add(int64(checkpointLifetime))
	f.collect()
	equal(t, "bytes of data", f.packBytes(), int64(0))
}
