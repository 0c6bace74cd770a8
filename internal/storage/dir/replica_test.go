package dir_test

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
)

const replicaID = "store:100/vm-100-disk-0.raw"

func syncPoint(id string) storage.Mark { return storage.Mark{Snapshot: "rep_100-0_" + id, ID: id} }

// changeStream returns a stream that fills one MiB of a 4 MiB image with value.
func changeStream(t *testing.T, from, to string, place int, value byte) *bytes.Buffer {
	t.Helper()
	var b bytes.Buffer
	c := storage.Changes{To: syncPoint(to), Size: 4 << 20}
	if from != "" {
		c.From = syncPoint(from)
	}
	w, err := storage.WriteChanges(&b, c)
	if err := errors.Join(err, w.Part(int64(place)<<20, bytes.Repeat([]byte{value}, 1<<20)), w.End()); err != nil {
		t.Fatal(err)
	}
	return &b
}

func withReplica(t *testing.T) (*dir.Driver, string) {
	if _, err := exec.LookPath("qemu-nbd"); err != nil {
		t.Skip("needs qemu-nbd")
	}
	path := t.TempDir()
	d := open(t, dir.Config{Name: "store", Path: path})
	if err := d.ReceiveInto(t.Context(), replicaID, changeStream(t, "", "a", 0, 1)); err != nil {
		t.Fatal(err)
	}
	return d, filepath.Join(path, "images", "100")
}

func wantLineage(t *testing.T, d *dir.Driver, want storage.Lineage) {
	t.Helper()
	got, err := d.Lineage(t.Context(), replicaID)
	if diff := cmp.Diff(want, got); diff != "" || err != nil {
		t.Errorf("lineage: %v\n%s", err, diff)
	}
}

// content is the first byte of each MiB.
func content(t *testing.T, at string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(at, "vm-100-disk-0.raw"))
	if err != nil || len(b) != 4<<20 {
		t.Fatalf("%d bytes, %v", len(b), err)
	}
	return []byte{b[0], b[1<<20], b[2<<20], b[3<<20]}
}

func TestReplicaKeepsOldSyncPointUntilDeleted(t *testing.T) {
	d, at := withReplica(t)
	for _, c := range []*bytes.Buffer{
		changeStream(t, "a", "b", 1, 2), changeStream(t, "b", "c", 2, 3), changeStream(t, "b", "c", 2, 3),
	} {
		if err := d.ReceiveInto(t.Context(), replicaID, c); err != nil {
			t.Fatal(err)
		}
	}
	wantLineage(t, d, storage.Lineage{
		Replica: true, Marks: []storage.Mark{syncPoint("a"), syncPoint("b"), syncPoint("c")},
	})
	if got := content(t, at); !bytes.Equal(got, []byte{1, 0, 0, 0}) {
		t.Errorf("the image has %v", got)
	}
	if err := d.ReceiveInto(t.Context(), replicaID,
		changeStream(t, "b", "d", 2, 3)); !errors.Is(err, model.ErrConflict) {
		t.Errorf("changes for another base: %v", err)
	}
	if err := d.DeleteSnapshot(t.Context(), replicaID, syncPoint("a").Snapshot); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("b"), syncPoint("c")}})
	if err := d.Demote(t.Context(), replicaID, syncPoint("b").Snapshot); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.Promote(t.Context(), replicaID), d.Promote(t.Context(), replicaID)); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Marks: []storage.Mark{syncPoint("b")}})
	if got := content(t, at); !bytes.Equal(got, []byte{1, 2, 0, 0}) {
		t.Errorf("the guest has %v", got)
	}
	if err := d.ReceiveInto(t.Context(), replicaID,
		changeStream(t, "b", "c", 2, 3)); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a guest's own volume was changed: %v", err)
	}
	if err := d.Delete(t.Context(), replicaID); err != nil {
		t.Fatal(err)
	}
	if left, _ := os.ReadDir(at); len(left) > 0 {
		t.Errorf("%v remains", left)
	}
}

