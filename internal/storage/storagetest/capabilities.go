package storagetest

import (
	"bytes"
	"errors"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// driverWith returns a driver on an empty storage, and skips the test if the driver lacks the capability T.
func driverWith[T any](t *testing.T, s Setup) (storage.Driver, T) {
	t.Helper()
	d := newDriver(t, s)
	capable, ok := d.(T)
	if !ok {
		t.Skipf("the driver is not a %T", *new(T))
	}
	if _, err := exec.LookPath("qemu-io"); err != nil {
		t.Skip("needs qemu-io")
	}
	return d, capable
}

// qemuIO runs a qemu-io command such as "write -P 1 0 64k" on a volume. It returns the output if the command fails, and
// "" otherwise.
func qemuIO(t *testing.T, d storage.Driver, volid string, command string) (failed string) {
	t.Helper()
	image, err := d.Attach(t.Context(), volid)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"-f", string(image.Format), "-c", command, image.Path}
	if strings.HasPrefix(command, "read") { // a base may refuse to be opened for writing
		args = append([]string{"-r"}, args...)
	}
	out, err := exec.CommandContext(t.Context(), "qemu-io", args...).CombinedOutput()
	if err != nil || strings.Contains(string(out), "failed") {
		return command + " of " + volid + ": " + string(out)
	}
	return ""
}

func fill(t *testing.T, d storage.Driver, volid, pattern string) {
	t.Helper()
	if failed := qemuIO(t, d, volid, "write -P "+pattern+" 0 64k"); failed != "" {
		t.Fatal(failed)
	}
}

func wantPattern(t *testing.T, d storage.Driver, volid, pattern string) {
	t.Helper()
	if failed := qemuIO(t, d, volid, "read -P "+pattern+" 0 64k"); failed != "" {
		t.Error(failed)
	}
}

func sizeOf(t *testing.T, d storage.Driver, volid string) int64 {
	t.Helper()
	vols, err := d.List(t.Context())
	noError(t, err)
	for _, v := range vols {
		if v.ID == volid {
			return v.Size
		}
	}
	t.Fatalf("%s is not in %v", volid, vols)
	return 0
}

func noError(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// snapshottable creates a volume that supports snapshots. If the backend rejects the format, it checks that the
// rejection is consistent and skips the test.
func snapshottable(
	t *testing.T, s Setup, f storage.Format,
) (storage.Driver, storage.Snapshotter, string, storage.Maker) {
	t.Helper()
	d, snaps := driverWith[storage.Snapshotter](t, s)
	v := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 2 * units.MiB})
	by, err := snaps.SnapshotMaker(t.Context(), v.ID)
	if errors.Is(err, model.ErrInvalid) {
		wantErr(t, "Snapshot", snaps.Snapshot(t.Context(), v.ID, "one"), model.ErrInvalid)
		if names, err := snaps.Snapshots(t.Context(), v.ID); err != nil || len(names) > 0 {
			t.Errorf("snapshots after a refusal: %v, %v", names, err)
		}
		t.Skip(err)
	}
	noError(t, err)
	return d, snaps, v.ID, by
}

func rollback(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, snaps, id, _ := snapshottable(t, s, f)
			ctx := t.Context()
			for _, name := range []string{"one", "two", "three"} {
				fill(t, d, id, map[string]string{"one": "1", "two": "2", "three": "3"}[name])
				noError(t, snaps.Snapshot(ctx, id, name))
			}
			fill(t, d, id, "9")
			names, err := snaps.Snapshots(ctx, id)
			noError(t, err)
			if diff := cmp.Diff([]string{"one", "two", "three"}, names); diff != "" {
				t.Errorf("snapshots (-want +got):\n%s", diff)
			}
			noError(t, snaps.DeleteSnapshot(ctx, id, "two"))
			noError(t, snaps.DeleteSnapshot(ctx, id, "two"))
			wantPattern(t, d, id, "9")
			noError(t, snaps.Rollback(ctx, id, "three"))
			wantPattern(t, d, id, "3")
			noError(t, snaps.DeleteSnapshot(ctx, id, "three")) // for backends that only roll back to the newest
			noError(t, snaps.Rollback(ctx, id, "one"))
			noError(t, snaps.Rollback(ctx, id, "one"))
			wantPattern(t, d, id, "1")
			noError(t, d.Delete(ctx, id))
			if ids := list(t, d); len(ids) != 0 {
				t.Errorf("left behind: %v", ids)
			}
		})
	}
}

