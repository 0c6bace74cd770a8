package repo

import (
	"bytes"
	"io"
	"math/rand/v2"
	"path/filepath"
	"testing"

	"github.com/kopia/kopia/fs"
	kopia "github.com/kopia/kopia/repo"
	"github.com/kopia/kopia/repo/blob/filesystem"
	"github.com/kopia/kopia/snapshot"
	"github.com/kopia/kopia/snapshot/snapshotfs"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/testutil"
)

// This pins the parts of kopia's storage format that the package writes itself: kopia's garbage collection and its
// reader must understand the layout, the manifests, the directory and both levels of indexes.
func TestKopiaKeepsAndReadsAnIncrementalBackupWithoutItsParent(t *testing.T) {
	f := newDirectoryFixture(t)
	const size = 2*segmentSize + chunkSize + 512
	image := backuptest.NewImage(size).Fill(1, 0, packSize+4*mib).Fill(2, size-1000, 1000)
	parent := f.write(100, 0, image)
	child := f.write(100, 1, image.Discard(0, packSize+3*mib).Fill(3, 5000, 10))
	equal(t, "incremental disks", child.Incremental, []string{device})
	testutil.Must(t, f.Delete(t.Context(), parent.Info.Name))
	before := f.packBytes()
	f.collect()
	if got := f.packBytes(); got > before-packSize {
		t.Errorf("%d of %d bytes of data are left, want one pack less", got, before)
	}
	f.wantRestored(child, image)

	ctx, config := t.Context(), filepath.Join(t.TempDir(), "config")
	storage := testutil.Value(filesystem.New(ctx, &filesystem.Options{Path: f.at.Path}, false))(t)
	testutil.Must(t, kopia.Connect(ctx, config, storage, f.at.Password, nil))
	stock := testutil.Value(kopia.Open(ctx, config, f.at.Password, nil))(t)
	defer stock.Close(ctx)
	guest := snapshot.SourceInfo{Host: "sauh", UserName: "sauh", Path: "/vm/100"}
	snapshots := testutil.Value(snapshot.ListSnapshots(ctx, stock, guest))(t)
	if len(snapshots) != 1 {
		t.Fatalf("kopia lists %d snapshots, want 1", len(snapshots))
	}
	root := testutil.Value(snapshotfs.SnapshotRoot(stock, snapshots[0]))(t).(fs.Directory)
	file := testutil.Value(root.Child(ctx, "drive-scsi0.img"))(t).(fs.File)
	equal(t, "size", file.Size(), int64(size))
	reader := testutil.Value(file.Open(ctx))(t)
	defer reader.Close()
	got, want := make([]byte, mib), make([]byte, mib)
	for offset := int64(0); offset < size; offset += mib {
		n := min(mib, size-offset)
		testutil.Value(io.ReadFull(reader, got[:n]))(t)
		testutil.Value(image.ReadAt(want[:n], offset))(t)
		if !bytes.Equal(got[:n], want[:n]) {
			t.Fatalf("kopia reads different data at offset %d", offset)
		}
	}
}

func TestEveryBackupOfARandomHistoryIsRestored(t *testing.T) {
	f := newDirectoryFixture(t)
	random := rand.New(rand.NewPCG(testutil.Seed(t), 0))
	for i, size := range []int64{0, 512, chunkSize, segmentSize, segmentSize + 512, 3*segmentSize - chunkSize} {
		image := backuptest.NewImage(size)
		for n := range 6 {
			for range random.IntN(5) * int(min(size, 1)) {
				// Most changes are near the boundary of a segment.
				offset := (random.Int64N(4)*segmentSize + random.Int64N(2*mib) - mib + 4096*size) % size
				if length := min(size-offset, 1+random.Int64N(2*mib)); random.IntN(3) == 0 {
					image.Discard(offset, length)
				} else {
					image.Fill(random.Uint64(), offset, length)
				}
			}
			f.wantRestored(f.write(100, 10*i+n, image), image)
		}
	}
}

func TestSparseDiskBackupSkipsHoles(t *testing.T) {
	f := newDirectoryFixture(t)
	const size = 4 << 40
	image := backuptest.NewImage(size).Fill(1, 0, 1000).Fill(2, size-1000, 1000)
	for n := range 2 {
		result := f.write(100, n, image.Fill(3, int64(n+1)<<40, 1000))
		if result.Read > mib || result.Stored > mib {
			t.Errorf("read %d and stored %d bytes, want at most 1 MiB", result.Read, result.Stored)
		}
		f.wantRestored(result, image)
	}
}

func TestFileMaySpanSeveralContents(t *testing.T) {
	f := newDirectoryFixture(t)
	dump := make([]byte, 2*maxPiece+1)
	testutil.Value(filledImage(1, int64(len(dump))).ReadAt(dump, 0))(t)
	src := backup.Source{
		Type: backup.Cluster, Time: backuptest.Time(0), Files: map[string][]byte{backup.ClusterDump: dump, "empty": {}},
	}
	info := testutil.Value(f.Write(t.Context(), src, backup.WriteOptions{}))(t).Info
	equal(t, "name", info.Name, "backup/config/0/2026-01-02T03:04:05Z")
	got := testutil.Value(f.Manifest(t.Context(), info.Name))(t)
	if empty, ok := got.Files["empty"]; !bytes.Equal(got.Files[backup.ClusterDump], dump) || !ok || len(empty) > 0 {
		t.Error("the files differ")
	}
}

func TestAParentMayBeCollectedWhileItsChildIsWritten(t *testing.T) {
	f := newDirectoryFixture(t)
	other := f.reopen()
	image := filledImage(1, 4*mib)
	parent := f.write(100, 0, image)
	image.OnRead = func(int64, int) error {
		image.OnRead = nil
		testutil.Must(t, other.Delete(t.Context(), parent.Info.Name))
		other.collect()
		return nil
	}
	child := f.write(100, 1, image.Fill(2, mib, 1000))
	equal(t, "incremental disks", child.Incremental, []string{})
	other.collect()
	f.reopen().wantRestored(child, image)
}

func TestIncrementalNeedsIntactParentOfSameGuest(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, mib)
	f.write(100, 0, image)
	failed := f.write(101, 0, image)
	equal(t, "incremental disks of another guest", failed.Incremental, []string{})
	a := backup.Annotation{Verification: &backup.Verification{State: backup.Failed}}
	testutil.Must(t, f.Annotate(t.Context(), failed.Info.Name, a))
	equal(t, "incremental disks after the failure", f.write(101, 1, image).Incremental, []string{})
	equal(t, "incremental disks of the next backup", f.write(101, 2, image).Incremental, []string{device})
}

func TestTheCatalogSurvivesCompactionAndSkewedClocks(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, 1000)
	var kept backup.Result
	for n := range maxBatches {
		f.clockOffset.Add(-1e9)
		kept = f.write(100, 0, image)
		if n < maxBatches-1 {
			testutil.Must(t, f.Delete(t.Context(), kept.Info.Name))
		}
	}
	testutil.Must(t, f.Annotate(t.Context(), kept.Info.Name, backup.Annotation{Notes: new("note")}))
	kept.Info.Notes = "note"
	f.collect()
	equal(t, "backups", testutil.Value(f.reopen().List(t.Context()))(t), []backup.Info{kept.Info})
	if c := testutil.Value(f.loadCatalog(t.Context()))(t); len(c.batches) >= maxBatches {
		t.Errorf("the catalog has %d batches", len(c.batches))
	}
	f.wantRestored(kept, image)
}
