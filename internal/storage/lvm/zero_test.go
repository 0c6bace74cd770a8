package lvm_test

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/testutil"
)

func oldData(size int64) []byte { return bytes.Repeat([]byte("S"), int(size)) }

func overwrite(t *testing.T, path string, content []byte) {
	t.Helper()
	f := testutil.Value(os.OpenFile(path, os.O_WRONLY|os.O_SYNC, 0))(t)
	defer f.Close()
	testutil.Value(f.Write(content))(t)
}

// fillFreeSpace leaves data in the space that the next volumes get.
func fillFreeSpace(t *testing.T, d storage.Driver) {
	t.Helper()
	id, path := allocate(t, d, 8*units.MiB)
	overwrite(t, path, oldData(8*units.MiB))
	testutil.Must(t, d.Delete(t.Context(), id))
}

func wantOnly(t *testing.T, d storage.Driver, volid string, head []byte, size int64) {
	t.Helper()
	image, err := d.Attach(t.Context(), volid)
	testutil.Must(t, err)
	got := testutil.Value(os.ReadFile(image.Path))(t)
	if int64(len(got)) != size || !bytes.Equal(bytes.TrimRight(got, "\x00"), head) {
		t.Errorf("%s has %d bytes, %d of them old; want %d", volid, len(got), bytes.Count(got, []byte("S")), size)
	}
}

func TestAThickVolumeContainsNoOldData(t *testing.T) {
	d := open(t, lvm.Config{Group: volumeGroup(t)}).(*lvm.Driver)
	fillFreeSpace(t, d)
	id, path := allocate(t, d, 2*units.MiB)
	wantOnly(t, d, id, nil, 2*units.MiB)

	own := bytes.Repeat([]byte("o"), 4096)
	overwrite(t, path, own)
	testutil.Must(t, d.Resize(t.Context(), id, 4*units.MiB, false))
	wantOnly(t, d, id, own, 4*units.MiB)

	image := filepath.Join(t.TempDir(), "disk.raw")
	testutil.Must(t, os.WriteFile(image, own, 0o600))
	v := testutil.Value(d.Import(t.Context(), storage.Allocation{VMID: 100, Size: 2 * units.MiB}, image))(t)
	wantOnly(t, d, v.ID, own, 2*units.MiB)

	a := storage.Allocation{VMID: 100, Size: int64(len(own)), Mirrored: true, SkipZeroing: true}
	v = testutil.Value(d.Allocate(t.Context(), a))(t)
	overwrite(t, testutil.Value(d.Attach(t.Context(), v.ID))(t).Path, own)
	wantOnly(t, d, v.ID, own, units.MiB)
}

func TestAThinPoolWithoutZeroingExposesNoOldData(t *testing.T) {
	g := volumeGroup(t)
	d := open(t, lvm.Config{Group: g, ThinPool: pool})
	fillFreeSpace(t, d)
	must(t, "lvchange", "--zero", "n", g+"/"+pool)
	id, path := allocate(t, d, units.GiB) // more than the pool has
	if got := must(t, "lvs", "--noheadings", "-o", "zero", g+"/"+pool); got != "zero" {
		t.Errorf("zeroing of the pool is %q", got)
	}
	if table := must(t, "dmsetup", "table", "--target", "thin-pool"); bytes.Contains([]byte(table),
		[]byte("skip_block_zeroing")) {
		t.Errorf("the kernel still skips zeroing: %s", table)
	}
	overwrite(t, path, make([]byte, 4096))
	src, _, err := d.(storage.Copier).Source(t.Context(), id, "")
	if err != nil || src.Used <= 0 || src.Used > units.MiB {
		t.Errorf("the volume uses %d bytes: %v", src.Used, err)
	}
}
