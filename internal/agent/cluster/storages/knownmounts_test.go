package storages_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/dir"
	"sauh.dev/sauh/internal/testutil"
)

const mountKey = "storage-mount/nas"

// mountOn makes share appear at point until the function that it returns is called.
func mountOn(t *testing.T, share, point string) (unmount func()) {
	t.Helper()
	if !testutil.Privileged() {
		t.Skip("mounting requires root")
	}
	testutil.Must(t, unix.Mount(share, point, "", unix.MS_BIND, ""))
	t.Cleanup(func() { _ = unix.Unmount(point, unix.MNT_DETACH) })
	return func() { testutil.Must(t, unix.Unmount(point, unix.MNT_DETACH)) }
}

// nodeWith returns a node whose storage nas is as an earlier release has left it: without a record of its mount point.
func nodeWith(t *testing.T, path, options string) *agenttest.Node {
	n := agenttest.NewNode(t)
	n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+path+"\n\tcontent images,iso,backup\n"+options)
	return n
}

// wantUse tries every way to use the storage nas. refusal is a part of each error, or "" if all must succeed.
func wantUse(t *testing.T, n *agenttest.Node, refusal string) {
	t.Helper()
	ctx, s := t.Context(), n.Member.Storages
	st, d := testutil.Value(s.BackupStorage("nas"))(t), testutil.Value(s.Driver("nas"))(t)
	errs := map[string]error{"probe": dir.Probe(s.Place(st), func(string) error { return nil })}
	_, errs["disk"] = d.Allocate(ctx, storage.Allocation{VMID: 100, Size: units.MiB})
	_, errs["archive"] = s.BackupLocation(ctx, st)
	iso := storage.File{Content: storage.ISO, Name: "a.iso", Replace: true}
	_, errs["upload"] = d.(storage.FileStore).ReceiveFile(ctx, iso, strings.NewReader("x"))
	for what, err := range errs {
		if (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
			t.Errorf("%s: got %v, want %q", what, err, refusal)
		}
	}
	if info := s.Info(ctx, st); info.Active != (refusal == "") {
		t.Errorf("got %+v, want %q", info, refusal)
	}
}

func TestAnExistingStorageIsRefusedWhileItIsNotMounted(t *testing.T) {
	for name, c := range map[string]struct{ subdirectory, options string }{
		"a share": {"", "\tshared 1\n"}, "a subdirectory of a share": {"vms", "\tshared 1\n"}, "a local disk": {"", ""},
	} {
		t.Run(name, func(t *testing.T) {
			share, point := t.TempDir(), t.TempDir()
			path := filepath.Join(point, c.subdirectory)
			testutil.Must(t, os.MkdirAll(filepath.Join(share, c.subdirectory), 0o755))
			testutil.Must(t, os.MkdirAll(path+"/.sauh/health", 0o755)) // left by a health probe of an earlier release
			n := nodeWith(t, path, c.options)
			n.Member.Storages.RecordMounts(t.Context()) // the upgrade finds it unmounted

			unmount := mountOn(t, share, point)
			n.Member.Storages.RecordMounts(t.Context())
			wantUse(t, n, "")
			before := testutil.Value(filepath.Glob(path + "/images/100/*"))(t)
			unmount()
			n.Member.Storages.RecordMounts(t.Context())
			wantUse(t, n, point+" is not mounted")
			if files := testutil.Value(filepath.Glob(path + "/*/*/*.*"))(t); len(files) > 0 || len(before) != 1 {
				t.Errorf("the share has %q, and the disk below it %q", before, files)
			}
			mountOn(t, share, point)
			wantUse(t, n, "")
		})
	}
}

