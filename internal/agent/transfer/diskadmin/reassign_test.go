package diskadmin_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

const (
	ownDisk  = "nas:100/vm-100-disk-0.raw"
	bootLine = "boot: order=scsi0;net0\n"
	diskLine = "scsi0: " + ownDisk + ",discard=on,size=1M,ssd=1\n"
)

// twoGuests has guest 100 with a disk that starts with "data", and guest 101 with its own disk.
func twoGuests(t *testing.T) (n *agenttest.Node, dir string) {
	t.Helper()
	agenttest.RequireQEMUImg(t)
	n = agenttest.NewNode(t)
	dir = n.Storage("nas", "")
	for _, id := range []string{"100", "101"} {
		file := filepath.Join(dir, "images", id, "vm-"+id+"-disk-0.raw")
		testutil.Must(t, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755),
			os.WriteFile(file, []byte("data of "+id), 0o600), os.Truncate(file, 1<<20)))
	}
	n.Put(model.GuestConfigKey("n1", 100), bootLine+diskLine)
	n.Put(model.GuestConfigKey("n1", 101), "scsi0: nas:101/vm-101-disk-0.raw,size=1M\n")
	return n, dir
}

func reassign(n *agenttest.Node, r api.ReassignDiskRequest) error {
	defer n.Sync()
	return n.Run(n.Member.Backend.Disks.ReassignDisk(n.T.Context(), 100, r))
}

func holdsData(dir, volume string) bool {
	data, err := os.ReadFile(filepath.Join(dir, "images", strings.TrimPrefix(volume, "nas:")))
	return err == nil && strings.HasPrefix(string(data), "data of 100")
}

func TestReassignRenamesTheVolumeAndKeepsItsOptions(t *testing.T) {
	const renamed = "nas:101/vm-101-disk-1.raw"
	for key, want := range map[string]string{"sata3": renamed + ",discard=on,size=1M,ssd=1", "unused7": renamed} {
		n, dir := twoGuests(t)
		testutil.Must(t, reassign(n, api.ReassignDiskRequest{Disk: "scsi0", Target: 101, TargetDisk: key}))
		if diff := cmp.Diff(map[string]string{"boot": "order=net0"}, n.GuestConfig(100)); diff != "" {
			t.Error(diff)
		}
		if got := n.GuestConfig(101); got[key] != want || len(got) != 2 {
			t.Errorf("%s: the target has %v", key, got)
		}
		if !holdsData(dir, renamed) || slices.Contains(n.Volumes("nas"), ownDisk) {
			t.Errorf("%s: the storage has %v", key, n.Volumes("nas"))
		}
	}
}

func TestReassignRefusesWithoutChangingAnything(t *testing.T) {
	to := func(key string) api.ReassignDiskRequest {
		return api.ReassignDiskRequest{Disk: "scsi0", Target: 101, TargetDisk: key}
	}
	source := func(more string) func(*agenttest.Node, string) {
		return func(n *agenttest.Node, _ string) { n.Put(model.GuestConfigKey("n1", 100), bootLine+diskLine+more) }
	}
	for want, test := range map[string]struct {
		request api.ReassignDiskRequest
		prepare func(n *agenttest.Node, dir string)
	}{
		"'scsi0' is already in use": {to(""), nil},
		"are not valid for virtio0": {to("virtio0"), nil},
		"must be different":         {api.ReassignDiskRequest{Disk: "scsi0", Target: 100}, nil},
		"detected modified configuration": {
			api.ReassignDiskRequest{Disk: "scsi0", Target: 101, TargetDigest: "0"}, nil,
		},
		"used by a snapshot":   {to("scsi1"), source("\n[before]\n" + diskLine + "snaptime: 1\n")},
		"protection mode":      {to("scsi1"), source("protection: 1\n")},
		"VM is locked":         {to("scsi1"), source("lock: backup\n")},
		"is a template":        {to("scsi1"), source("template: 1\n")},
		"source VM is running": {to("scsi1"), func(n *agenttest.Node, _ string) { n.AddRunning(100) }},
		"also in use as scsi0 of guest 102": {to("scsi1"), func(n *agenttest.Node, _ string) {
			n.Put(model.GuestConfigKey("n1", 102), diskLine)
		}},
		"on the same node": {api.ReassignDiskRequest{Disk: "scsi0", Target: 102}, func(n *agenttest.Node, _ string) {
			n.Put(model.GuestConfigKey("n2", 102), "name: far\n")
		}},
		"stop the guest or the program": {to("scsi1"), func(n *agenttest.Node, dir string) {
			f := testutil.Value(os.OpenFile(filepath.Join(dir, "images/100/vm-100-disk-0.raw"), os.O_RDWR, 0))(t)
			t.Cleanup(func() { f.Close() })
			testutil.Must(t, storage.LockImage(f))
		}},
	} {
		n, dir := twoGuests(t)
		if test.prepare != nil {
			test.prepare(n, dir)
		}
		state := func() []any { return []any{n.GuestConfig(100), n.GuestConfig(101), n.Volumes("nas")} }
		before := state()
		if err := reassign(n, test.request); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want an error with %q, got %v", want, err)
		}
		if diff := cmp.Diff(before, state()); diff != "" {
			t.Errorf("%s: %s", want, diff)
		}
	}
}

