//go:build vm

package containers

import (
	"bytes"
	"context"
	"io"
	"os"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/storage/zfs"
	"sauh.dev/sauh/internal/testutil"
)

// newPool returns a driver on a pool whose sparse file is large enough for direct volumes.
func newPool(t *testing.T, sparse bool) *zfs.Driver {
	t.Helper()
	host(t, "truncate -s 4G /tmp/big; zpool create -m /tmp/pool big /tmp/big")
	t.Cleanup(func() { host(t, "zpool destroy -f big; rm /tmp/big") })
	return testutil.Value(zfs.New(zfs.Config{
		Name: "store", Pool: "big", Sparse: sparse, Content: []string{storage.Images, storage.RootDir},
	}))(t)
}

func TestAContainerRunsOnAZFSVolume(t *testing.T) {
	runOnDevice(t, newPool(t, true), "zfs create -o reservation=3G big/filler", "zfs destroy big/filler")
}

func TestAContainerRunsOnThinLVM(t *testing.T) {
	host(t, `truncate -s 3G /tmp/disk; vgcreate my-vg $(losetup --find --show /tmp/disk)
		lvcreate --type thin-pool --size 2200M --chunksize 512K --poolmetadatasize 8M --name my-pool my-vg`)
	d := testutil.Value(lvm.New(lvm.Config{Name: "store", Group: "my-vg", ThinPool: "my-pool"}))(t)
	// Without zeroing, one sector in each chunk fills the pool, but not the machine's memory.
	runOnDevice(t, d, `lvchange -Zn my-vg/my-pool; lvcreate -V 2G --thin -n filler my-vg/my-pool
		seq 0 524288 1400000000 | sed 's/.*/write & 512/' | qemu-io -f raw -n /dev/my-vg/filler >/dev/null`,
		"lvremove --yes my-vg/filler")
}

// runOnDevice takes a container through its life. The script fill leaves less than 1 GiB free, and free undoes it.
func runOnDevice(t *testing.T, d storage.Driver, fill, free string) {
	ctx := t.Context()
	v := testutil.Value(d.Allocate(ctx, storage.Allocation{VMID: guest, Size: 48 * units.MiB}))(t)
	m := mountOf(t, d, "rootfs", v.ID, "/")
	testutil.Must(t,
		lxc.WithVolume(ctx, t.TempDir(), m.Image, lxc.VolumeOptions{Format: true}, func(root *os.File) error {
			installSystem(t, pathOf(root, ""))
			return nil
		}))
	c := start(t, m)
	want(t, "the mounted device", c.sh("grep ' / ext4' /proc/mounts | cut -d' ' -f1"),
		host(t, "realpath %s", m.Image.Path))
	testutil.WantErrorWith(t, d.Delete(ctx, v.ID), storage.ErrInUse, "in use")
	testutil.WantErrorWith(t, lxc.Check(ctx, t.TempDir(), m.Image), storage.ErrInUse, "in use")

	c.sh("echo before >/file")
	c.capture(d, "echo after >/file; sync", func(root *os.File) {
		want(t, "the view", host(t, "cat %s", pathOf(root, "file")), "before")
	})

	const grown = 96 * units.MiB
	testutil.Must(t, d.(storage.Resizer).Resize(ctx, v.ID, grown, true))
	testutil.Must(t, c.Grow(ctx, m.Key, grown))
	c.sh("yes | head -c 50000000 >/large; sync")

	host(t, "%s", fill)
	awaitFaults(t, c, 1)
	host(t, "%s", free)
	awaitFaults(t, c, 0)

	var target copyTarget
	views := dirty.Views{Driver: d.(storage.Viewer), Volume: v.ID, Guest: guest, Run: "1"}
	tracker := &dirty.ViewTracker{Open: func() (dirty.Views, error) { return views, nil }}
	target.receive(t, tracker.SendAll)
	c.sh("rm /large; echo last >/file")
	if n := testutil.Value(lxc.Maintenance{Running: c.Process}.Trim(ctx, m))(t); n < 40*units.MiB {
		t.Errorf("%d bytes were trimmed", n)
	}
	target.receive(t, tracker.SendChanges)
	c.sh("echo unsynced >>/file")
	testutil.Must(t, c.Halt(ctx, hangTimeout))
	if read := target.receive(t, tracker.SendChanges); read > 10*units.MiB {
		t.Errorf("the last pass has read %d bytes", read)
	}
	testutil.Must(t, tracker.End(ctx))
	c.stop()
	if !bytes.Equal(target.image, testutil.Value(os.ReadFile(m.Image.Path))(t)) {
		t.Error("the copy differs from the volume")
	}
	want(t, "the file", host(t, "e2fsck -fn %s >/dev/null 2>&1; debugfs -R 'cat /file' %[1]s 2>/dev/null",
		m.Image.Path),
		"last\nunsynced")

	// A mount by the node keeps out the kernel and the storage daemon alike.
	host(t, "mkdir -p /tmp/held; mount %s /tmp/held", m.Image.Path)
	err := lxc.WithVolume(ctx, t.TempDir(), m.Image, lxc.VolumeOptions{}, func(*os.File) error { return nil })
	testutil.WantErrorWith(t, err, storage.ErrInUse, "still mounted")
	host(t, "umount /tmp/held")
	if left := testutil.Value(views.Driver.Views(ctx, v.ID))(t); len(left) > 0 {
		t.Errorf("the views %v remain", left)
	}
	testutil.Must(t, d.Delete(ctx, v.ID))
}

