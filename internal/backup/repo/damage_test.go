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

// flip changes a bit in every 64 bytes, so that it hits each content of a pack.
func flip(name string) error {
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
	for name, damage := range map[string]func(string) error{"flipped": flip, "truncated": truncate, "lost": os.Remove} {
		t.Run(name, func(t *testing.T) {
			f := newDirectoryFixture(t)
			earlier, image := filled(1, mib), filled(2, 3*mib)
			first := f.write(100, 0, earlier)
			var second backup.Result
			packs := f.added("p", func() { second = f.write(101, 0, image) })
			twin := image.Clone()
			f.write(102, 0, twin)
			f.want(second, image) // a cache would now have it
			for _, pack := range packs {
				testutil.Must(t, damage(pack))
			}
			testutil.WantErrorWith(t, f.verify(second), backup.ErrCorrupt, "pack p")
			f.want(first, earlier)

			// Another guest's incremental backup would refer to the same chunks.
			repaired := f.write(102, 1, twin)
			equal(t, "incremental disks after the damage", repaired.Incremental, []string{})
			equal(t, "incremental disks of the next backup", f.write(102, 2, twin).Incremental, []string{device})
			f.reopen().want(repaired, twin)
			third := f.write(101, 1, image)
			f.collect()
			f.want(third, image)
			f.want(second, image)
		})
	}
}

func TestOneFlippedBitFailsARestore(t *testing.T) {
	f := newFixture(t, repotest.Directory(t, ""))
	var result backup.Result
	pack := f.added("p", func() { result = f.write(100, 0, filled(1, mib)) })[0]
	data := testutil.Value(os.ReadFile(pack))(t)
	data[len(data)/2] ^= 1
	testutil.Must(t, os.WriteFile(pack, data, 0o600))
	dst := backup.Destination{Disks: map[string]io.WriterAt{device: backuptest.NewImage(mib)}}
	testutil.WantErrorWith(t, f.Read(t.Context(), result.Info.Name, dst), backup.ErrCorrupt, "checksums")
}

// metadataPacks writes a backup, and returns the pack with its indexes and the one with its manifests.
func (f fixture) metadataPacks(n int, image *backuptest.Image) (result backup.Result, indexes, manifests string) {
	before := testutil.Value(f.loadCatalog(f.t.Context()))(f.t).batches
	packs := f.added("q", func() { result = f.write(100, n, image) })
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
	image := filled(1, mib)
	_, indexes, _ := f.metadataPacks(0, image)
	testutil.Must(t, flip(indexes))
	child := f.write(100, 1, image)
	equal(t, "incremental disks", child.Incremental, []string{})
	testutil.Must(t, f.verify(child))
	f.want(child, image)
}

func TestDamagedManifestsHideOnlyTheirBackup(t *testing.T) {
	f := newDirectoryFixture(t)
	earlier := filled(1, mib)
	first := f.write(100, 0, earlier)
	second, _, manifests := f.metadataPacks(1, filled(2, 4*mib))
	testutil.Must(t, truncate(manifests))
	testutil.WantErrorWith(t, f.verify(second), backup.ErrCorrupt, "list of backups is damaged")

	f = f.reopen()
	f.wantListed(first)
	testutil.Must(t, f.verify(first))
	third := f.write(100, 2, earlier)
	testutil.Must(t, f.Delete(t.Context(), first.Info.Name))
	for range 7 {
		testutil.WantErrorWith(t, f.nextDay(), backup.ErrCorrupt, "restore the pack")
	}
	if got := f.packBytes(); got < 5*mib {
		t.Errorf("%d bytes of data are left, want all", got)
	}
	f.recover()
	if got := f.packBytes(); got > 2*mib {
		t.Errorf("%d bytes of data are left, want about 1 MiB", got)
	}
	f.want(third, earlier)
}

// recover runs maintenance that may fail at first, but must succeed in the end.
func (f fixture) recover() {
	f.t.Helper()
	for range daysToFree {
		f.t.Log(f.nextDay())
	}
	f.collect()
}

func TestBackupSurvivesLostManifestPackAfterMaintenance(t *testing.T) {
	f := newDirectoryFixture(t)
	result, _, manifests := f.metadataPacks(0, filled(1, mib))
	testutil.Must(t, f.Maintain(t.Context()))
	testutil.Must(t, os.Remove(manifests))
	testutil.Must(t, f.verify(result))
}

func TestMaintenanceFreesADeletedCorruptBackup(t *testing.T) {
	f := newDirectoryFixture(t)
	earlier := filled(1, mib)
	first := f.write(100, 0, earlier)
	var second backup.Result
	testutil.Must(t, flip(f.added("p", func() { second = f.write(100, 1, filled(2, 4*mib)) })[0]))
	testutil.Must(t, f.Delete(t.Context(), second.Info.Name))
	testutil.Must(t, os.WriteFile(filepath.Join(f.at.Path, "kopia.maintenance.f"), []byte("garbage"), 0o600))
	testutil.Must(t, os.WriteFile(filepath.Join(f.at.Path, "p", "1.f.tmp.2"), nil, 0o600))
	f.recover()
	if got := f.packBytes(); got > 2*mib {
		t.Errorf("%d bytes of data are left, want about 1 MiB", got)
	}
	equal(t, "temporary file", tree(t, f.at.Path)["p/1.f.tmp.2"], "")
	f.want(first, earlier)
}

func TestVerificationDoesNotTrustTheCachedIndex(t *testing.T) {
	f := newDirectoryFixture(t)
	image := filled(1, mib)
	var result backup.Result
	testutil.Must(t, flip(f.added("x", func() { result = f.write(100, 0, image) })[0]))
	testutil.WantErrorWith(t, f.verify(result), backup.ErrCorrupt, "index")
	f.want(result, image)
}