func TestNeverMountedShareIsRefusedUnlessTheNodeExportsIt(t *testing.T) {
	share, point := t.TempDir(), t.TempDir()
	unmount := mountOn(t, share, point)
	first := agenttest.NewNode(t)
	params := map[string]string{"type": "dir", "path": point, "shared": "1"}
	testutil.Must(t, first.Member.Storages.AddStorage(t.Context(), "nas", params))
	unmount()

	other := nodeWith(t, point, "\tshared 1\n")
	other.Put(mountKey, first.Get(mountKey))
	wantUse(t, other, point+" is not mounted")
	testutil.Must(t, os.CopyFS(point, os.DirFS(share))) // the node has the files on its own disk
	wantUse(t, other, "")

	testutil.Must(t, first.Member.Storages.RemoveStorage(t.Context(), "nas"))
	first.Member.Storages.RecordMounts(t.Context())
	if record := first.Get(mountKey); record != "" {
		t.Errorf("a removed storage has the record %s", record)
	}
}

func TestEmptyMountPointIsRefusedOnNodeThatNeverMountedItsDisk(t *testing.T) {
	point := t.TempDir()
	unmount, path := mountOn(t, t.TempDir(), point), filepath.Join(point, "vms")
	first := agenttest.NewNode(t)
	testutil.Must(t,
		first.Member.Storages.AddStorage(t.Context(), "nas", map[string]string{"type": "dir", "path": path}))
	first.Member.Storages.RecordMounts(t.Context())
	unmount()

	other := nodeWith(t, path, "\tcreate-base-path 1\n")
	other.Put(mountKey, first.Get(mountKey))
	wantUse(t, other, point+" is empty, and a mount point on another node")
	st := testutil.Value(other.Member.Storages.BackupStorage("nas"))(t)
	_, remedy, _ := strings.Cut(other.Member.Storages.Info(t.Context(), st).Reason, "`mkdir -p ")
	testutil.Must(t, os.MkdirAll(strings.TrimSuffix(remedy, "`"), 0o755))
	wantUse(t, other, "")
	testutil.Must(t, os.RemoveAll(point)) // a node without such a disk
	third := nodeWith(t, path, "\tcreate-base-path 1\n")
	third.Put(mountKey, first.Get(mountKey))
	third.Allocate("nas", 100)
}

func TestShareAddedBeforeMountingRequiresItsMountAfterwards(t *testing.T) {
	n, point := agenttest.NewNode(t), t.TempDir()
	params := map[string]string{"type": "dir", "path": point, "shared": "1", "content": "images,iso,backup"}
	testutil.Must(t, n.Member.Storages.AddStorage(t.Context(), "nas", params))
	wantUse(t, n, "") // it may be a plain directory
	unmount := mountOn(t, t.TempDir(), point)
	wantUse(t, n, "")
	n.Member.Storages.RecordMounts(t.Context())
	unmount()
	wantUse(t, n, point+" is not mounted")

	st := testutil.Value(n.Member.Storages.BackupStorage("nas"))(t)
	_, remedy, _ := strings.Cut(n.Member.Storages.Info(t.Context(), st).Reason, "`mkdir -p ")
	testutil.Must(t, os.MkdirAll(strings.TrimSuffix(remedy, "`"), 0o755))
	wantUse(t, n, "")
}

func TestANodeRecordsAMountAsSoonAsAnotherAddsTheStorage(t *testing.T) {
	n, point := agenttest.NewNode(t), t.TempDir()
	unmount := mountOn(t, t.TempDir(), point)
	n.Put(state.StorageCfgKey, "dir: other\n\tpath "+t.TempDir()+"\n")
	n.Put(mountKey, "{}")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { n.Member.Storages.MaintainMounts(ctx, slog.New(slog.DiscardHandler), time.Hour) })
	testutil.Eventually(t, "the first round has deleted the obsolete record", func() bool {
		return n.Get(mountKey) == ""
	})
	n.Put(state.StorageCfgKey, "dir: nas\n\tpath "+point+"\n\tcontent images,iso,backup\n\tshared 1\n")
	testutil.Eventually(t, "the mount is recorded", func() bool { return strings.Contains(n.Get(mountKey), `"mount"`) })
	unmount()
	wantUse(t, n, point+" is not mounted")
}

