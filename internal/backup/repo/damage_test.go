package repo

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/backup/repo/repotest"
	"sauh.dev/sauh/internal/testutil"
)

// flipBits changes a bit in every 64 bytes, so that it damages each content (deduplicated block) of a pack.
func flipBits(name string) error {
	data, err := os.ReadFile(name)
	if err != nil {
		return err
	}
	for i := 0; i < len(data); i += 64 {
		data[i] ^= 1
	}
	return os.WriteFile(name, data, 0o600)
}

func truncate(name string) error { return os.Truncate(name, 100) }

func TestADamagedPackIsDetectedAndRepaired(t *testing.T) {
	for name, damage := range map[string]func(string) error{
		"flipped": flipBits, "truncated": truncate, "lost": os.Remove,
	} {
		t.Run(name, func(t *testing.T) {
			f := newDirectoryFixture(t)
			earlier, image := filledImage(1, mib), filledImage(2, 3*mib)
			first := f.write(100, 0, earlier)
			var second backup.Result
			packs := f.addedBlobs("p", func() { second = f.write(101, 0, image) })
			identicalImage := image.Clone()
			f.write(102, 0, identicalImage)
			f.wantRestored(second, image) // this restore would fill any cache with the intact data
			for _, pack := range packs {
				testutil.Must(t, damage(pack))
			}
			testutil.WantErrorWith(t, f.verify(second), backup.ErrCorrupt, "pack p")
			f.wantRestored(first, earlier)

			// Another guest's incremental backup would refer to the same chunks.
			repaired := f.write(102, 1, identicalImage)
			equal(t, "incremental disks after the damage", repaired.Incremental, []string{})
			equal(t, "incremental disks of the next backup", f.write(102, 2, identicalImage).Incremental,
				[]string{device})
			f.reopen().wantRestored(repaired, identicalImage)
			third := f.write(101, 1, image)
			f.collect()
			f.wantRestored(third, image)
			f.wantRestored(second, image)
		})
	}
}

func TestOneFlippedBitFailsARestore(t *testing.T) {
	f := newFixture(t, repotest.Directory(t, ""))
	var result backup.Result
	pack := f.addedBlobs("p", func() { result = f.write(100, 0, filledImage(1, mib)) })[0]
	data := testutil.Value(os.ReadFile(pack))(t)
	data[len(data)/2] ^= 1
	testutil.Must(t, os.WriteFile(pack, data, 0o600))
	dst := backup.Destination{Disks: map[string]io.WriterAt{device: backuptest.NewImage(mib)}}
	testutil.WantErrorWith(t, f.Read(t.Context(), result.Info.Name, dst), backup.ErrCorrupt, "checksums")
}

// metadataPacks writes a backup, and returns the pack with its indexes and the one with its manifests.
func (f fixture) metadataPacks(n int, image *backuptest.Image) (result backup.Result, indexes, manifests string) {
	before := testutil.Value(f.loadCatalog(f.t.Context()))(f.t).batches
	packs := f.addedBlobs("q", func() { result = f.write(100, n, image) })
	equal(f.t, "new packs of metadata", len(packs), 2)
	for _, id := range testutil.Value(f.loadCatalog(f.t.Context()))(f.t).batches {
		pack := testutil.Value(f.repo.ContentInfo(f.t.Context(), id))(f.t).PackBlobID
		if !slices.Contains(before, id) && string(pack[3:])+".f" == filepath.Base(packs[0]) {
			slices.Reverse(packs)
		}
	}
	return result, packs[0], packs[1]
}

func TestABackupRecoversFromADamagedParent(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, mib)
	_, indexes, _ := f.metadataPacks(0, image)
	testutil.Must(t, flipBits(indexes))
	child := f.write(100, 1, image)
	equal(t, "incremental disks", child.Incremental, []string{})
	testutil.Must(t, f.verify(child))
	f.wantRestored(child, image)
}

func TestDamagedManifestsHideOnlyTheirBackup(t *testing.T) {
	f := newDirectoryFixture(t)
	earlier := filledImage(1, mib)
	first := f.write(100, 0, earlier)
	second, _, manifests := f.metadataPacks(1, filledImage(2, 4*mib))
	testutil.Must(t, truncate(manifests))
	testutil.WantErrorWith(t, f.verify(second), backup.ErrCorrupt, "list of backups is damaged")

	f = f.reopen()
	f.wantListed(first)
	testutil.Must(t, f.verify(first))
	third := f.write(100, 2, earlier)
	testutil.Must(t, f.Delete(t.Context(), first.Info.Name))
	for range 7 {
		testutil.WantErrorWith(t, f.maintainNextDay(), backup.ErrCorrupt, "restore the pack")
	}
	if got := f.packBytes(); got < 5*mib {
		t.Errorf("%d bytes of data are left, want all", got)
	}
	f.retryMaintenance()
	if got := f.packBytes(); got > 2*mib {
		t.Errorf("%d bytes of data are left, want about 1 MiB", got)
	}
	f.wantRestored(third, earlier)
}

// retryMaintenance runs maintenance that may fail at first, but must succeed in the end.
func (f fixture) retryMaintenance() {
	f.t.Helper()
	for range daysToFree {
		f.t.Log(f.maintainNextDay())
	}
	f.collect()
}

func TestBackupSurvivesLostManifestPackAfterMaintenance(t *testing.T) {
	f := newDirectoryFixture(t)
	result, _, manifests := f.metadataPacks(0, filledImage(1, mib))
	testutil.Must(t, f.Maintain(t.Context()))
	testutil.Must(t, os.Remove(manifests))
	testutil.Must(t, f.verify(result))
}

func TestMaintenanceFreesADeletedCorruptBackup(t *testing.T) {
	f := newDirectoryFixture(t)
	earlier := filledImage(1, mib)
	first := f.write(100, 0, earlier)
	var second backup.Result
	testutil.Must(t, flipBits(f.addedBlobs("p", func() { second = f.write(100, 1, filledImage(2, 4*mib)) })[0]))
	testutil.Must(t, f.Delete(t.Context(), second.Info.Name))
	testutil.Must(t, os.WriteFile(filepath.Join(f.at.Path, "kopia.maintenance.f"), []byte("garbage"), 0o600))
	testutil.Must(t, os.WriteFile(filepath.Join(f.at.Path, "p", "1.f.tmp.2"), nil, 0o600))
	f.retryMaintenance()
	if got := f.packBytes(); got > 2*mib {
		t.Errorf("%d bytes of data are left, want about 1 MiB", got)
	}
	equal(t, "temporary file", describeDir(t, f.at.Path)["p/1.f.tmp.2"], "")
	f.wantRestored(first, earlier)
}

func TestVerificationDoesNotTrustTheCachedIndex(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filledImage(1, mib)
	var result backup.Result
	testutil.Must(t, flipBits(f.addedBlobs("x", func() { result = f.write(100, 0, image) })[0]))
	testutil.WantErrorWith(t, f.verify(result), backup.ErrCorrupt, "index")
	f.wantRestored(result, image)
}
