package lvm_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/units"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/storage/lvm"
	"sauh.dev/sauh/internal/storage/storagetest"
	"sauh.dev/sauh/internal/testutil"
)

func open(t *testing.T, cfg lvm.Config) storage.Driver {
	t.Helper()
	cfg.Name = "store"
	d, err := lvm.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

func suite(thinPool string) storagetest.Setup {
	return storagetest.Setup{
		StoresZeroes: true,

		Deactivate: func(path string) error {
			_, err := run("lvchange", "--activate", "n", path)
			return err
		},
		Formats:  []storage.Format{storage.Raw},
		Flat:     true,
		Parallel: true,
		Thick:    thinPool == "",
		Detaches: thinPool == "",
		New: func(t *testing.T) (storage.Driver, storage.Driver) {
			cfg := lvm.Config{Group: volumeGroup(t), ThinPool: thinPool}
			return open(t, cfg), open(t, cfg) // like two processes on one node
		},
		Small: func(t *testing.T) storage.Driver {
			needLVM(t)
			groups.Lock()
			defer groups.Unlock()
			return open(t, lvm.Config{Group: newGroup(t, 30*units.MiB, "12M"), ThinPool: thinPool})
		},
		Missing: func(t *testing.T) storage.Driver {
			needLVM(t)
			return open(t, lvm.Config{Group: "none", ThinPool: thinPool})
		},
	}
}

func TestLVMPassesTheSuite(t *testing.T) {
	needLVM(t)
	storagetest.Run(t, suite(""))
}

func TestLVMThinPassesTheSuite(t *testing.T) {
	needLVM(t)
	storagetest.Run(t, suite(pool))
}

func TestMissingGroupOrPoolIsReported(t *testing.T) {
	g := volumeGroup(t)
	must(t, "lvcreate", "--yes", "--size", "1m", "--name", "plain", g)
	for wantText, cfg := range map[string]lvm.Config{
		"has no volume group none":                      {Group: "none"},
		"volume group " + g + " has no thin pool none":  {Group: g, ThinPool: "none"},
		"volume group " + g + " has no thin pool plain": {Group: g, ThinPool: "plain"},
	} {
		_, err := open(t, cfg).Capacity(t.Context())
		if !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), wantText) {
			t.Errorf("%s: got %v", wantText, err)
		}
	}
}

// All nodes that see a shared disk, such as a SAN LUN, see the same volume group.
func TestAVolumeGroupBelongsToOneNode(t *testing.T) {
	g := volumeGroup(t)
	t.Cleanup(func() { _, _ = run("vgchange", "--deltag", "sauh.node=n1", g) })
	one, two := open(t, lvm.Config{Group: g, Node: "n1"}), open(t, lvm.Config{Group: g, Node: "n2"})
	for range 2 {
		if _, err := one.Capacity(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := two.Allocate(t.Context(), storage.Allocation{
		VMID: 100, Size: units.MiB,
	}); !errors.Is(err, storage.ErrUnreachable) || !strings.Contains(err.Error(), "belongs to node n1,") {
		t.Errorf("another node: %v", err)
	}
}

func TestMissingLVMSupportIsReported(t *testing.T) {
	testutil.NeedRoot(t)
	d := open(t, lvm.Config{Group: "vms"})
	if devices, err := os.ReadFile("/proc/devices"); err == nil && !strings.Contains(string(devices), "device-mapper") {
		if _, err := exec.LookPath("dmsetup"); err == nil {
			if _, err := d.Capacity(t.Context()); !errors.Is(err, storage.ErrUnreachable) ||
				!strings.Contains(err.Error(), "kernel has no device-mapper") {
				t.Errorf("got %v", err)
			}
		}
	}
	t.Setenv("PATH", t.TempDir())
	if _, err := d.Capacity(t.Context()); !errors.Is(err, storage.ErrUnreachable) ||
		!strings.Contains(err.Error(), "install lvm2") {
		t.Errorf("got %v", err)
	}
}

func TestBadConfigurationsAreInvalid(t *testing.T) {
	for _, cfg := range []lvm.Config{
		{Name: "store"},
		{Name: "-", Group: "vms"},
		{Name: "store", Group: "a/b"},
		{Name: "store", Group: ".."},
		{Name: "store", Group: "-x"},
		{Name: "store", Group: "vms", ThinPool: "a b"},
	} {
		if _, err := lvm.New(cfg); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%+v: %v", cfg, err)
		}
	}
}

func allocate(t *testing.T, d storage.Driver, size int64) (volid, path string) {
	t.Helper()
	v, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Size: size})
	if err != nil {
		t.Fatal(err)
	}
	return v.ID, testutil.Value(d.Attach(t.Context(), v.ID))(t).Path
}

