package zfs

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
)

// openZFSNodes returns the drivers of two nodes with real or fake OpenZFS.
func openZFSNodes(t *testing.T) (source, target *Driver) {
	t.Helper()
	if os.Getenv(machineEnv) != "" {
		return driver(t, Config{Name: "store", Pool: newDataset(t)}), secondNode(t)
	}
	source, _ = openZFSDriver(t, Config{Name: "store", Pool: pool})
	target, _ = openZFSDriver(t, Config{Name: "store", Pool: pool})
	return source, target
}

const disk = "store:vm-100-disk-0"

// newDisk creates a volume of 8 MiB that is full of data.
func newDisk(t *testing.T, d *Driver) {
	t.Helper()
	_, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: 8 * units.MiB})
	must(t, err, qemuIO(t, d, disk, "write -P 1 0 8M"))
}

// sendInterrupted sends a stream of which only a part arrives, and returns the resume token.
func sendInterrupted(t *testing.T, from, to *Driver, since, until string) (part string) {
	t.Helper()
	var wire bytes.Buffer
	must(t, from.SendSince(t.Context(), disk, since, until, &wire))
	return receiveHalf(t, to, &wire)
}

func receiveHalf(t *testing.T, to *Driver, wire *bytes.Buffer) (part string) {
	t.Helper()
	wire.Truncate(wire.Len() / 2)
	if err := to.ReceiveInto(t.Context(), disk, wire); !errors.Is(err, storage.ErrUnavailable) {
		t.Fatalf("half a stream: %v", err)
	}
	parts, err := to.ResumeTokens(t.Context())
	must(t, err)
	if len(parts) != 1 || parts[disk] == "" {
		t.Fatalf("parts of an interrupted stream: %v", parts)
	}
	return parts[disk]
}

func resumeStream(t *testing.T, from *Driver, part string) *bytes.Buffer {
	t.Helper()
	var wire bytes.Buffer
	must(t, from.SendRest(t.Context(), disk, part, &wire))
	return &wire
}

func wantNoPartialReceives(t *testing.T, d *Driver) {
	t.Helper()
	parts, err := d.ResumeTokens(t.Context())
	if err != nil || len(parts) != 0 {
		t.Errorf("unneeded parts remain: %v, %v", parts, err)
	}
	all, err := d.listDatasets(t.Context())
	must(t, err)
	for _, x := range all {
		if strings.HasPrefix(d.nameOf(x), incomingPrefix) {
			t.Errorf("%s is left", x.name)
		}
	}
}

func TestInterruptedTransferIsResumed(t *testing.T) {
	source, target := openZFSNodes(t)
	ctx := t.Context()
	newDisk(t, source)
	must(t, source.Snapshot(ctx, disk, "one"))

	part := sendInterrupted(t, source, target, "", "one")
	if _, err := target.Lineage(ctx, disk); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a partial volume is treated as complete: %v", err)
	}
	again := resumeStream(t, source, part)
	if again.Len() > 6*int(units.MiB) {
		t.Errorf("the resumed half of 8 MiB has %d bytes", again.Len())
	}
	must(t, target.ReceiveInto(ctx, disk, resumeStream(t, source, receiveHalf(t, target, again)))) // interrupted again
	must(t, qemuIO(t, target, disk, "read -P 1 0 8M"))
	wantNoPartialReceives(t, target)

	must(t, qemuIO(t, source, disk, "write -P 2 0 4M"), source.Snapshot(ctx, disk, "two"))
	part = sendInterrupted(t, source, target, "one", "two")
	must(t, qemuIO(t, target, disk, "read -P 1 0 8M")) // the replica is always at one snapshot
	must(t, target.ReceiveInto(ctx, disk, resumeStream(t, source, part)), qemuIO(t, target, disk, "read -P 2 0 4M"))
	wantNoPartialReceives(t, target)

	here, err := source.Lineage(ctx, disk)
	must(t, err)
	remote, err := target.Lineage(ctx, disk)
	must(t, err)
	if diff := cmp.Diff(here.Marks, remote.Marks); diff != "" || !remote.Replica {
		t.Errorf("the replica has other snapshots (-here +there):\n%s", diff)
	}
}