func badSnapshots(t *testing.T, s Setup) {
	_, snaps, id, _ := snapshottable(t, s, s.bestFormat())
	ctx := t.Context()
	noError(t, snaps.Snapshot(ctx, id, "one"))
	wantErr(t, "the same name", snaps.Snapshot(ctx, id, "one"), storage.ErrExists)
	wantErr(t, "Rollback to a missing snapshot", snaps.Rollback(ctx, id, "two"), storage.ErrNotFound)
	for _, name := range []string{"", "a/b", "../x", "1", "a b", "-a", "a,b", strings.Repeat("a", 41)} {
		wantErr(t, "Snapshot "+name, snaps.Snapshot(ctx, id, name), model.ErrInvalid)
		wantErr(t, "Rollback "+name, snaps.Rollback(ctx, id, name), model.ErrInvalid)
		wantErr(t, "DeleteSnapshot "+name, snaps.DeleteSnapshot(ctx, id, name), model.ErrInvalid)
	}
	none := s.id(guest, "none", s.bestFormat())
	wantErr(t, "Snapshot of a missing volume", snaps.Snapshot(ctx, none, "one"), storage.ErrNotFound)
	wantErr(t, "Rollback of a missing volume", snaps.Rollback(ctx, none, "one"), storage.ErrNotFound)
}

// openSnapshots checks that, while QEMU has an image open, only its SnapshotMaker creates snapshots and rollbacks fail.
func openSnapshots(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, snaps, id, by := snapshottable(t, s, f)
			noError(t, snaps.Snapshot(t.Context(), id, "before"))
			image, err := d.Attach(t.Context(), id)
			noError(t, err)
			release := open(t, image.Path, f)
			defer release()
			if names, err := snaps.Snapshots(t.Context(), id); err != nil || len(names) != 1 {
				t.Errorf("Snapshots of an open image: %v, %v", names, err)
			}
			if by == storage.ByDriver {
				noError(t, snaps.Snapshot(t.Context(), id, "while"))
			}
			if s.Unmounted {
				return
			}
			if by == storage.ByQEMU {
				wantErr(t, "Snapshot of an open image", snaps.Snapshot(t.Context(), id, "while"), storage.ErrInUse)
			}
			wantErr(t, "Rollback of an open image", snaps.Rollback(t.Context(), id, "before"), storage.ErrInUse)
		})
	}
}

func growing(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, capable := driverWith[storage.Resizer](t, s)
			id := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 2 * units.MiB}).ID
			fill(t, d, id, "1")
			noError(t, capable.Resize(t.Context(), id, 5*units.MiB, false))
			noError(t, capable.Resize(t.Context(), id, 5*units.MiB, false))
			wantErr(t, "a smaller size", capable.Resize(t.Context(), id, 4*units.MiB, false), model.ErrInvalid)
			wantErr(t, "more than the free space", capable.Resize(t.Context(), id, 1<<60, false), storage.ErrNoSpace)
			if got := sizeOf(t, d, id); got != 5*units.MiB {
				t.Errorf("it has %d bytes", got)
			}
			wantPattern(t, d, id, "1")
			if failed := qemuIO(t, d, id, "read -P 0 4M 1M"); failed != "" {
				t.Error(failed)
			}
			wantErr(t, "none", capable.Resize(t.Context(), s.id(guest, "none", storage.Raw), units.MiB, false),
				storage.ErrNotFound)
		})
	}
}

// grownRollback checks that a snapshot keeps its size.
func grownRollback(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, snaps, id, _ := snapshottable(t, s, f)
			capable, ok := d.(storage.Resizer)
			if !ok {
				t.Skip("needs a driver whose volumes grow")
			}
			noError(t, snaps.Snapshot(t.Context(), id, "small"))
			noError(t, capable.Resize(t.Context(), id, 5*units.MiB, false))
			noError(t, snaps.Rollback(t.Context(), id, "small"))
			if got := sizeOf(t, d, id); got != 2*units.MiB {
				t.Errorf("after the rollback it has %d bytes", got)
			}
		})
	}
}

