package nodedisks_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/admin/nodedisks"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// fixture is a node whose only disk is a file. Programs are not run, but recorded and answered from a table.
type fixture struct {
	*agenttest.Node
	disks   *nodedisks.Disks
	root    string
	list    []api.BlockDevice
	outputs map[string]string // by the first two words of the command line
	changes []string
	errs    []error // the errors that the next modifying commands return
	during  func(command string)
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	r := &fixture{Node: agenttest.NewNode(t), root: t.TempDir(), outputs: map[string]string{}}
	r.list = []api.BlockDevice{{Path: filepath.Join(r.root, "sdb")}}
	testutil.Must(t, os.WriteFile(r.disk(), nil, 0o600))
	r.disks = nodedisks.New(nodedisks.Deps{Node: r.Member.Name, Tasks: r.Agent.Tasks, Storages: r.Member.Storages})
	r.disks.Isolate(r.root, r.list, func(_ context.Context, argv ...string) ([]byte, error) {
		command := strings.Join(argv[:2], " ")
		if !slices.Contains([]string{
			"wipefs --no-act", "zpool list", "zpool status", "zfs list", "lvm pvs", "lvm lvs", "dmsetup version",
		}, command) {
			r.changes = append(r.changes, strings.ReplaceAll(strings.Join(argv, " "), r.disk(), "DISK"))
			if r.during != nil {
				r.during(command)
			}
			if len(r.errs) > 0 {
				err := r.errs[0]
				r.errs = r.errs[1:]
				return nil, err
			}
		}
		return []byte(strings.ReplaceAll(r.outputs[command], "DISK", r.disk())), nil
	})
	return r
}

func (r *fixture) disk() string { return r.list[0].Path }

// useLoopDevice replaces the disk with a block device that starts with "data".
func (r *fixture) useLoopDevice() *os.File {
	image, device := filepath.Join(r.root, "image"), filepath.Join(r.root, "loop")
	testutil.Must(r.T, errors.Join(os.WriteFile(image, []byte("data"), 0o600), os.Truncate(image, 64<<20)))
	loop, err := sys.AttachLoop(image, device)
	if err != nil {
		r.T.Skipf("needs root and loop devices: %v", err)
	}
	r.T.Cleanup(func() { loop.Close() })
	r.list[0].Path = device
	return loop
}

func (r *fixture) createTank() error {
	return r.Run(r.disks.CreateDiskPool(r.T.Context(), api.NewDiskPool{
		Kind: api.PoolZFS, Name: "tank", Devices: []string{r.disk()}, RAIDLevel: "single", AddStorage: true,
	}))
}

func (r *fixture) wantRefusal(err error, text string) {
	r.T.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		r.T.Errorf("got %v, want an error with %q", err, text)
	}
	if r.changes != nil {
		r.T.Errorf("a refused request ran %q", r.changes)
	}
}

func (r *fixture) wantChanges(want ...string) {
	r.T.Helper()
	if diff := cmp.Diff(want, r.changes); diff != "" {
		r.T.Error(diff)
	}
}

const (
	tankStatus = "  pool: tank\nconfig:\n\tNAME STATE\n\ttank ONLINE 0 0 0\n\t  DISK ONLINE 0 0 0\n"
	oneGroup   = `{"report":[{"pv":[{"vg_name":"vms","pv_name":"DISK"}]}]}`
)

func TestADiskInUseIsNeitherWipedNorReused(t *testing.T) {
	for want, prepare := range map[string]func(*fixture){
		"sdb is in use: it is mounted": func(r *fixture) { r.list[0].Mounted = true },
		"sdb1 is in use: it is mounted": func(r *fixture) {
			r.list[0].Partitions = []api.BlockDevice{{Path: r.disk() + "1", Mounted: true}}
		},
		"ZFS pool tank":    func(r *fixture) { r.list[0].Use, r.outputs["zpool status"] = "ZFS", tankStatus },
		"volume group vms": func(r *fixture) { r.list[0].Use, r.outputs["lvm pvs"] = "LVM", oneGroup },
		"Ceph OSD 7": func(r *fixture) {
			dir := filepath.Join(r.root, "var/lib/ceph/osd/ceph-7")
			testutil.Must(r.T, errors.Join(os.MkdirAll(dir, 0o755), os.Symlink(r.disk(), dir+"/block")))
		},
	} {
		t.Run(want, func(t *testing.T) {
			r := newFixture(t)
			prepare(r)
			r.wantRefusal(r.Run(r.disks.WipeDisk(t.Context(), r.disk())), want)
			r.wantRefusal(r.Run(r.disks.InitGPT(t.Context(), r.disk(), "")), want)
			r.wantRefusal(r.createTank(), want)
		})
	}
}