// Failing all writes from some point on leaves the store as a crash at that point would.
func TestAnInterruptedReassignLeavesTheDataWithExactlyOneGuest(t *testing.T) {
	for allowed := 0; ; allowed++ {
		n, dir := twoGuests(t)
		writes := 0
		n.Store.OnTxn(func(tx store.Txn) error {
			if len(tx.Then) > 0 && strings.HasSuffix(tx.Then[0].Key, ".conf") {
				if writes++; writes > allowed {
					return errors.New("crashed")
				}
			}
			return nil
		})
		err := reassign(n, api.ReassignDiskRequest{Disk: "scsi0", Target: 101, TargetDisk: "scsi1"})
		var holders []string
		for _, id := range []model.VMID{100, 101} {
			for key, value := range n.GuestConfig(id) {
				volume, _, _ := strings.Cut(value, ",")
				if holdsData(dir, volume) {
					holders = append(holders, id.String()+" "+key)
				} else if strings.HasPrefix(key, "scsi") && !slices.Contains(n.Volumes("nas"), volume) {
					t.Errorf("after %d writes, %s of guest %s is the missing volume %s", allowed, key, id, volume)
				}
			}
		}
		if len(holders) != 1 {
			t.Errorf("after %d writes, the data is in %v", allowed, holders)
		}
		if err == nil {
			if allowed < 4 {
				t.Errorf("only %d writes were interrupted", allowed)
			}
			return
		}
	}
}

func TestUnusedDisksCloudInitDrivesAndTemplatesMoveToAnotherStorage(t *testing.T) {
	testutil.NeedRoot(t)
	n, _ := twoGuests(t)
	n.Storage("fast", "")
	move := func(id model.VMID, key string) {
		t.Helper()
		r := api.MoveDiskRequest{Disk: key, Storage: "fast", Delete: true}
		testutil.Must(t, n.Run(n.Member.Backend.Disks.MoveDisk(t.Context(), id, r)))
		n.Sync()
	}
	testutil.Must(t, n.Set("", "scsi0", "ide2", "nas:cloudinit"))
	move(100, "unused0")
	move(100, "ide2")
	testutil.Must(t, n.Run(n.Member.Backend.Disks.MakeTemplate(t.Context(), 101, "")))
	n.Sync()
	move(101, "scsi0")

	volumes := []string{"fast:100/vm-100-cloudinit.raw", "fast:100/vm-100-disk-0.raw", "fast:101/base-101-disk-0.raw"}
	if diff := cmp.Diff(volumes,
		slices.Sorted(slices.Values(append(n.Volumes("fast"), n.Volumes("nas")...)))); diff != "" {
		t.Error(diff)
	}
	for i, value := range []string{
		n.GuestConfig(100)["ide2"], n.GuestConfig(100)["unused0"], n.GuestConfig(101)["scsi0"],
	} {
		if !strings.HasPrefix(value, volumes[i]) {
			t.Errorf("the configuration has %q, want %s", value, volumes[i])
		}
	}
}

func TestResizeSkipsALockButNotAnInterruptedOperation(t *testing.T) {
	n, _ := twoGuests(t)
	resize := func(lock string, skip bool) error {
		n.Put(model.GuestConfigKey("n1", 100), diskLine+"lock: "+lock+"\n")
		return n.Run(n.Member.Backend.Disks.ResizeDisk(t.Context(), 100,
			api.ResizeDiskRequest{Disk: "scsi0", Size: "+1M", SkipLock: skip}))
	}
	testutil.WantError(t, resize("backup", false), model.ErrBusy, "VM is locked (backup)")
	testutil.WantError(t, resize("rollback", true), model.ErrBusy,
		"VM is locked (rollback) by an interrupted operation, which skiplock cannot skip; "+
			"run `sauh vm unlock 100` first")
	testutil.Must(t, resize("backup", true))
	if got := n.GuestConfig(100); !strings.Contains(got["scsi0"], "size=2M") || got["lock"] != "backup" {
		t.Errorf("the guest has %v", got)
	}
}

func TestADryRescanChangesNothing(t *testing.T) {
	n, _ := twoGuests(t)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	lines := testutil.Value(n.Member.Backend.Disks.Rescan(t.Context(), 100, true))(t)
	if len(lines) != 1 || !strings.Contains(lines[0], ownDisk) || len(n.GuestConfig(100)) != 1 {
		t.Errorf("the rescan logged %q and left %v", lines, n.GuestConfig(100))
	}
}