func TestStalePartialReceiveIsDiscarded(t *testing.T) {
	source, target := openZFSNodes(t)
	ctx := t.Context()
	newDisk(t, source)
	must(t, source.Snapshot(ctx, disk, "one"))

	part := sendInterrupted(t, source, target, "", "one")
	must(t, source.DeleteSnapshot(ctx, disk, "one"), source.Snapshot(ctx, disk, "one")) // another one of that name
	if err := source.SendRest(ctx, disk, part, &bytes.Buffer{}); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("resuming a deleted snapshot: %v", err)
	}
	if err := source.SendRest(ctx, disk, "1-nonsense", &bytes.Buffer{}); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("resuming without a partial stream: %v", err)
	}
	must(t, replicate(t, source, target, disk, "", "one"))
	wantNoPartialReceives(t, target)

	must(t, qemuIO(t, source, disk, "write -P 2 0 4M"), source.Snapshot(ctx, disk, "two"))
	old := resumeStream(t, source, sendInterrupted(t, source, target, "one", "two"))
	must(t, qemuIO(t, source, disk, "write -P 3 0 4M"), source.Snapshot(ctx, disk, "three"))
	sendInterrupted(t, source, target, "one", "three") // replaces the other part
	if err := target.ReceiveInto(ctx, disk, old); err == nil {
		t.Error("one snapshot was resumed onto the partial stream of another")
	}
	wantNoPartialReceives(t, target)
	must(t, replicate(t, source, target, disk, "one", "three"), qemuIO(t, target, disk, "read -P 3 0 4M"))

	must(t, qemuIO(t, source, disk, "write -P 4 0 4M"), source.Snapshot(ctx, disk, "four"))
	part = sendInterrupted(t, source, target, "", "four") // a full stream, next to the existing replica
	must(t, qemuIO(t, target, disk, "read -P 3 0 4M"), target.ReceiveInto(ctx, disk, resumeStream(t, source, part)),
		qemuIO(t, target, disk, "read -P 4 0 4M"))
	wantNoPartialReceives(t, target)
}

func TestTakeoverDiscardsPartialReceive(t *testing.T) {
	source, target := openZFSNodes(t)
	ctx := t.Context()
	newDisk(t, source)
	must(t, source.Snapshot(ctx, disk, "one"), replicate(t, source, target, disk, "", "one"))
	must(t, qemuIO(t, source, disk, "write -P 2 0 4M"), source.Snapshot(ctx, disk, "two"))

	old := resumeStream(t, source, sendInterrupted(t, source, target, "one", "two"))
	must(t, target.Promote(ctx, disk))
	wantNoPartialReceives(t, target)
	must(t, qemuIO(t, target, disk, "read -P 1 0 8M"), qemuIO(t, target, disk, "write -P 5 0 1M"))
	if err := target.ReceiveInto(ctx, disk, old); !errors.Is(err, model.ErrConflict) {
		t.Errorf("resuming onto a volume that a guest now owns: %v", err)
	}
	must(t, qemuIO(t, target, disk, "read -P 5 0 1M"))

	must(t, target.Demote(ctx, disk, "one"))
	sendInterrupted(t, source, target, "one", "two")
	must(t, target.Forget(ctx, disk))
	wantNoPartialReceives(t, target)
	must(t, qemuIO(t, target, disk, "read -P 1 0 8M"))
	sendInterrupted(t, source, target, "one", "two")
	must(t, target.Delete(ctx, disk))

	sendInterrupted(t, source, target, "", "two")
	must(t, target.Forget(ctx, disk))
	wantNoPartialReceives(t, target)
	sendInterrupted(t, source, target, "", "two")
	// the guest has migrated here with its disk
	_, err := target.Allocate(ctx, storage.Allocation{VMID: 100, Name: "vm-100-disk-0", Size: units.MiB})
	must(t, err)
	_, err = target.Allocate(ctx, storage.Allocation{VMID: 101, Size: units.MiB})
	must(t, err)
	wantNoPartialReceives(t, target)
}