func cloning(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, capable := driverWith[storage.Cloner](t, s)
			ctx := t.Context()
			id := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 2 * units.MiB}).ID
			fill(t, d, id, "1")
			_, err := capable.Clone(ctx, id, storage.Allocation{VMID: 101})
			wantErr(t, "Clone of a non-base volume", err, model.ErrInvalid)
			testutil.NeedRoot(t)
			base, err := capable.MakeBase(ctx, id)
			noError(t, err)
			if again, err := capable.MakeBase(ctx, id); err != nil || again != base || !storage.IsBase(base.ID) ||
				storage.IsBase(id) {
				t.Errorf("the second MakeBase: %+v, %v; the first %+v", again, err, base)
			}
			if again, err := capable.MakeBase(ctx, base.ID); err != nil || again != base {
				t.Errorf("MakeBase of the base: %+v, %v", again, err)
			}
			v, err := capable.Clone(ctx, base.ID, storage.Allocation{VMID: 101})
			noError(t, err)
			if v.Parent != base.ID || v.VMID != 101 || v.Size != 2*units.MiB {
				t.Errorf("the clone is %+v", v)
			}
			if diff := cmp.Diff([]string{base.ID, v.ID}, list(t, d)); diff != "" {
				t.Errorf("volumes (-want +got):\n%s", diff)
			}
			wantPattern(t, d, v.ID, "1")
			fill(t, d, v.ID, "2")
			wantPattern(t, d, base.ID, "1")
			wantErr(t, "Delete of a base with a clone", d.Delete(ctx, base.ID), storage.ErrInUse)
			noError(t, d.Delete(ctx, v.ID))
			noError(t, d.Delete(ctx, base.ID))
			if ids := list(t, d); len(ids) != 0 {
				t.Errorf("left behind: %v", ids)
			}
		})
	}
}

// baseIsImmutable checks that a base cannot be changed.
func baseIsImmutable(t *testing.T, s Setup) {
	d, capable := driverWith[storage.Cloner](t, s)
	id := allocate(t, d, storage.Allocation{VMID: guest, Format: s.bestFormat(), Size: 2 * units.MiB}).ID
	base, err := capable.MakeBase(t.Context(), id)
	noError(t, err)
	if r, ok := d.(storage.Resizer); ok {
		wantErr(t, "Resize", r.Resize(t.Context(), base.ID, 5*units.MiB, false), model.ErrInvalid)
	}
	if r, ok := d.(storage.Snapshotter); ok {
		wantErr(t, "Snapshot", r.Snapshot(t.Context(), base.ID, "one"), model.ErrInvalid)
		other := allocate(t, d, storage.Allocation{VMID: guest, Format: s.bestFormat(), Size: 2 * units.MiB}).ID
		noError(t, r.Snapshot(t.Context(), other, "one"))
		_, err := capable.MakeBase(t.Context(), other)
		wantErr(t, "MakeBase of a volume with a snapshot", err, model.ErrInvalid)
	}
}

// copying copies between two storages, from a linked clone if the driver has those.
func copying(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, capable := driverWith[storage.Copier](t, s)
			to, _ := driverWith[storage.Copier](t, s)
			ctx := t.Context()
			id := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 2 * units.MiB}).ID
			fill(t, d, id, "1")
			if c, ok := d.(storage.Cloner); ok {
				testutil.NeedRoot(t)
				base, err := c.MakeBase(ctx, id)
				noError(t, err)
				v, err := c.Clone(ctx, base.ID, storage.Allocation{VMID: 101})
				noError(t, err)
				id = v.ID
			}
			src, release, err := capable.Source(ctx, id, "")
			noError(t, err)
			defer release()
			for _, into := range s.formats() {
				v, err := to.(storage.Copier).Copy(ctx, storage.Allocation{VMID: 102, Format: into}, src)
				noError(t, err)
				if v.Size != 2*units.MiB || v.Parent != "" || v.Format != into {
					t.Errorf("the copy is %+v", v)
				}
				wantPattern(t, to, v.ID, "1")
			}
			_, _, err = capable.Source(ctx, s.id(guest, "none", storage.Raw), "")
			wantErr(t, "Source of a missing volume", err, storage.ErrNotFound)
		})
	}
}