// awaitFreeSpace waits until the volume group has all of its space again.
func awaitFreeSpace(t *testing.T, d storage.Driver, available int64) {
	t.Helper()
	if err := testutil.Poll(100*time.Millisecond, testutil.Timeout, func() error {
		c, err := d.Capacity(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if c.Available != available {
			return fmt.Errorf("%d bytes are free, want %d", c.Available, available)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
}

func TestSafeRemoveZeroesData(t *testing.T) {
	g := volumeGroup(t)
	d := open(t, lvm.Config{Group: g, SafeRemove: true})
	before, err := d.Capacity(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	secret := []byte(strings.Repeat("a secret of 32 bytes, and more.\n", 4096))
	id, path := allocate(t, d, 4*units.MiB)
	if err := os.WriteFile(path, secret, 0); err != nil {
		t.Fatal(err)
	}
	if err := d.Delete(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	if vs, err := d.List(t.Context()); err != nil || len(vs) != 0 {
		t.Errorf("volumes after Delete: %v, %v", vs, err)
	}
	awaitFreeSpace(t, d, before.Available)
	// The leftover of a process that died during a wipe.
	id, path = allocate(t, d, 4*units.MiB)
	if head, err := os.ReadFile(path); err != nil || strings.Trim(string(head), "\x00") != "" {
		t.Errorf("the next volume begins with %.40q, %v", head, err)
	}
	must(t, "lvrename", g, storage.BaseName(id), "del-vm-100-disk-0-"+rand.Text())
	id, _ = allocate(t, d, units.MiB)
	awaitFreeSpace(t, d, before.Available-units.MiB)
	if err := d.Delete(t.Context(), id); err != nil {
		t.Fatal(err)
	}
	awaitFreeSpace(t, d, before.Available)
}

func TestInterruptedRollbackCanBeRetried(t *testing.T) {
	g := volumeGroup(t)
	d := open(t, lvm.Config{Group: g, ThinPool: pool}).(lvm.Thin)
	id, _ := allocate(t, d, 2*units.MiB)
	if err := d.Snapshot(t.Context(), id, "one"); err != nil {
		t.Fatal(err)
	}
	must(t, "lvremove", "--yes", g+"/"+storage.BaseName(id))
	if other, _ := allocate(t, d, units.MiB); other == id {
		t.Errorf("a new volume takes the name of one that has a snapshot")
	}
	if err := d.Rollback(t.Context(), id, "one"); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Attach(t.Context(), id); err != nil {
		t.Error(err)
	}
}

// A hung disk makes LVM hang uninterruptibly.
func TestHungDiskDoesNotBlockCallers(t *testing.T) {
	needLVM(t)
	path, remove := disk(t, 16*units.MiB)
	defer remove()
	must(t, "dmsetup", "create", "sauhtesthang", "--table", "0 32768 linear "+path+" 0")
	defer must(t, "dmsetup", "remove", "--retry", "sauhtesthang")
	must(t, "vgcreate", "--yes", "sauhtesthang", "/dev/mapper/sauhtesthang")
	defer must(t, "vgremove", "--yes", "--force", "sauhtesthang")
	d := open(t, lvm.Config{Group: "sauhtesthang"})
	must(t, "dmsetup", "suspend", "sauhtesthang")
	defer run("dmsetup", "resume", "sauhtesthang")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := d.List(ctx); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("List: %v", err)
	}
	if _, err := d.Allocate(ctx, storage.Allocation{
		VMID: 100, Size: units.MiB,
	}); !errors.Is(err, storage.ErrUnreachable) {
		t.Errorf("Allocate: %v", err)
	}
	must(t, "dmsetup", "resume", "sauhtesthang")
	if vs, err := d.List(t.Context()); err != nil || len(vs) != 0 {
		t.Errorf("afterwards: %v, %v", vs, err)
	}
}

// installFakeLVM installs fake LVM tools that report the given volumes and record removals.
func installFakeLVM(t *testing.T, volumes ...string) (removed func() string) {
	t.Helper()
	var lvs []string
	for _, v := range append([]string{pool}, volumes...) {
		in, layout := pool, "thin,sparse"
		if v == pool {
			in, layout = "", "thin,pool"
		}
		lvs = append(lvs, fmt.Sprintf(`{"lv_name":%q,"lv_size":"1048576","pool_lv":%q,"lv_layout":%q}`, v, in, layout))
	}
	report := `{"report":[{"vg":[{"vg_size":"8388608","vg_free":"0","vg_extent_size":"1048576","vg_tags":""}],"lv":[` +
		strings.Join(lvs, ",") + `],"seg":[]}]}`
	dir := t.TempDir()
	logFile := filepath.Join(dir, "removed")
	for name, script := range map[string]string{
		"dmsetup": "", "lvm": "printf %s '" + report + "'", "lvremove": `echo "$@" >>` + logFile,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
	return func() string {
		text, _ := os.ReadFile(logFile) // missing if nothing was removed
		return string(text)
	}
}

func TestTheSnapshotsOfAVolumeThatARollbackHasRemovedAreListedAndDeleted(t *testing.T) {
	removed := installFakeLVM(t, "snap_vm-100-disk-0_one", "snap_vm-100-disk-0_two", "snap_vm-100-disk-1_one",
		"vm-100-disk-1")
	d := open(t, lvm.Config{Group: "vms", ThinPool: pool}).(lvm.Thin)
	if names, err := d.Snapshots(t.Context(), "store:vm-100-disk-0"); err != nil ||
		strings.Join(names, " ") != "one two" {
		t.Errorf("got %v, %v", names, err)
	}
	if err := d.DeleteSnapshot(t.Context(), "store:vm-100-disk-0", "two"); err != nil ||
		!strings.HasSuffix(removed(), " vms/snap_vm-100-disk-0_two\n") {
		t.Errorf("a snapshot: removed %s, %v", removed(), err)
	}
	if err := d.Delete(t.Context(), "store:vm-100-disk-0"); err != nil ||
		!strings.HasSuffix(removed(), " vms/snap_vm-100-disk-0_one vms/snap_vm-100-disk-0_two\n") {
		t.Errorf("the volume: removed %s, %v", removed(), err)
	}
	_, err := d.Snapshots(t.Context(), "store:vm-100-disk-9")
	if _, fileErr := d.Attach(t.Context(), "store:vm-100-disk-0"); !errors.Is(err, storage.ErrNotFound) ||
		!errors.Is(fileErr, storage.ErrNotFound) {
		t.Errorf("a missing volume: %v, %v", err, fileErr)
	}
}
