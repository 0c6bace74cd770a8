package zfs

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// qemuIO runs a qemu-io command on a volume.
func qemuIO(t *testing.T, d *Driver, volid, command string) error {
	t.Helper()
	image, err := d.Attach(t.Context(), volid)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"-f", "raw", "-c", command, image.Path}
	if strings.HasPrefix(command, "read") {
		args = append([]string{"-r"}, args...)
	}
	if out, err := exec.Command("qemu-io", args...).CombinedOutput(); err != nil ||
		bytes.Contains(out, []byte("failed")) {
		return fmt.Errorf("%s of %s: %w: %s", command, volid, err, out)
	}
	return nil
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// replicate sends changes from one driver to the other through a pipe, as between nodes.
func replicate(t *testing.T, from, to *Driver, volid, since, until string) error {
	t.Helper()
	return replicateTo(t, from, volid, to, volid, since, until)
}

// replicateTo is replicate for a volume that has another name on the target.
func replicateTo(t *testing.T, from *Driver, volid string, to *Driver, as, since, until string) error {
	t.Helper()
	r, w := io.Pipe()
	sent := make(chan error, 1)
	go func() {
		err := from.SendSince(t.Context(), volid, since, until, w)
		w.CloseWithError(err)
		sent <- err
	}()
	err := to.ReceiveInto(t.Context(), as, r)
	r.Close()
	if failed := <-sent; err == nil {
		return failed
	}
	return err
}

func TestVolumeIsReplicatedInBothDirections(t *testing.T) {
	testutil.Slow(t, "runs many replication cycles between two daemons")
	source, target := driver(t, Config{Name: "store", Pool: pool}), secondNode(t)
	ctx := t.Context()
	v, err := source.Allocate(ctx, storage.Allocation{VMID: 100, Size: 8 * units.MiB})
	must(t, err)
	id, since := v.ID, ""
	for n := range 5 {
		now := fmt.Sprintf("rep%d", n)
		must(t, qemuIO(t, source, id, fmt.Sprintf("write -P %d 0 1M", n+1)), source.Snapshot(ctx, id, now))
		must(t, replicate(t, source, target, id, since, now))
		// Data cached by reading a replica must not be visible after the next sync.
		must(t, qemuIO(t, target, id, fmt.Sprintf("read -P %d 0 1M", n+1)))
		since = now
	}
	if err := qemuIO(t, target, id, "write -P 99 0 4k"); err == nil {
		t.Error("a replica was written")
	}
	must(t, replicate(t, source, target, id, "rep3", "rep4")) // repeating a stream is harmless
	if err := replicate(t, source, target, id, "rep1", "rep2"); !errors.Is(err, model.ErrConflict) {
		t.Errorf("changes since an older snapshot: %v", err)
	}

	must(t, qemuIO(t, source, id, "write -P 50 0 1M"), source.Snapshot(ctx, id, "lost"))
	must(t, target.Promote(ctx, id), target.Promote(ctx, id), qemuIO(t, target, id, "write -P 60 0 1M"))
	if err := replicate(t, source, target, id, "rep4", "lost"); !errors.Is(err, model.ErrConflict) {
		t.Errorf("changes of the old owner: %v", err)
	}
	must(t, qemuIO(t, target, id, "read -P 60 0 1M"), target.Snapshot(ctx, id, "back"))

	must(t, source.Demote(ctx, id, "rep4"), replicate(t, target, source, id, "rep4", "back"))
	must(t, qemuIO(t, source, id, "read -P 60 0 1M"))
	must(t, qemuIO(t, target, id, "write -P 61 0 1M"), target.Snapshot(ctx, id, "on"),
		replicate(t, target, source, id, "back", "on"), qemuIO(t, source, id, "read -P 61 0 1M"))
	if err := qemuIO(t, source, id, "write -P 99 0 4k"); err == nil {
		t.Error("the former primary volume was written although it is now a replica")
	}
	must(t, source.Promote(ctx, id), qemuIO(t, source, id, "write -P 70 0 1M"), source.Snapshot(ctx, id, "home"))
	must(t, target.Demote(ctx, id, "on"), replicate(t, source, target, id, "on", "home"),
		qemuIO(t, target, id, "read -P 70 0 1M"))
	must(t, source.Delete(ctx, id), target.Delete(ctx, id))
}

