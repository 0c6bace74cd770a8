//go:build vm

package containers

import (
	"bytes"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/zfs"
	"sauh.dev/sauh/internal/testutil"
)

const aclName = "system.posix_acl_access"

// acl lets one more user read a file.
func acl(user uint32) []byte {
	return []byte{
		2, 0, 0, 0, 1, 0, 6, 0, 255, 255, 255, 255, 2, 0, 4, 0, byte(user), byte(user >> 8), byte(user >> 16), 0,
		4, 0, 4, 0, 255, 255, 255, 255, 16, 0, 4, 0, 255, 255, 255, 255, 32, 0, 0, 0, 255, 255, 255, 255,
	}
}

func wantACL(t *testing.T, path string, user uint32) {
	t.Helper()
	got := make([]byte, 100)
	if n, err := unix.Getxattr(path, aclName, got); err != nil || !bytes.Equal(got[:n], acl(user)) {
		t.Errorf("%s has the ACL %v, %v; want one for user %d", path, got, err, user)
	}
}

// The datasets have the properties and owners that Proxmox VE gives those of an unprivileged container.
func TestAContainerRunsOnZFSSubvolumes(t *testing.T) {
	ctx, d := t.Context(), newPool(t, true)
	const root, data, dataDir = "store:subvol-200-disk-0", "store:subvol-200-disk-1", "/tmp/pool/subvol-200-disk-1"
	host(t, "for n in 0 1; do zfs create -o acltype=posixacl -o xattr=sa -o refquota=16M big/subvol-200-disk-$n; done")
	installSystem(t, "/tmp/pool/subvol-200-disk-0")
	host(t, "echo before >%s/file; chown -Rh 100000:100000 /tmp/pool/subvol*", dataDir)
	testutil.Must(t, unix.Setxattr(dataDir+"/file", aclName, acl(100033), 0))
	host(t, "zfs snapshot big/subvol-200-disk-1@imported; zfs unmount big/subvol-200-disk-1")

	c := start(t, mountOf(t, d, "rootfs", root, "/"), mountOf(t, d, "mp0", data, "/data"))
	want(t, "the container", c.sh("stat -c %u /data/file; grep -c ' zfs ' /proc/mounts"), "0\n2")
	want(t, "the node's mounts", host(t, "grep -c subvol /proc/mounts"), "2")
	testutil.WantErrorWith(t, d.Rollback(ctx, data, "imported"), storage.ErrInUse, "in use")
	c.capture(d, "echo after >/data/file", func(root *os.File) {
		want(t, "the view", host(t, "cat %s; stat -c %%u %[1]s", pathOf(root, "data/file")), "before\n0")
		wantACL(t, pathOf(root, "data/file"), 33)
	})

	// The replica follows a volume that has outgrown its first limit.
	host(t, "zfs create big/far")
	far := testutil.Value(zfs.New(zfs.Config{Name: "store", Pool: "big/far"}))(t)
	replicate := func(from, to string) {
		var stream bytes.Buffer
		testutil.Must(t, d.SendSince(ctx, data, from, to, &stream))
		testutil.Must(t, far.ReceiveInto(ctx, data, &stream))
	}
	replicate("", "imported")
	testutil.Must(t, d.Resize(ctx, data, 512*units.MiB, true))
	c.sh("head -c 30000000 /dev/urandom >/data/large; yes | head -c 100000000 >/data/compressed")
	testutil.Must(t, d.Snapshot(ctx, data, "later"))
	replicate("imported", "later")
	testutil.Must(t, far.Promote(ctx, data))
	promoted := imageOf(t, far, data).Path
	want(t, "the replica", host(t, "cmp %s/large %s/large; echo new >>%[2]s/file; cat %[2]s/file", dataDir, promoted),
		"after\nnew")
	wantACL(t, promoted+"/file", 100033)
	c.stop()

	size := testutil.Value(lxc.ImageSizeFor(ctx, dataDir))(t)
	v := testutil.Value(d.Allocate(ctx, storage.Allocation{VMID: guest, Size: size}))(t)
	want(t, "the name of the image", v.ID, "store:vm-200-disk-2")
	testutil.Must(t, lxc.CopyFiles(ctx, t.TempDir(), dataDir, imageOf(t, d, v.ID)))
	host(t, "mkdir /tmp/image; mount %s /tmp/image", imageOf(t, d, v.ID).Path)
	want(t, "the image", host(t, "diff -r -x lost+found %s /tmp/image; stat -c %%u /tmp/image", dataDir), "100000")
	wantACL(t, "/tmp/image/file", 100033)
	host(t, "umount /tmp/image")

	testutil.Must(t, d.DeleteSnapshot(ctx, data, "later"))
	testutil.Must(t, d.Rollback(ctx, data, "imported"))
	want(t, "after the rollback", host(t, "cat %s/*", imageOf(t, d, data).Path), "before")
	var stream bytes.Buffer
	testutil.Must(t, d.Send(ctx, data, &stream))
	sent := testutil.Value(far.Receive(ctx, storage.Allocation{VMID: guest}, &stream))(t)
	want(t, "the received volume", sent.ID+" "+units.FormatSize(sent.Size), "store:subvol-200-disk-0 512M")
	testutil.Must(t, d.DeleteSnapshot(ctx, data, "imported"))
	base := testutil.Value(d.MakeBase(ctx, data))(t)
	clone := testutil.Value(d.Clone(ctx, base.ID, storage.Allocation{VMID: 201}))(t)
	want(t, "the clone", clone.ID+" "+clone.Parent+" "+units.FormatSize(clone.Size),
		"store:subvol-201-disk-0 store:basevol-200-disk-1 512M")
	wantACL(t, imageOf(t, d, clone.ID).Path+"/file", 100033)
	for _, volume := range []string{clone.ID, base.ID, root} {
		testutil.Must(t, d.Delete(ctx, volume))
	}
}