// The node lost power while a log was being applied, so the image matches no sync point.
func TestInterruptedReplicaUpdateIsCompleted(t *testing.T) {
	d, at := withReplica(t)
	if err := d.ReceiveInto(t.Context(), replicaID, changeStream(t, "a", "b", 1, 2)); err != nil {
		t.Fatal(err)
	}
	name := func(m storage.Mark) string {
		return filepath.Join(at, "copy."+m.Snapshot+"."+m.ID+".vm-100-disk-0.raw")
	}
	if err := os.Rename(name(syncPoint("a")), name(syncPoint("b"))); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("b")}})
	if err := d.ReceiveInto(t.Context(), replicaID, changeStream(t, "b", "c", 2, 3)); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("b"), syncPoint("c")}})
	if err := d.Demote(t.Context(), replicaID, syncPoint("b").Snapshot); err != nil {
		t.Fatal(err)
	}
	if got := content(t, at); !bytes.Equal(got, []byte{1, 2, 0, 0}) {
		t.Errorf("the image has %v", got)
	}
}

func TestFullImageReplacesReplicaOnlyWhenComplete(t *testing.T) {
	d, at := withReplica(t)
	half := changeStream(t, "", "b", 3, 4)
	half.Truncate(half.Len() - 1)
	if err := d.ReceiveInto(t.Context(), replicaID, half); !errors.Is(err, storage.ErrUnavailable) {
		t.Errorf("half an image: %v", err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("a")}})
	if err := d.ReceiveInto(t.Context(), replicaID, changeStream(t, "", "b", 3, 4)); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("a"), syncPoint("b")}})
	if err := d.DeleteSnapshot(t.Context(), replicaID, syncPoint("a").Snapshot); err != nil {
		t.Fatal(err)
	}
	if got := content(t, at); !bytes.Equal(got, []byte{0, 0, 0, 4}) {
		t.Errorf("the image has %v", got)
	}
}

func TestReplicaWithRemovedImageIsRecreated(t *testing.T) {
	d, at := withReplica(t)
	if err := errors.Join(d.ReceiveInto(t.Context(), replicaID, changeStream(t, "a", "b", 1, 2)),
		os.Remove(filepath.Join(at, "vm-100-disk-0.raw"))); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Lineage(t.Context(), replicaID); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("without its image: %v", err)
	}
	if err := d.ReceiveInto(t.Context(), replicaID, changeStream(t, "", "c", 3, 4)); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{Replica: true, Marks: []storage.Mark{syncPoint("c")}})
	if got := content(t, at); !bytes.Equal(got, []byte{0, 0, 0, 4}) {
		t.Errorf("the image has %v", got)
	}
	if files, _ := os.ReadDir(at); len(files) != 2 {
		t.Errorf("files: %v", files)
	}
}

// A guest may migrate to the target while its first transfer arrives, and have a disk with the same name there.
func TestIncomingReplicaDoesNotOverwriteVolume(t *testing.T) {
	d, at := withReplica(t)
	if err := d.Delete(t.Context(), replicaID); err != nil {
		t.Fatal(err)
	}
	stream := changeStream(t, "", "b", 3, 4)
	late := io.MultiReader(io.LimitReader(stream, 1<<20), &callbackReader{do: func() {
		if _, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 4 << 20}); err != nil {
			t.Error(err)
		}
	}}, stream)
	if err := d.ReceiveInto(t.Context(), replicaID, late); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a replica whose name was taken meanwhile: %v", err)
	}
	wantLineage(t, d, storage.Lineage{})
	if got := content(t, at); !bytes.Equal(got, make([]byte, 4)) {
		t.Errorf("the guest's disk has %v", got)
	}
}

// callbackReader is an empty reader that calls do when it is read.
type callbackReader struct{ do func() }

func (o *callbackReader) Read([]byte) (int, error) {
	o.do()
	o.do = func() {}
	return 0, io.EOF
}

func TestNewVolumeDoesNotInheritReplicaState(t *testing.T) {
	d, at := withReplica(t)
	if err := os.Remove(filepath.Join(at, "vm-100-disk-0.raw")); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20}); err != nil {
		t.Fatal(err)
	}
	wantLineage(t, d, storage.Lineage{})
}

func TestScratchReleaseRemovesOnlyItsOwnFile(t *testing.T) {
	d, _ := withReplica(t)
	for _, replaced := range []bool{false, true} {
		path, release, err := d.Scratch(t.Context(), replicaID, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		if replaced {
			if err := errors.Join(os.Rename(path, path+"-moved"), os.WriteFile(path, nil, 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		release()
		if _, err := os.Lstat(path); (err == nil) != replaced {
			t.Errorf("another owner's file: %v; after release: %v", replaced, err)
		}
	}
}