// copyingSnapshots reads a snapshot while a QEMU has the image open.
func copyingSnapshots(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, snaps, id, _ := snapshottable(t, s, f)
			capable, ok := d.(storage.Copier)
			if !ok {
				t.Skip("needs a driver whose volumes can be copied")
			}
			ctx := t.Context()
			fill(t, d, id, "1")
			noError(t, snaps.Snapshot(ctx, id, "one"))
			fill(t, d, id, "2")
			image, err := d.Attach(ctx, id)
			noError(t, err)
			defer open(t, image.Path, f)()
			if !s.Unmounted {
				now, release, err := capable.Source(ctx, id, "")
				noError(t, err)
				defer release()
				_, err = capable.Copy(ctx, storage.Allocation{VMID: 101}, now)
				wantErr(t, "Copy of an open image", err, storage.ErrInUse)
			}
			then, release, err := capable.Source(ctx, id, "one")
			noError(t, err)
			defer release()
			v, err := capable.Copy(ctx, storage.Allocation{VMID: 101}, then)
			noError(t, err)
			wantPattern(t, d, v.ID, "1")
			_, _, err = capable.Source(ctx, id, "two")
			wantErr(t, "Source of a missing snapshot", err, storage.ErrNotFound)
		})
	}
}

func sending(t *testing.T, s Setup) {
	for _, f := range s.formats() {
		t.Run(string(f), func(t *testing.T) {
			d, from := driverWith[storage.Sender](t, s)
			v := allocate(t, d, storage.Allocation{VMID: guest, Format: f, Size: 8 * units.MiB})
			fill(t, d, v.ID, "7")
			if failed := qemuIO(t, d, v.ID, "write -P 8 6M 64k"); failed != "" {
				t.Fatal(failed)
			}
			if snaps, ok := d.(storage.Snapshotter); ok && f == s.bestFormat() {
				noError(t, snaps.Snapshot(t.Context(), v.ID, "one"))
				fill(t, d, v.ID, "9")
			}
			var wire bytes.Buffer
			var seen ProgressRecorder
			noError(t, from.Send(t.Context(), v.ID, seen.Writer(t, &wire)))
			if !s.SendsNoTotal {
				seen.Check(t)
			}
			if wire.Len() > 4*int(units.MiB) {
				t.Errorf("%d bytes were sent for two pieces of 64 KiB", wire.Len())
			}
			received, err := from.Receive(t.Context(), storage.Allocation{VMID: guest, Format: f}, &wire)
			noError(t, err)
			if received.Size != v.Size || received.ID == v.ID {
				t.Errorf("got %+v of %+v", received, v)
			}
			if failed := qemuIO(t, d, received.ID, "read -P 8 6M 64k"); failed != "" {
				t.Error(failed)
			}
			if snaps, ok := d.(storage.Snapshotter); ok && f == s.bestFormat() {
				wantPattern(t, d, received.ID, "9")
				noError(t, snaps.Rollback(t.Context(), received.ID, "one"))
			}
			wantPattern(t, d, received.ID, "7")
		})
	}
}

func sendingBroken(t *testing.T, s Setup) {
	d, from := driverWith[storage.Sender](t, s)
	v := allocate(t, d, storage.Allocation{VMID: guest, Format: storage.Raw, Size: 2 * units.MiB})
	fill(t, d, v.ID, "7")
	var wire bytes.Buffer
	noError(t, from.Send(t.Context(), v.ID, &wire))
	wire.Truncate(wire.Len() - 1)
	if _, err := from.Receive(t.Context(), storage.Allocation{VMID: guest}, &wire); err == nil {
		t.Error("a truncated volume was accepted")
	}
	vols, err := d.List(t.Context())
	if err != nil || len(vols) != 1 {
		t.Errorf("volumes: %v, %v", vols, err)
	}
}
