package zfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

// locks is shared by all drivers, as on a node: most of them use the same daemon.
var locks storage.KeyedMutex

func driver(t *testing.T, cfg Config) *Driver {
	t.Helper()
	cfg.Locks = &locks
	d, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func TestVolumesPassTheSuite(t *testing.T) {
	needZFS(t)
	off := func(path string) error { return unmountDir(t, filepath.Dir(path)) }
	if os.Getenv(machineEnv) != "" { // where volumes are zvols
		off = nil
	}
	storagetest.Run(t, storagetest.Setup{
		Thick:        os.Getenv(machineEnv) != "",
		StoresZeroes: true,

		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			cfg := Config{Name: "store", Pool: newDataset(t)}
			return driver(t, cfg), driver(t, cfg)
		},
		Small: func(t *testing.T) storage.Driver {
			return driver(t, Config{Name: "store", Pool: newDataset(t, "-o", "quota=16M")})
		},
		Missing:    func(t *testing.T) storage.Driver { return driver(t, Config{Name: "store", Pool: "none"}) },
		Formats:    []storage.Format{storage.Raw},
		Flat:       true,
		Deactivate: off,
	})
}

// unmountDir unmounts the dataset of zfs-fuse that is mounted on dir, without disturbing the next command.
func unmountDir(t *testing.T, dir string) error {
	return driver(t, Config{Name: "store", Pool: pool}).unmount(context.Background(), dataset{
		name: dir, mountpoint: dir,
	})
}

func TestHungPoolDoesNotBlockCallers(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
	must(t, err, d.Snapshot(t.Context(), v.ID, "one"))
	must(t, zfsFuse.Signal(syscall.SIGSTOP))
	resume := func() { _ = zfsFuse.Signal(syscall.SIGCONT) }
	defer resume()
	for name, call := range map[string]func(context.Context) error{
		"List":     func(ctx context.Context) error { _, err := d.List(ctx); return err },
		"Capacity": func(ctx context.Context) error { _, err := d.Capacity(ctx); return err },
		"Attach":   func(ctx context.Context) error { _, err := d.Attach(ctx, v.ID); return err },
		"Allocate": func(ctx context.Context) error {
			_, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Size: units.MiB})
			return err
		},
		"CheckUnused": func(ctx context.Context) error { return d.CheckUnused(ctx, v.ID) },
		"Delete":      func(ctx context.Context) error { return d.Delete(ctx, v.ID) },
		"Rollback":    func(ctx context.Context) error { return d.Rollback(ctx, v.ID, "one") },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		if err := call(ctx); !errors.Is(err, storage.ErrUnreachable) {
			t.Errorf("%s: %v", name, err)
		}
		cancel()
	}
	resume()
	if vols, err := d.List(t.Context()); err != nil || len(vols) != 1 {
		t.Errorf("volumes afterwards: %v, %v", vols, err)
	}
}

func TestVolumesSurviveDaemonRestart(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	ctx := t.Context()
	var ids []string
	for range 3 {
		v, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Size: units.MiB})
		must(t, err, qemuIO(t, d, v.ID, "write -P 7 0 64k"))
		ids = append(ids, v.ID)
	}
	must(t, zfsFuse.Kill())
	_, _ = zfsFuse.Wait()
	if _, err := d.Attach(ctx, ids[0]); !errors.Is(err, storage.ErrUnreachable) ||
		!strings.Contains(err.Error(), "the zfs-fuse daemon is not running") {
		t.Errorf("without the daemon: %v", err)
	}
	started := make(chan error)
	go func() { started <- startDaemon(); select {} }() // its thread must stay
	must(t, <-started)
	var all sync.WaitGroup
	for _, id := range ids {
		all.Go(func() {
			if err := qemuIO(t, d, id, "read -P 7 0 64k"); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	for _, id := range ids {
		must(t, d.Delete(ctx, id))
	}
}

// The agent (Sauh's per-node service) checks for newer snapshots before a rollback, because it stops the guest for one.
func TestForeignSnapshotsAreListed(t *testing.T) {
	d, ctx := driver(t, Config{Name: "store", Pool: newDataset(t)}), t.Context()
	v, err := d.Allocate(ctx, storage.Allocation{VMID: 100, Size: units.MiB})
	must(t, err, d.Snapshot(ctx, v.ID, "one"),
		command("zfs", "snapshot", d.fullName("vm-100-disk-0")+"@autosnap_11:00:02"))
	have, err := d.Snapshots(ctx, v.ID)
	must(t, err)
	if diff := cmp.Diff([]string{"one", "autosnap_11:00:02"}, have); diff != "" {
		t.Errorf("snapshots (-want +got):\n%s", diff)
	}
}

func TestAPoolWithoutAMountPointIsUnavailableUntilItHasOne(t *testing.T) {
	at := newDataset(t)
	must(t, command("zfs", "set", "mountpoint=none", at))
	d := driver(t, Config{Name: "store", Pool: at})
	if _, err := d.Allocate(t.Context(), storage.Allocation{
		VMID: 100, Size: units.MiB,
	}); !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "mountpoint") {
		t.Errorf("got %v", err)
	}
	if all, err := d.listDatasets(t.Context()); err != nil || len(all) != 1 {
		t.Errorf("left behind: %v, %v", all, err)
	}
	must(t, command("zfs", "inherit", "mountpoint", at))
	_, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
	must(t, err)
}

func TestLeftoversOfDeadProcessAreRemoved(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	// Both temporary names are stale: PID 999999 does not exist, and PID 1 (this process) did not start at tick 1.
	must(t, command("zfs", "create", d.fullName("sauh-part-999999-1-X")),
		command("zfs", "create", d.fullName("sauh-part-1-1-X")), command("zfs", "create", d.fullName("mine")))
	own, err := storage.TempName()
	must(t, err, command("zfs", "create", d.fullName(own)))
	_, err = d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: units.MiB})
	must(t, err)
	all, err := d.listDatasets(t.Context())
	must(t, err)
	var names []string
	for _, x := range all[1:] {
		names = append(names, d.nameOf(x))
	}
	if diff := cmp.Diff([]string{"mine", own, "vm-100-disk-0"}, names); diff != "" {
		t.Errorf("datasets (-want +got):\n%s", diff)
	}
}

