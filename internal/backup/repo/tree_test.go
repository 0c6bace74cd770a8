package repo

import (
	"archive/tar"
	"bytes"
	"io"
	"iter"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/backup/backuptest"
	"sauh.dev/sauh/internal/testutil"
)

func openTree(t *testing.T, dir string) *backup.Tree {
	t.Helper()
	root := testutil.Value(os.Open(dir))(t)
	t.Cleanup(func() { root.Close() })
	return &backup.Tree{Root: root}
}

func TestAFileTreeIsDeduplicatedRestoredAndVerified(t *testing.T) {
	f, dir := newDirectoryFixture(t), t.TempDir()
	large := make([]byte, segmentSize+5*mib)
	testutil.Value(rand.NewChaCha8([32]byte{1}).Read(large))(t)
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "large"), large, 0o600))
	write := func(n int64) backup.Result {
		return testutil.Value(f.Write(t.Context(), backup.Source{
			Type: backup.Container, VMID: 200, Time: time.Unix(n, 0), Tree: openTree(t, dir),
			Files: map[string][]byte{backup.ContainerConfig: []byte("hostname: box\n")},
		}, backup.WriteOptions{}))(t)
	}
	var first backup.Result
	packs := f.addedBlobs("p", func() { first = write(1) })
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "first"), make([]byte, 1000), 0o600)) // it shifts the stream
	second := write(2)
	if second.Stored > 2*mib || second.Info.Size < int64(len(large)) {
		t.Errorf("the second backup has stored %d of %d bytes", second.Stored, second.Info.Size)
	}
	testutil.Must(t, f.Delete(t.Context(), first.Info.Name))
	f.collect()

	restored := t.TempDir()
	testutil.Must(t, f.reopen().Read(t.Context(), second.Info.Name, backup.Destination{Tree: openTree(t, restored)}))
	if !bytes.Equal(testutil.Value(os.ReadFile(filepath.Join(restored, "large")))(t), large) {
		t.Error("the restored file differs")
	}
	content := testutil.Value(OpenContent(t.Context(), f.at, second.Info.Name))(t)
	defer content.Close()
	err := content.Files.Scan(t.Context(), func(h *tar.Header, _ io.Reader) error {
		if h.Name == "/first" {
			return os.ErrExist
		}
		return nil
	})
	testutil.WantErrorWith(t, err, os.ErrExist, "")

	testutil.Must(t, f.verify(second))
	for _, pack := range packs {
		_ = os.Remove(pack) // the collection may have rewritten it
	}
	testutil.WantErrorWith(t, f.verify(second), backup.ErrCorrupt, "use another backup")
}

// listedChanges replaces the changes of an image.
type listedChanges struct {
	*backuptest.Image
	changes []backup.Extent
}

func (l listedChanges) Changes() iter.Seq2[backup.Extent, error] {
	return func(yield func(backup.Extent, error) bool) {
		for _, e := range l.changes {
			if !yield(e, nil) {
				return
			}
		}
	}
}

func TestChangesThatAreKnownToBeZeroesAreNotRead(t *testing.T) {
	f := newDirectoryFixture(t)
	const size, hole, data = 3*segmentSize + 1000, mib + 4096, 2*segmentSize + 8192
	image := backuptest.NewImage(size).Fill(1, 0, 4*mib).Fill(2, size-2*mib, 2*mib)
	f.write(100, 1, image)
	image.Discard(hole, 4*mib-hole).Fill(3, data, 4096).Discard(size-2*mib, 2*mib)
	src := source(100, 2, image)
	src.Images[device] = listedChanges{image, []backup.Extent{
		{Offset: hole, Length: data - hole, Zero: true},
		{Offset: data, Length: 4096},
		{Offset: data + 4096, Length: size - data - 4096, Zero: true},
	}}
	result := testutil.Value(f.Write(t.Context(), src, backup.WriteOptions{}))(t)
	if len(result.Incremental) != 1 || result.Read > 4*mib {
		t.Errorf("the backup has read %d bytes, and only the changes of %v", result.Read, result.Incremental)
	}
	f.wantRestored(result, image)
}