func TestAVolumeIsRenamedWithItsSnapshots(t *testing.T) {
	d, ctx := driver(t, Config{Name: "store", Pool: newDataset(t)}), t.Context()
	const id, kept = "store:vm-100-disk-0", "store:vm-100-lost-1000-disk-0"
	v, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: units.MiB})
	must(t, err, d.Snapshot(ctx, id, "one"), qemuIO(t, d, id, "write -P 7 0 4k"))
	before, err := d.Lineage(ctx, v.ID)
	must(t, err)
	if err := d.Rename(ctx, id, "store:vm-101-disk-0"); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a guest's volume was overwritten by another: %v", err)
	}
	must(t, d.Rename(ctx, id, kept), qemuIO(t, d, kept, "read -P 7 0 4k"))
	if after, err := d.Lineage(ctx, kept); err != nil || len(after.Marks) != 1 || after.Marks[0] != before.Marks[0] {
		t.Errorf("%+v became %+v: %v", before, after, err)
	}
	if err := d.Rename(ctx, id, kept); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a missing volume: %v", err)
	}
	// The renamed volume is the source for a new replica under its old name.
	must(t, replicateTo(t, d, kept, d, id, "", "one"), qemuIO(t, d, id, "read -P 0 0 4k"))
	if err := d.Rename(ctx, kept, id); !errors.Is(err, storage.ErrExists) {
		t.Errorf("an existing name: %v", err)
	}
	must(t, d.Delete(ctx, kept), d.Delete(ctx, id))
}

func TestReplicaIsNotConfusedWithSameNamedVolume(t *testing.T) {
	d, other := driver(t, Config{Name: "store", Pool: newDataset(t)}), driver(t, Config{
		Name: "store", Pool: newDataset(t),
	})
	ctx := t.Context()
	a := storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: units.MiB}
	const id = "store:vm-100-disk-0"
	for _, d := range []*Driver{d, other} {
		_, err := d.Allocate(ctx, a)
		must(t, err, d.Snapshot(ctx, id, "one"), d.Snapshot(ctx, id, "two"))
	}
	to := driver(t, Config{Name: "store", Pool: newDataset(t)})
	if err := replicate(t, d, to, id, "one", "two"); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("an incremental stream without its base: %v", err)
	}
	must(t, replicate(t, d, to, id, "", "one"))
	if err := replicate(t, other, to, id, "one", "two"); !errors.Is(err, model.ErrConflict) {
		t.Errorf("changes of another volume: %v", err)
	}
	var wire bytes.Buffer
	must(t, d.SendSince(ctx, id, "one", "two", &wire))
	wire.Truncate(wire.Len() / 2)
	if err := to.ReceiveInto(ctx, id, &wire); !errors.Is(err, storage.ErrUnavailable) {
		t.Errorf("half of the changes: %v", err)
	}
	must(t, replicate(t, d, to, id, "one", "two"))
}

func TestReplicaIsKeptUntilReplacementIsComplete(t *testing.T) {
	d, other, to := driver(t, Config{Name: "store", Pool: newDataset(t)}), driver(t, Config{
		Name: "store", Pool: newDataset(t),
	}), driver(t, Config{Name: "store", Pool: newDataset(t)})
	ctx := t.Context()
	const id = "store:vm-100-disk-0"
	for n, d := range []*Driver{d, other} {
		_, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: units.MiB})
		must(t, err, qemuIO(t, d, id, fmt.Sprintf("write -P %d 0 1M", n+1)), d.Snapshot(ctx, id, "one"))
	}
	must(t, replicate(t, d, to, id, "", "one"))

	var wire bytes.Buffer
	must(t, other.SendSince(ctx, id, "", "one", &wire))
	half := bytes.NewReader(wire.Bytes()[:wire.Len()/2])
	if err := to.ReceiveInto(ctx, id, half); !errors.Is(err, storage.ErrUnavailable) {
		t.Errorf("half of another volume: %v", err)
	}
	must(t, qemuIO(t, to, id, "read -P 1 0 1M"))

	must(t, to.ReceiveInto(ctx, id, bytes.NewReader(wire.Bytes())), qemuIO(t, to, id, "read -P 2 0 1M"))
	if err := qemuIO(t, to, id, "write -P 99 0 4k"); err == nil {
		t.Error("the new replica was written")
	}

	// An agent (Sauh's per-node service) died while it was replacing this replica.
	aside, err := to.renameOldReplica(ctx, "vm-100-disk-0")
	must(t, err, command("zfs", "rename", to.fullName(aside), to.fullName("sauh-part-999999-1-X")))
	if l, err := to.Lineage(ctx, id); err != nil || !l.Replica || len(l.Marks) != 1 {
		t.Fatalf("the replica that was being replaced is %+v, %v", l, err)
	}
	must(t, qemuIO(t, to, id, "read -P 2 0 4k"))
	all, err := to.listDatasets(ctx)
	must(t, err)
	if len(all) != 2 { // the pool's own and the replica
		t.Errorf("the old replica remains: %v", all)
	}

	must(t, to.Promote(ctx, id))
	if err := to.ReceiveInto(ctx, id, bytes.NewReader(wire.Bytes())); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a guest's own volume was replaced: %v", err)
	}
}
