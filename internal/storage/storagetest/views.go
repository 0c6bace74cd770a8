package storagetest

import (
	"bytes"
	"io"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

func viewable(t *testing.T, s Setup) (storage.Driver, storage.Viewer, storage.Volume) {
	t.Helper()
	if s.FakeDevices {
		t.Skip("the simulated backend has no views")
	}
	d, viewer := driverWith[storage.Viewer](t, s)
	return d, viewer, allocate(t, d, storage.Allocation{VMID: guest, Size: 16 * units.MiB})
}

func readImage(t *testing.T, path string) []byte {
	t.Helper()
	f, err := sys.OpenDisk(t.Context(), path, os.O_RDONLY)
	noError(t, err)
	defer f.Close()
	content, err := io.ReadAll(f)
	noError(t, err)
	return content
}

// scribble writes data and zeroes to a few places of an image, and discards another where it can.
func scribble(t *testing.T, path string, size int64, source *rand.ChaCha8) {
	t.Helper()
	f, err := sys.OpenDisk(t.Context(), path, os.O_RDWR)
	noError(t, err)
	defer f.Close()
	random := rand.New(source) //nolint:gosec // test data
	const longest, discarded = 200 * units.KiB, 2 * units.MiB
	for i := range 8 {
		data := make([]byte, 1+random.Int64N(longest))
		if i%4 != 0 {
			_, _ = source.Read(data) // it never fails
		}
		_, err := f.WriteAt(data, random.Int64N(size-longest))
		noError(t, err)
	}
	noError(t, f.Sync())
	offset := strconv.FormatInt(random.Int64N(size/discarded)*discarded, 10)
	// It fails for a file.
	_ = storage.Run(t.Context(), nil, nil, "blkdiscard", "--force", "--offset", offset, "--length", "2M", path)
}

func viewChanges(t *testing.T, s Setup) {
	d, viewer, v := viewable(t, s)
	ctx, path, source := t.Context(), attach(t, d, v.ID).Path, rand.NewChaCha8([32]byte{1})
	var patched []byte
	for round := range 4 {
		name, previous := "view-"+strconv.Itoa(round), "view-"+strconv.Itoa(round-1)
		scribble(t, path, v.Size, source)
		want := readImage(t, path)
		noError(t, viewer.CreateView(ctx, v.ID, name))
		scribble(t, path, v.Size, source)
		view, err := viewer.AttachView(ctx, v.ID, name)
		noError(t, err)
		if !bytes.Equal(readImage(t, view.Path), want) {
			t.Fatalf("%s does not have the content of its instant", name)
		}
		if round == 0 {
			patched = want
		} else {
			changes, err := viewer.ViewChanges(ctx, v.ID, previous, name)
			noError(t, err, viewer.DeleteView(ctx, v.ID, previous), viewer.DeleteView(ctx, v.ID, previous))
			if read := patch(t, patched, want, changes); !bytes.Equal(patched, want) || read > v.Size/3 {
				t.Fatalf("the changes until %s are incomplete, or their %d bytes too many: %v", name, read, changes)
			}
		}
		noError(t, viewer.RetainView(ctx, v.ID, name))
		views, err := viewer.Views(ctx, v.ID)
		noError(t, err)
		if diff := cmp.Diff([]storage.View{{Name: name, Retained: true}}, views); diff != "" {
			t.Errorf("views (-want +got):\n%s", diff)
		}
	}
}

// patch applies changes to an image, and returns how many bytes it has read from the new content.
func patch(t *testing.T, image, content []byte, changes []storage.Change) (read int64) {
	t.Helper()
	var end int64
	for _, c := range changes {
		if c.Offset < end {
			t.Errorf("%v is out of order", c)
		}
		if end = c.Offset + c.Length; c.Zero {
			clear(image[c.Offset:end])
		} else {
			read += int64(copy(image[c.Offset:end], content[c.Offset:]))
		}
	}
	return read
}

// leftoverViews has the views that a power cut leaves before each operation that they could obstruct.
func leftoverViews(t *testing.T, s Setup) {
	d, viewer, v := viewable(t, s)
	ctx, count := t.Context(), 0
	leave := func(volid string) {
		for _, retained := range []bool{true, false} {
			count++
			name := "left-" + strconv.Itoa(count)
			noError(t, viewer.CreateView(ctx, volid, name))
			_, err := viewer.AttachView(ctx, volid, name)
			if noError(t, err); retained {
				noError(t, viewer.RetainView(ctx, volid, name))
			}
		}
	}
	snapshots := d.(storage.Snapshotter)
	noError(t, snapshots.Snapshot(ctx, v.ID, "one"))
	leave(v.ID)
	names, err := snapshots.Snapshots(ctx, v.ID)
	noError(t, err, d.(storage.UseChecker).CheckUnused(ctx, v.ID))
	if diff := cmp.Diff([]string{"one", v.ID}, append(names, list(t, d)...)); diff != "" {
		t.Errorf("snapshots and volumes (-want +got):\n%s", diff)
	}
	noError(t, snapshots.Rollback(ctx, v.ID, "one"), snapshots.DeleteSnapshot(ctx, v.ID, "one"))
	leave(v.ID)
	noError(t, d.(storage.Sender).Send(ctx, v.ID, io.Discard))
	base, err := d.(storage.Cloner).MakeBase(ctx, v.ID)
	noError(t, err)
	if views, err := viewer.Views(ctx, base.ID); len(views) > 0 || err != nil {
		t.Errorf("the base has the views %v, %v", views, err)
	}
	other := allocate(t, d, storage.Allocation{VMID: guest, Size: units.MiB})
	leave(other.ID)
	gauge, err := viewer.Gauge(ctx, other.ID)
	noError(t, err)
	free, err := gauge.Free(ctx)
	noError(t, err, d.Delete(ctx, other.ID))
	if c, err := d.Capacity(ctx); err != nil || free < c.Available*9/10 || free > c.Available*11/10 {
		t.Errorf("the gauge shows %d bytes of the capacity %+v, %v", free, c, err)
	}
}
