package nfs

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/storage/nfs3"
	"sauh.dev/sauh/internal/storage/nfs3/nfs3test"
	"sauh.dev/sauh/internal/storage/storagetest"
)

func base(t *testing.T, d *Direct) storage.Volume {
	t.Helper()
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20})
	if err == nil {
		v, err = d.MakeBase(t.Context(), v.ID)
	}
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func clone(t *testing.T, d *Direct, of storage.Volume) storage.Volume {
	t.Helper()
	v, err := d.Clone(t.Context(), of.ID, storage.Allocation{VMID: 101})
	if err != nil {
		t.Fatal(err)
	}
	return v
}

// beginDelete performs the first half of Delete, which hides the base and after which a node may die. It returns the
// base's original path.
func beginDelete(t *testing.T, d *Direct, v storage.Volume) (at string) {
	t.Helper()
	at, _, err := d.layout.Parse(v.ID)
	if err == nil {
		err = d.withConn(t.Context(), func(f *nfs3.FS) error {
			return f.Rename(t.Context(), exportPath(at), exportPath(hiddenBasePath(at)))
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	return at
}

func wantInUse(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, storage.ErrInUse) {
		t.Errorf("a base with a clone: %v, want %v", err, storage.ErrInUse)
	}
}

// The ID of a base that is itself a clone starts with its own base, which its clones' headers do not mention.
func TestClonedBaseWithClonesCannotBeDeleted(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	v, err := d.MakeBase(t.Context(), clone(t, d, base(t, d)).ID)
	if err != nil {
		t.Fatal(err)
	}
	clone(t, d, v)
	wantInUse(t, d.CheckUnused(t.Context(), v.ID))
	wantInUse(t, d.Delete(t.Context(), v.ID))
}

func TestANodeThatMountsTheStorageSeesClonesMadeWithoutAMount(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	mounted, err := dir.New(dir.Config{Name: "store", Path: export, Shared: true})
	if err != nil {
		t.Fatal(err)
	}
	v := base(t, d)
	clone(t, d, v)
	wantInUse(t, mounted.Delete(t.Context(), v.ID))
}

func TestABaseKeepsItsClonesWhenTheServerGetsAnotherAddress(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	v := base(t, d)
	c := clone(t, d, v)
	d.cfg.Server = "127.0.0.2"
	wantInUse(t, d.Delete(t.Context(), v.ID))
	if _, err := d.Attach(t.Context(), c.ID); err == nil || !strings.Contains(err.Error(), "qemu-img rebase -u") {
		t.Errorf("File: %v", err)
	}
}

func TestInterruptedBaseDeletionIsRecovered(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	v := base(t, d)
	c := clone(t, d, v)
	beginDelete(t, d, v)
	if _, err := d.Attach(t.Context(), c.ID); err != nil {
		t.Errorf("an earlier clone: %v", err)
	}
	if err := d.Delete(t.Context(), c.ID); err != nil {
		t.Fatal(err)
	}
	beginDelete(t, d, v)
	if err := d.Delete(t.Context(), v.ID); err != nil {
		t.Errorf("second Delete: %v", err)
	}
	if left, err := filepath.Glob(filepath.Join(export, "images/*")); err != nil || len(left) > 0 {
		t.Errorf("left: %v, %v", left, err)
	}
}

// Delete may time out after it has hidden the base.
func TestBaseIsRestoredAfterTimeout(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	v := base(t, d)
	at := beginDelete(t, d, v)
	over, cancel := context.WithCancel(t.Context())
	cancel()
	if err := d.restoreBase(over, v.ID, at); err != nil {
		t.Error(err)
	}
	if err := d.CheckUnused(t.Context(), v.ID); err != nil {
		t.Error(err)
	}
}

// A node that mounts the storage may have created a reflink snapshot of any size.
func TestRollbackRejectsOversizedSnapshot(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	const size = dir.MaxCopied + 4096
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 2 * dir.MaxCopied})
	if err == nil {
		err = os.WriteFile(filepath.Join(export, "images/100/snap_one_vm-100-disk-0.raw"), make([]byte, size), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := d.Rollback(t.Context(), v.ID, "one"); !errors.Is(err, storage.ErrUnavailable) {
		t.Errorf("Rollback: %v", err)
	}
	if info, err := os.Stat(filepath.Join(export, "images/100/vm-100-disk-0.raw")); err != nil ||
		info.Size() != 2*dir.MaxCopied {
		t.Errorf("the disk is %+v, %v", info, err)
	}
}

func TestDeletingISOImageKeepsSnapshotLikeFiles(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	storagetest.KeepsOtherFiles(t, d)
}

// A compromised QEMU or the server can rewrite a header between its check and its use by qemu-img.
func TestServerCannotMakeQemuImgReadNodeFiles(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Format: storage.QCOW2, Size: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, make([]byte, 1<<20), 0o600); err != nil {
		t.Fatal(err)
	}
	image := filepath.Join(export, "images/100/vm-100-disk-0.qcow2")
	if out, err := exec.CommandContext(t.Context(), "qemu-img", "rebase", "-u", "-f", "qcow2", "-F", "raw",
		"-b", secret, image).CombinedOutput(); err != nil {
		t.Fatalf("%v %s", err, out)
	}
	at, _, err := d.layout.Parse(v.ID)
	if err != nil {
		t.Fatal(err)
	}
	src := storage.Source{File: d.url(at), Format: storage.QCOW2, Size: 1 << 20}
	if _, err := d.Copy(t.Context(), storage.Allocation{VMID: 101}, src); err == nil ||
		!strings.Contains(err.Error(), "Permission denied") {
		t.Errorf("Copy: %v", err)
	}
}

// The server may have linked the image although its reply was lost.
func TestDiscardPublishedRemovesLinkedImage(t *testing.T) {
	export := nfs3test.Export(t)
	d := direct(t, export)
	kept, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	part := filepath.Join(guestDir(100), partName())
	err = d.withConn(t.Context(), func(f *nfs3.FS) error {
		return errors.Join(createPart(t.Context(), f, part),
			f.Link(t.Context(), exportPath(part), "/images/100/vm-100-disk-1.raw"))
	})
	if err != nil {
		t.Fatal(err)
	}
	d.discardPublished(t.Context(), guestDir(100), part)
	left, err := os.ReadDir(filepath.Join(export, "images/100"))
	if err != nil || len(left) != 1 || !strings.HasSuffix(kept.ID, left[0].Name()) {
		t.Errorf("left: %v, %v", left, err)
	}
}

// Whenever the caller times out, the volume still exists, unchanged or as a base, and a retry completes.
func TestMakeBaseAndDeleteCanBeRetried(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	for range rounds(5) {
		v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 1 << 20})
		if err != nil {
			t.Fatal(err)
		}
		again := func(what string, f func(context.Context) error) {
			for limit := time.Millisecond; ; limit += limit / 8 {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				err := f(ctx)
				cancel()
				// it succeeded, but the reply was late
				if err == nil || what == "Delete" && errors.Is(err, storage.ErrNotFound) {
					return
				}
				if !errors.Is(err, storage.ErrUnreachable) {
					t.Fatalf("%s within %s: %v", what, limit, err)
				}
			}
		}
		var base storage.Volume
		again("MakeBase", func(ctx context.Context) (err error) {
			base, err = d.MakeBase(ctx, v.ID)
			return err
		})
		again("Delete", func(ctx context.Context) error { return d.Delete(ctx, base.ID) })
		if left, err := d.List(t.Context()); err != nil || len(left) > 0 {
			t.Fatalf("left: %v, %v", left, err)
		}
	}
}

// The caller adds the suggested command to the error, because it differs between VMs and containers.
func TestLargeRawImageRefusesSnapshotsBecauseOfItsFormat(t *testing.T) {
	d := direct(t, nfs3test.Export(t))
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: 2 * dir.MaxCopied})
	if err != nil {
		t.Fatal(err)
	}
	_, err = d.SnapshotMaker(t.Context(), v.ID)
	if e, ok := errors.AsType[*storage.FormatError](err); !ok || e.VMID != 100 || e.Volume != v.ID {
		t.Errorf("SnapshotMaker: %v", err)
	}
}