func TestChangesAreSentSinceABookmark(t *testing.T) {
	source, target := openZFSNodes(t)
	ctx := t.Context()
	newDisk(t, source)
	must(t, source.Snapshot(ctx, disk, "one"), replicate(t, source, target, disk, "", "one"))
	must(t, source.Bookmark(ctx, disk, "one", "job"), source.Bookmark(ctx, disk, "one", "job"),
		source.DeleteSnapshot(ctx, disk, "one"))
	must(t, qemuIO(t, source, disk, "write -P 2 0 4M"), source.Snapshot(ctx, disk, "two"))
	here, err := source.Lineage(ctx, disk)
	must(t, err)
	remote, err := target.Lineage(ctx, disk)
	must(t, err)
	if len(here.Bookmarks) != 1 || here.Bookmarks[0].ID != remote.Marks[0].ID {
		t.Fatalf("bookmarks %v, replica snapshots %v", here.Bookmarks, remote.Marks)
	}
	part := sendInterrupted(t, source, target, "job", "two")
	must(t, target.ReceiveInto(ctx, disk, resumeStream(t, source, part)), qemuIO(t, target, disk, "read -P 2 0 4M"),
		qemuIO(t, target, disk, "read -P 1 4M 4M"))

	must(t, source.Bookmark(ctx, disk, "two", "job")) // moves the bookmark
	if err := source.Bookmark(ctx, disk, "none", "job"); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("a bookmark of a missing snapshot: %v", err)
	}
	here, err = source.Lineage(ctx, disk)
	if err != nil || len(here.Bookmarks) != 1 || here.Bookmarks[0].ID != here.Marks[0].ID {
		t.Errorf("the bookmark is %v, want that of %v: %v", here.Bookmarks, here.Marks, err)
	}
}

func TestEncryptedVolumeIsSentRaw(t *testing.T) {
	if os.Getenv(machineEnv) == "" {
		t.Skip("needs OpenZFS: run make test-full AREA=openzfs")
	}
	key := filepath.Join(t.TempDir(), "key")
	must(t, os.WriteFile(key, bytes.Repeat([]byte{7}, 32), 0o600))
	source, target, ctx := driver(t, Config{
		Name: "store",
		Pool: newDataset(t, "-o", "encryption=on", "-o", "keyformat=raw", "-o", "keylocation=file://"+key),
	}), secondNode(t), t.Context()
	newDisk(t, source)
	must(t, source.Snapshot(ctx, disk, "one"), replicate(t, source, target, disk, "", "one"))
	if _, err := target.Attach(ctx, disk); !errors.Is(err, storage.ErrUnavailable) ||
		!strings.Contains(err.Error(), "zfs load-key") {
		t.Errorf("a replica without its key: %v", err)
	}
	must(t, qemuIO(t, source, disk, "write -P 2 0 4M"), source.Snapshot(ctx, disk, "two"))
	must(t, target.ReceiveInto(ctx, disk, resumeStream(t, source, sendInterrupted(t, source, target, "one", "two"))))
	must(t, target.Promote(ctx, disk),
		command("zfs", "load-key", "-L", "file://"+key, target.fullName("vm-100-disk-0")))
	must(t, qemuIO(t, target, disk, "read -P 2 0 4M"), qemuIO(t, target, disk, "write -P 3 0 4M"))

	var wire bytes.Buffer // the whole volume goes to another node
	must(t, source.Send(ctx, disk, &wire))
	v, err := target.Receive(ctx, storage.Allocation{VMID: 101}, &wire)
	must(t, err, command("zfs", "load-key", "-L", "file://"+key, target.fullName(strings.TrimPrefix(v.ID, "store:"))),
		qemuIO(t, target, v.ID, "read -P 2 0 4M"))
}