func TestASharedDirectoryOnTheRootDiskIsRefusedUnlessAnotherNodeSeesIt(t *testing.T) {
	path := t.TempDir()
	n := nodeWith(t, path, "\tshared 1\n")
	n.Member.Storages.RecordMounts(t.Context())
	if record := n.Get(mountKey); strings.Contains(record, `"mount"`) {
		t.Skip("the temporary directory is not on the root file system")
	} else if _, err := os.Stat(path + "/.sauh/root-n1"); err != nil || !strings.Contains(record, `["n1"]`) {
		t.Fatalf("got the record %q, and the marker: %v", record, err)
	}
	n.Put(mountKey, fmt.Sprintf(`{"path":%q,"roots":["n1","n2"]}`, path))
	n.Put(model.NodePrefix+"n2", `{"name":"n2"}`)
	wantUse(t, n, path+" is not the directory that n2 has; mount the share")
	// as in a simulated cluster, whose nodes share the host's directory
	testutil.Must(t, os.Mkdir(path+"/.sauh/root-n2", 0o755))
	wantUse(t, n, "")
	n.Put(mountKey, fmt.Sprintf(`{"path":%q,"roots":["n1","removed"]}`, path))
	wantUse(t, n, "")
}

func TestMissingSharedDirectoryWritesNoMountRecord(t *testing.T) {
	n := nodeWith(t, filepath.Join(t.TempDir(), "missing"), "\tshared 1\n")
	n.Member.Storages.RecordMounts(t.Context())
	if record := n.Get(mountKey); record != "" {
		t.Errorf("got the record %q", record)
	}
}

func TestDisksBelowAnUnmountedShareStayUsableUntilTheyAreMovedAway(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	ctx, point := t.Context(), t.TempDir()
	n := nodeWith(t, point, "\tshared 1\n\ndir: other\n\tpath "+t.TempDir()+"\n\tcontent images\n")
	s := n.Member.Storages
	testutil.Must(t, n.Create(100, "scsi0", "nas:0.001"))
	n.Put(mountKey, fmt.Sprintf(`{"path":%q,"mount":%[1]q}`, point)) // another node has it mounted

	wantUse(t, n, "a mount would hide files on this node's own disk, such as images/100/vm-100-disk-0.qcow2; move the")
	probe := func() error {
		return dir.Probe(s.Place(testutil.Value(s.BackupStorage("nas"))(t)), func(string) error { return nil })
	}
	if err := probe(); !errors.Is(err, health.ErrNotProbed) {
		t.Errorf("HA counts the storage as lost: %v", err)
	}
	testutil.Value(s.VolumePath(ctx, "nas:100/vm-100-disk-0.qcow2"))(t)
	if _, err := s.VolumePath(ctx, "nas:101/vm-101-disk-0.raw"); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("a volume that may be on the share: %v", err)
	}

	move := api.MoveDiskRequest{Disk: "scsi0", Storage: "other", Delete: true}
	testutil.Must(t, n.Run(n.Member.Backend.Disks.MoveDisk(ctx, 100, move)))
	wantUse(t, n, point+" is not mounted; mount it")
	if err := probe(); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("the probe of the empty directory: %v", err)
	}
}

func TestStaleImageUnderAShareMountPointIsRefused(t *testing.T) {
	point := t.TempDir()
	n := nodeWith(t, point, "\tshared 1\n")
	outdated := n.Allocate("nas", 100)
	unmount := mountOn(t, t.TempDir(), point)
	n.Member.Storages.RecordMounts(t.Context())
	unmount()
	_, err := n.Member.Storages.VolumePath(t.Context(), outdated)
	testutil.WantErrorWith(t, err, storage.ErrUnreachable, "move them out of "+point+", and then mount it")
}