func awaitFaults(t *testing.T, c container, count int) {
	t.Helper()
	for end := time.Now().Add(hangTimeout); len(c.Faults()) != count; time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("the faults are %+v with %d bytes free, want %d", c.Faults(), c.FreeSpace("rootfs"), count)
		}
	}
	for _, f := range c.Faults() {
		if f.ReadOnly || !f.Held.NoSpace {
			t.Fatalf("the fault is %+v", f)
		}
	}
}

type copyTarget struct{ image []byte }

func (c *copyTarget) receive(t *testing.T, pass func(context.Context, io.Writer) (int64, error)) int64 {
	t.Helper()
	var stream bytes.Buffer
	read := testutil.Value(pass(t.Context(), &stream))(t)
	changes := testutil.Value(storage.ReadChanges(&stream))(t)
	if c.image == nil {
		c.image = make([]byte, changes.Size)
	}
	testutil.Must(t, changes.Parts(&stream, func(offset, length int64, content []byte) error {
		clear(c.image[offset : offset+length])
		copy(c.image[offset:], content)
		return nil
	}))
	return read
}

func TestAThickZFSVolumeHasAViewOnAPoolWithoutRoomForASnapshot(t *testing.T) {
	ctx, d := t.Context(), newPool(t, false)
	host(t, "zfs set quota=80M big")
	v := testutil.Value(d.Allocate(ctx, storage.Allocation{VMID: guest, Size: 48 * units.MiB}))(t)
	host(t, "zfs set compression=off big; yes | head -c 48M | dd of=%s bs=1M iflag=fullblock conv=fsync; zpool sync",
		imageOf(t, d, v.ID).Path)
	reserved := func() string { return host(t, "zfs get -Hp -o value refreservation big/vm-200-disk-0") }
	before := reserved()
	testutil.WantErrorWith(t, d.Snapshot(ctx, v.ID, "plain"), storage.ErrNoSpace, "free space")
	testutil.Must(t, d.CreateView(ctx, v.ID, "view"))
	testutil.Value(d.AttachView(ctx, v.ID, "view"))(t)
	testutil.Must(t, d.RetainView(ctx, v.ID, "view"))
	want(t, "the reservation", reserved(), before)
}

func TestAnEncryptedZFSVolumeIsCopiedInPasses(t *testing.T) {
	ctx := t.Context()
	newPool(t, true)
	host(t, `head -c 32 /dev/urandom >/tmp/key
		zfs create -o encryption=on -o keyformat=raw -o keylocation=file:///tmp/key big/secret`)
	d := testutil.Value(zfs.New(zfs.Config{Name: "store", Pool: "big/secret", Sparse: true}))(t)
	v := testutil.Value(d.Allocate(ctx, storage.Allocation{VMID: guest, Size: 16 * units.MiB}))(t)
	device := imageOf(t, d, v.ID).Path
	tracker := &dirty.ViewTracker{Open: func() (dirty.Views, error) {
		return dirty.Views{Driver: d, Volume: v.ID, Guest: guest, Run: "1"}, nil
	}}
	var target copyTarget
	host(t, "dd if=/dev/urandom of=%s bs=1M count=2 conv=fsync", device)
	target.receive(t, tracker.SendAll)
	host(t, `yes | dd of=%s bs=4K seek=1000 count=50 conv=fsync; blkdiscard -f -l 1M %[1]s
		dd if=/dev/urandom of=%[1]s bs=4K seek=2000 count=50 conv=fsync`, device)
	read := target.receive(t, tracker.SendChanges)
	if read > units.MiB || !bytes.Equal(target.image, testutil.Value(os.ReadFile(device))(t)) {
		t.Errorf("the copy differs, or has read too much: %d bytes", read)
	}
}