func TestAPoolNeedsAnEmptyDiskAndAFreeName(t *testing.T) {
	r := newFixture(t)
	r.wantRefusal(r.Run(r.disks.WipeDisk(t.Context(), filepath.Join(r.root, "other"))), "is not a disk of node")
	for name, want := range map[string]string{
		"-f": "not a valid name", "../x": "not a valid name", "mirror1": "reserves",
		"sdb": "is not an empty directory",
	} {
		r.wantRefusal(r.Run(r.disks.CreateDiskPool(t.Context(), api.NewDiskPool{
			Kind: api.PoolZFS, Name: name, Devices: []string{r.disk()}, RAIDLevel: "single",
		})), want)
	}
	r.Put(state.StorageCfgKey, "zfspool: tank\n\tpool other\n")
	r.wantRefusal(r.createTank(), "a different storage named tank")
	r.outputs["wipefs --no-act"] = "ext4 filesystem\n"
	r.wantRefusal(r.createTank(), "is not empty (ext4)")
}

func TestPoolCreateAndDestroyUpdateTheStorageNodeList(t *testing.T) {
	r := newFixture(t)
	const others = "zfspool: tank\n\tpool tank\n\tnodes z2,z3\n"
	r.Put(state.StorageCfgKey, others)
	testutil.Must(t, r.createTank())
	if got := r.Get(state.StorageCfgKey); !strings.Contains(got, "nodes "+r.Member.Name+",z2,z3\n") {
		t.Errorf("storage.cfg after creating the pool:\n%s", got)
	}
	r.outputs["zpool status"] = tankStatus
	testutil.Must(t, r.Run(r.disks.DestroyDiskPool(t.Context(),
		api.DiskPoolRemoval{Kind: api.PoolZFS, Name: "tank", CleanupConfig: true})))
	if got := r.Get(state.StorageCfgKey); !strings.Contains(got, "nodes z2,z3\n") {
		t.Errorf("storage.cfg after destroying the pool:\n%s", got)
	}
	r.wantChanges("wipefs --all DISK", "zpool create -o ashift=12 -O compression=on tank DISK", "zpool destroy tank")
}

func TestACancelledCreationLeavesNoPool(t *testing.T) {
	r := newFixture(t)
	r.useLoopDevice()
	started := make(chan string, 1)
	r.during = func(command string) {
		switch command {
		case "zpool create":
			r.outputs["zpool status"] = tankStatus
			if err := r.Agent.Tasks.CancelTask(t.Context(), <-started); err != nil {
				t.Error(err)
			}
		case "zpool destroy":
			delete(r.outputs, "zpool status")
		}
	}
	upid, err := r.disks.CreateDiskPool(t.Context(), api.NewDiskPool{
		Kind: api.PoolZFS, Name: "tank", Devices: []string{r.disk()}, RAIDLevel: "single", AddStorage: true,
	})
	started <- upid
	if err = r.Run(upid, err); err == nil || !strings.Contains(err.Error(), "tank was removed again") {
		t.Errorf("got %v", err)
	}
	r.wantChanges("wipefs --all DISK", "zpool create -o ashift=12 -O compression=on tank DISK", "zpool destroy tank",
		"wipefs --all DISK")
	if got := r.Get(state.StorageCfgKey); strings.Contains(got, "tank") {
		t.Errorf("storage.cfg:\n%s", got)
	}
}

func TestAPoolThatIsBrieflyBusyIsDestroyed(t *testing.T) {
	r := newFixture(t)
	r.outputs["zpool status"] = tankStatus
	r.errs = []error{errors.New("cannot destroy 'tank': pool is busy")}
	testutil.Must(t, r.Run(r.disks.DestroyDiskPool(t.Context(), api.DiskPoolRemoval{Kind: api.PoolZFS, Name: "tank"})))
	r.wantChanges("zpool destroy tank", "zpool destroy tank")
}

func TestAPoolWithVolumesIsNotDestroyed(t *testing.T) {
	r := newFixture(t)
	r.outputs = map[string]string{
		"zpool status": tankStatus, "zfs list": "tank\tnone\ntank/vms/vm-100-disk-0\t-\n", "lvm pvs": oneGroup,
		"lvm lvs": `{"report":[{"lv":[{"vg_name":"vms","lv_name":"data","lv_attr":"twi-a-tz--"},
			{"vg_name":"vms","lv_name":"vm-101-disk-0","pool_lv":"data"}]}]}`,
	}
	images, units := filepath.Join(r.root, "mnt/pve/files/images/102"), filepath.Join(r.root, "etc/systemd/system")
	testutil.Must(t, errors.Join(os.MkdirAll(images, 0o755), os.WriteFile(images+"/vm-102-disk-0.raw", nil, 0o600),
		os.MkdirAll(units, 0o755), os.WriteFile(units+"/mnt-pve-files.mount", nil, 0o600)))
	for want, removal := range map[string]api.DiskPoolRemoval{
		"(tank/vms/vm-100-disk-0)": {Kind: api.PoolZFS, Name: "tank"},
		"(data, vm-101-disk-0)":    {Kind: api.PoolLVM, Name: "vms"},
		"(vm-101-disk-0)":          {Kind: api.PoolLVMThin, Name: "data", Group: "vms"},
		"(vm-102-disk-0.raw)":      {Kind: api.PoolDirectory, Name: "files"},
	} {
		err := r.Run(r.disks.DestroyDiskPool(t.Context(), removal))
		if r.wantRefusal(err, want); !errors.Is(err, model.ErrBusy) {
			t.Errorf("%v is not ErrBusy", err)
		}
	}
}