func TestCancelledImportLeavesNothing(t *testing.T) {
	d := driver(t, Config{Name: "store", Pool: newDataset(t)})
	image := t.TempDir() + "/image.raw"
	must(t, command("dd", "if=/dev/urandom", "of="+image, "bs=1M", "count=16"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ctx = storage.WithProgress(ctx, func(int64, int64) { cancel() }) // as soon as the copy has begun
	if _, err := d.Import(ctx, storage.Allocation{VMID: 100}, image); !errors.Is(err, storage.ErrUnavailable) {
		t.Fatalf("got %v", err)
	}
	if err := testutil.Poll(50*time.Millisecond, testutil.Timeout, func() error {
		all, err := d.listDatasets(t.Context())
		must(t, err)
		if len(all) != 1 {
			return fmt.Errorf("left behind: %v", all[1:])
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

func TestErrorsNameRemedy(t *testing.T) {
	d := driver(t, Config{Name: "tank", Pool: "tank"})
	for _, test := range []struct {
		said string // recorded from the real program
		want error
		text string
	}{
		{
			"connect: Connection refused\nPlease make sure that the zfs-fuse daemon is running.\ninternal error: " +
				"failed to initialize ZFS library", storage.ErrUnreachable, "systemctl start zfs-fuse",
		},
		{
			"The ZFS modules are not loaded.\nTry running '/sbin/modprobe zfs' as root to load them.",
			storage.ErrUnreachable, "modprobe zfs",
		},
		{"cannot open 'tank': pool I/O is currently suspended", storage.ErrUnreachable, "zpool status"},
		{"cannot create 'tank/vm-100-disk-0': out of space", storage.ErrNoSpace, "delete volumes"},
		{"cannot destroy 'tank/vm-100-disk-0': dataset is busy", storage.ErrInUse, "stop or delete it first"},
		{
			"cannot destroy 'tank/base-100-disk-0': volume has dependent clones\nuse '-R' to destroy the following " +
				"datasets:\ntank/vm-101-disk-0", storage.ErrInUse, "clone",
		},
		{"cannot create 'tank/vm-100-disk-0': dataset already exists", storage.ErrExists, ""},
		{"cannot open 'tank/vm-100-disk-0': dataset does not exist", storage.ErrNotFound, ""},
		{"could not find any snapshots to destroy; check snapshot names.", storage.ErrNotFound, ""},
		{"something new", storage.ErrUnavailable, "something new"},
	} {
		err := d.storageError(&storage.ToolError{Argv: []string{"zfs", "destroy"}, Code: 1, Stderr: test.said})
		if !errors.Is(err, test.want) || !strings.Contains(err.Error(), test.text) {
			t.Errorf("%q gave %q, want %v with %q", test.said, err, test.want, test.text)
		}
	}
	if err := d.storageError(&exec.Error{
		Name: "zfs", Err: exec.ErrNotFound,
	}); !errors.Is(err, storage.ErrUnavailable) ||
		!strings.Contains(err.Error(), "install") {
		t.Errorf("without the program: %v", err)
	}
}

func TestCloneIsFoundWithAndWithoutBasePrefix(t *testing.T) {
	d := driver(t, Config{Name: "tank", Pool: "tank/vms"})
	for id, want := range map[string]string{
		"tank:vm-100-disk-0":                 "vm-100-disk-0",
		"tank:base-100-disk-0":               "base-100-disk-0",
		"tank:base-100-disk-0/vm-101-disk-0": "vm-101-disk-0",
		"tank:vm-100-disk-0/vm-101-disk-0":   "",
		"tank:vm-100-disk-0@one":             "",
		"tank:basevol-100-a/subvol-101-a":    "subvol-101-a",
		"tank:vm-99-disk-0":                  "",
		"tank:sauh-part-1-1-X":               "",
	} {
		got, err := d.datasetName(id)
		if got != want && want != "" || (want == "") != errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %q, %v", id, got, err)
		}
	}
}

func TestBadConfigurationsAreRefused(t *testing.T) {
	for name, cfg := range map[string]Config{
		"no name":    {Pool: "tank"},
		"no pool":    {Name: "tank"},
		"option":     {Name: "tank", Pool: "-r"},
		"snapshot":   {Name: "tank", Pool: "tank@one"},
		"path":       {Name: "tank", Pool: "/tank"},
		"block size": {Name: "tank", Pool: "tank", Blocksize: "16 k"},
	} {
		if _, err := New(cfg); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
	d := driver(t, Config{Name: "tank", Pool: "tank", Content: []string{"rootdir"}})
	if _, err := d.Allocate(t.Context(), storage.Allocation{
		VMID: 100, Size: units.MiB,
	}); !errors.Is(err, model.ErrInvalid) {
		t.Errorf("a storage that is not for images: %v", err)
	}
}
