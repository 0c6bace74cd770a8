package reflink_test

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/reflink"
	"sauh.dev/sauh/internal/host/reflink/reflinktest"
	"sauh.dev/sauh/internal/testutil"
)

const block = 4096

func clone(t *testing.T, f *os.File) *os.File {
	t.Helper()
	c := testutil.Value(reflink.Clone(f.Name()))(t)
	t.Cleanup(func() { c.Close() })
	return c
}

// The file gets more extents than one batch of the extent map holds.
func TestChangesTurnOneCloneIntoTheNext(t *testing.T) {
	const blocks = 4096
	source := rand.NewChaCha8([32]byte{1})
	random := rand.New(source)
	f := testutil.Value(os.Create(filepath.Join(reflinktest.Dir(t, 1<<30), "image")))(t)
	defer f.Close()
	testutil.Must(t, f.Truncate(blocks*block+100))
	var old *os.File
	updated := clone(t, f)
	var copied []byte
	for round := range 8 {
		for range 2500 >> round {
			at, data := random.Int64N(blocks)*block, make([]byte, block<<random.IntN(2))
			_, _ = source.Read(data)
			modes := []uint32{unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE, 0}
			if i := random.IntN(8); i < len(modes) {
				testutil.Must(t, unix.Fallocate(int(f.Fd()), modes[i]|unix.FALLOC_FL_KEEP_SIZE, at, int64(len(data))))
			} else {
				testutil.Value(f.WriteAt(data, at+random.Int64N(2)*100))(t)
			}
		}
		if round == 4 {
			testutil.Value(f.WriteAt([]byte("grown"), 2*blocks*block))(t)
		}
		want, current := testutil.Value(os.ReadFile(f.Name()))(t), clone(t, f)
		testutil.Value(reflink.Update(updated, f.Name()))(t)
		testutil.Value(f.WriteAt([]byte{byte(round)}, 0))(t)
		if !bytes.Equal(testutil.Value(os.ReadFile(reflink.Path(updated)))(t), want) {
			t.Fatalf("the updated clone differs after round %d", round)
		}
		copied = append(copied, make([]byte, len(want)-len(copied))...)
		for _, r := range testutil.Value(reflink.Changes(old, current, block<<(round%3)))(t) {
			testutil.Value(io.ReadFull(io.NewSectionReader(current, r.Offset, r.Length),
				copied[r.Offset:][:r.Length]))(t)
		}
		if old = current; !bytes.Equal(copied, want) {
			t.Fatalf("the copy differs after round %d", round)
		}
	}
}

func TestChangesAreOnlyTheWrittenBlocks(t *testing.T) {
	dir := reflinktest.Dir(t, 1<<30)
	f := testutil.Value(os.Create(filepath.Join(dir, "image")))(t)
	defer f.Close()
	testutil.Value(f.Write(bytes.Repeat([]byte{1}, 8<<20)))(t)
	old := clone(t, f)
	testutil.Value(f.WriteAt([]byte{2}, 3<<20))(t)
	got := testutil.Value(reflink.Changes(old, clone(t, f), 1<<20))(t)
	if want := []reflink.Range{{Offset: 3 << 20, Length: 1 << 20}}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if !reflink.Supported(dir) || reflink.Supported("/dev/shm") {
		t.Error("Supported does not distinguish XFS from tmpfs")
	}
	other := testutil.Value(os.Create(filepath.Join(reflinktest.Dir(t, 1<<30), "image")))(t)
	defer other.Close()
	if _, err := reflink.Changes(other, old, block); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("files of two file systems: got %v", err)
	}
}