func TestAThinPoolFillsItsOwnVolumeGroup(t *testing.T) {
	r := newFixture(t)
	r.outputs["lvm pvs"] = `{"report":[{"pv":[]}]}`
	testutil.Must(t, r.Run(r.disks.CreateDiskPool(t.Context(),
		api.NewDiskPool{Kind: api.PoolLVMThin, Name: "thin", Devices: []string{r.disk()}})))
	r.wantChanges("wipefs --all DISK", "lvm vgcreate thin DISK",
		"lvm lvcreate --yes --type thin-pool --extents 100%FREE --name thin thin")
}

func TestALoopDeviceIsWipedOnlyWhenNothingHasItOpen(t *testing.T) {
	r := newFixture(t)
	loop := r.useLoopDevice()
	device := r.disk()
	claim, err := sys.ClaimDisk(device, os.O_RDONLY)
	testutil.Must(t, err)
	r.wantRefusal(r.Run(r.disks.WipeDisk(t.Context(), device)), "is in use")
	testutil.Must(t, claim.Close())
	testutil.Must(t, r.Run(r.disks.WipeDisk(t.Context(), device)))
	head := make([]byte, 4)
	_, err = loop.ReadAt(head, 0)
	if err != nil || string(head) != "\x00\x00\x00\x00" {
		t.Errorf("the wiped disk starts with %q (%v)", head, err)
	}
}

func TestAPartitionOfAGuestsDiskIsNotWiped(t *testing.T) {
	r := newFixture(t)
	// The guest's configuration names a device below /dev. The path leads to the fixture's file, and no device is
	// opened.
	r.Put(model.GuestConfigKey(r.Member.Name, 100), "scsi1: /dev/.."+r.disk()+"\n")
	r.list[0].Partitions = []api.BlockDevice{{Path: r.disk() + "1", Parent: r.disk()}}
	testutil.Must(t, os.WriteFile(r.disk()+"1", nil, 0o600))
	r.wantRefusal(r.Run(r.disks.WipeDisk(t.Context(), r.disk()+"1")), "the configuration of guest 100 refers to it")
}

func TestPoolDestroyKeepsDataThatItCannotVerify(t *testing.T) {
	r := newFixture(t)
	destroy := func() error {
		return r.Run(r.disks.DestroyDiskPool(t.Context(),
			api.DiskPoolRemoval{Kind: api.PoolZFS, Name: "tank", CleanupDisks: true}))
	}
	r.Put(state.StorageCfgKey, "dir: files\n\tpath /tank/files\n")
	r.outputs["zpool status"] = strings.Replace(tankStatus, "DISK ONLINE", "DISK FAULTED", 1)
	for _, dataset := range []string{"tank/files\tlegacy\tyes\n", "tank/files\t/tank/files\tno\n"} {
		r.outputs["zfs list"] = dataset
		r.wantRefusal(destroy(), "dataset tank/files cannot be checked")
	}
	r.outputs["zfs list"] = "tank\tnone\tno\n"
	testutil.Must(t, destroy())
	r.wantChanges("zpool destroy tank")
}

func TestDisksAreWatchedDuringPoolCreateAndDestroy(t *testing.T) {
	r := newFixture(t)
	r.disks.WatchWith(func(_ context.Context, path string) func() {
		r.changes = append(r.changes, "watch "+filepath.Base(path))
		return func() { r.changes = append(r.changes, "stop") }
	})
	testutil.Must(t, r.Run(r.disks.CreateDiskPool(t.Context(),
		api.NewDiskPool{Kind: api.PoolZFS, Name: "tank", Devices: []string{r.disk()}, RAIDLevel: "single"})))
	r.outputs["zpool status"] = tankStatus
	testutil.Must(t, r.Run(r.disks.DestroyDiskPool(t.Context(), api.DiskPoolRemoval{Kind: api.PoolZFS, Name: "tank"})))
	r.wantChanges("watch sdb", "wipefs --all DISK", "zpool create -o ashift=12 -O compression=on tank DISK", "stop",
		"watch sdb", "zpool destroy tank", "stop")
}
