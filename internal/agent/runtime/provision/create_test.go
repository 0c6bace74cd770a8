package provision_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/agent/runtime/provision"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

func TestAGuestIsCreatedWithItsVolumes(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	dir := n.Storage("nas", "\tshared 1\n")
	d, err := n.Member.Storages.Driver("nas")
	testutil.Must(t, err)
	existing, err := d.Allocate(t.Context(), storage.Allocation{VMID: 100, Name: "vm-100-old", Size: 1 << 20})
	testutil.Must(t, err)
	image := filepath.Join(t.TempDir(), "image")
	testutil.Must(t, os.WriteFile(image, make([]byte, 3<<20), 0o600))
	testutil.Must(t, n.Create(100,
		"name", "web", "memory", "64",
		"virtio0", "nas:0.25,format=qcow2,discard=on",
		"virtio1", "nas:0,format=raw,import-from="+image,
		"virtio2", "nas:0.001",
		"scsi0", existing.ID+",ro=1",
		"scsi1", "/dev/zero",
		"scsi2", "none,media=cdrom",
		"net0", "virtio,bridge=vmbr0",
	))
	got := n.GuestConfig(100)
	mac := regexp.MustCompile(`BC:24:11(:[0-9A-F]{2}){3}`)
	uuid := regexp.MustCompile(`(uuid=)?[0-9a-f-]{36}`)
	got["net0"] = mac.ReplaceAllString(got["net0"], "MAC")
	got["smbios1"] = uuid.ReplaceAllString(got["smbios1"], "UUID")
	got["vmgenid"] = uuid.ReplaceAllString(got["vmgenid"], "UUID")
	got["meta"] = regexp.MustCompile(`ctime=\d+`).ReplaceAllString(got["meta"], "NOW")
	want := map[string]string{
		"name": "web", "memory": "64", "boot": "order=scsi0;scsi2;net0",
		"virtio0": "nas:100/vm-100-disk-0.qcow2,discard=on,size=256M",
		"virtio1": "nas:100/vm-100-disk-1.raw,size=3M",
		"virtio2": "nas:100/vm-100-disk-2.qcow2,size=1049K",
		"scsi0":   "nas:100/vm-100-old.raw,ro=1,size=1M",
		"scsi1":   "/dev/zero",
		"scsi2":   "none,media=cdrom",
		"net0":    "virtio=MAC,bridge=vmbr0",
		"smbios1": "UUID", "vmgenid": "UUID", "meta": "creation-qemu=10.0.13,NOW",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if data, err := os.ReadFile(filepath.Join(dir, "images/100/vm-100-disk-1.raw")); err != nil || len(data) != 3<<20 {
		t.Errorf("the imported image has %d bytes: %v", len(data), err)
	}
	if owner, err := n.Member.Backend.Guests.Owner(t.Context(), 100); owner != "n1" || err != nil {
		t.Errorf("the owner is %q: %v", owner, err)
	}
	if next, err := n.Member.Backend.Guests.NextID(t.Context()); next != 101 || err != nil {
		t.Errorf("the next id is %s: %v", next, err)
	}
}

func TestNewGuestHasGivenOrDefaultBootOrder(t *testing.T) {
	n := agenttest.NewNode(t)
	for i, c := range []struct {
		params []string
		want   string
	}{
		{nil, " "},
		{[]string{"net1", "virtio,bridge=vmbr0"}, "order=net1"},
		{[]string{"ide2", "none,media=cdrom", "virtio0", "/dev/zero", "sata0", "/dev/null"}, "order=virtio0;ide2"},
		{[]string{"virtio0", "/dev/zero", "net0", "virtio,bridge=vmbr0", "boot", "order=net0"}, "order=net0"},
		{[]string{"virtio0", "/dev/zero", "virtio1", "/dev/null", "bootdisk", "virtio1"}, ""},
	} {
		id := model.VMID(100 + i)
		testutil.Must(t, n.Create(id, c.params...))
		if got := n.GuestConfig(id)["boot"]; got != c.want {
			t.Errorf("%s: boot is %q, want %q", c.params, got, c.want)
		}
	}
}

func TestTaskResultIsVisibleWhenTaskEnds(t *testing.T) {
	n := agenttest.NewNode(t)
	list := n.Member.Backend.Guests.PollRunState(t.Context())
	for range 20 {
		testutil.Must(t, n.Run(n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{VMID: 100})))
		if all := list(t.Context()); len(all) != 1 {
			t.Fatalf("after the creation the guests are %v", all)
		}
		testutil.Must(t, n.Run(n.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{})))
		if all := list(t.Context()); len(all) != 0 {
			t.Fatalf("after it was destroyed the guests are %v", all)
		}
	}
}

func TestMalformedValuesNameTheirKeyAndCreateNothing(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Storage("off", "\tdisable 1\n")
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"rbd: ceph\n\tpool vms\n\tcontent images\n\nnfs: far\n"+
		"\tserver 192.0.2.1\n\texport /x\n\tclient qemu\n\tcontent images\n")
	for _, c := range []struct{ key, value, want string }{
		{"virtio1", "nas:", ""},
		{"virtio1", "nas:0", "a new volume requires a size; use nas:4 for 4 GiB, or nas:0,import-from=FILE"},
		{"virtio1", "nas:-4", "a new volume requires a size; use nas:4 for 4 GiB, or nas:0,import-from=FILE"},
		{
			"virtio1", "nas:1G",
			"the size of a new volume must be a number of GiB; use nas:1 for 1 GiB instead of nas:1G",
		},
		{
			"virtio1", "nas:512M",
			"the size of a new volume must be a number of GiB; use nas:0.5 for 0.5 GiB instead of nas:512M",
		},
		{
			"virtio1", "nas:10GB",
			"the size of a new volume must be a number of GiB; use nas:10 for 10 GiB instead of nas:10GB",
		},
		{
			"virtio1", "nas:2GiB",
			"the size of a new volume must be a number of GiB; use nas:2 for 2 GiB instead of nas:2GiB",
		},
		{
			"virtio1", "nas:1K",
			"the size of a new volume must be a number of GiB; use nas:4 for 4 GiB instead of nas:1K",
		},
		{"virtio1", "nas:NaN", "a new volume requires a size; use nas:4 for 4 GiB, or nas:0,import-from=FILE"},
		{"virtio1", "nas:-4,import-from=/image", ""},
		{"virtio1", "nas:Inf,import-from=/image", ""},
		{"virtio1", "nas:NaN,import-from=/image", ""},
		{"virtio1", "nas:1e30", ""},
		{"virtio1", "other:4", "storage 'other' does not exist"},
		{"virtio1", "off:4", "storage 'off' is disabled"},
		{"virtio1", "nas:100/vm-100-gone.raw", ""},
		{"virtio1", "nas:4,format=zip", ""},
		{"virtio1", "nas:4,colour=red", ""},
		{"virtio99", "nas:4", ""},
		{"scsi1", "4", ""},
		{"net0", "virtio=bad", ""},
		{"net0", "tin-can", ""},
		{"cores", "many", ""},
		{"memory", "-1", ""},
		{
			"tags", "a;" + strings.Repeat("b", 129),
			`the tag starting with "bbbbbbbbbbbbbbbbbbbb" has 129 characters; use at most 128`,
		},
		{
			"tags", "a;b,c!",
			`"c!" is not a tag; use letters, digits, '_', '-', '+' and '.', and separate multiple tags with ';'`,
		},
		{"ide0", "nas:1,media=cdrom", "a CD drive requires an existing image (nas:iso/NAME.iso) or none"},
		{"tpmstate0", "nas:1,version=v3", ""},
		{
			"tpmstate0", "ceph:1",
			"the TPM state must be a file, but this node has no file access to storage 'ceph': choose another storage",
		},
		{
			"tpmstate0", "far:1",
			"the TPM state must be a file, but this node has no file access to storage 'far': choose another storage",
		},
		{"wheels", "4", "unknown guest configuration option"},
	} {
		err := n.Create(100, "virtio0", "nas:1", c.key, c.value)
		var inv *model.InvalidError
		if !errors.As(err, &inv) || inv.Param != c.key || c.want != "" && inv.Msg != c.want {
			t.Errorf("%s: %s returns %v", c.key, c.value, err)
		}
		if vols := n.Volumes("nas"); len(vols) > 0 || n.Get(model.GuestConfigKey("n1", 100)) != "" {
			t.Fatalf("%s: %s left %v", c.key, c.value, vols)
		}
	}
}

// Some clients always list a NIC in the boot order, and add it later or never.
func TestBootDevicesOfNewGuestMayBeMissing(t *testing.T) {
	n := agenttest.NewNode(t)
	testutil.Must(t, n.Create(100, "boot", "order=net0", "tags", ""))
	if got := n.GuestConfig(100)["boot"]; got != "order=net0" {
		t.Errorf("the boot order is %q", got)
	}
}

func TestUEFIGuestGetsEFIDisk(t *testing.T) {
	agenttest.RequireQEMUImg(t)
	n := agenttest.NewNode(t)
	template, err := os.ReadFile("/usr/share/OVMF/OVMF_VARS_4M.ms.fd")
	if err != nil {
		t.Skip("needs the package ovmf: ", err)
	}
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "bios", "ovmf", "machine", "q35", "efidisk0", "nas:1,format=raw,pre-enrolled-keys=1",
		"sata0", "nas:1"))
	if got, want := n.GuestConfig(100)["efidisk0"],
		"nas:100/vm-100-disk-0.raw,efitype=4m,pre-enrolled-keys=1,size=528K"; got != want {
		t.Errorf("efidisk0 is %s, want %s", got, want)
	}
	d, err := n.Member.Storages.Driver("nas")
	testutil.Must(t, err)
	image, err := d.Attach(t.Context(), "nas:100/vm-100-disk-0.raw")
	testutil.Must(t, err)
	if created, err := os.ReadFile(image.Path); err != nil || !bytes.Equal(created, template) {
		t.Errorf("the variables (%d bytes) differ from the firmware's template (%v)", len(created), err)
	}
}

func TestCreateReportsOptionsWithoutEffect(t *testing.T) {
	n := agenttest.NewNode(t)
	upid, err := n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{
		VMID: 100, Params: map[string]string{
			"ide2": "none,media=cdrom", "net0": "virtio", "boot": "order=net0", "tags": "a;b", "ivshmem": "size=8",
			"keephugepages": "1",
		},
	})
	testutil.Must(t, n.Run(upid, err))
	lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
	testutil.Must(t, err)
	for _, key := range []string{"ivshmem", "keephugepages"} {
		want := "NOTE: " + key + " is stored but has no effect in this version"
		if !slices.ContainsFunc(lines, func(l api.LogLine) bool { return strings.HasSuffix(l.T, want) }) {
			t.Errorf("the log lacks %s: %v", want, lines)
		}
	}
}

func TestStorageContentTypesAreEnforced(t *testing.T) {
	n := agenttest.NewNode(t)
	add := func(name, content string) error {
		return n.Member.Backend.Storages.AddStorage(t.Context(), name, map[string]string{
			"type": "dir", "path": t.TempDir(), "content": content,
		})
	}
	testutil.WantError(t, add("nas", ""), model.ErrInvalid,
		"content: must not be empty; use none for a storage without content")
	testutil.WantError(t, add("nas", "images,pictures"), model.ErrInvalid,
		`content: invalid content type "pictures"; use images, rootdir, vztmpl, iso, backup, snippets, import, none`)
	const defaultContent = "images,rootdir,vztmpl,backup,iso,snippets"
	testutil.Must(t, add("nas", defaultContent))
	testutil.Must(t, add("two", "images"))
	testutil.Must(t, n.Member.Backend.Storages.ChangeStorage(t.Context(), "two", api.StorageChange{
		Set: map[string]string{"content": "backup,vztmpl"},
	}))
	if file := n.Get(state.StorageCfgKey); !strings.Contains(file, "content "+defaultContent+"\n") ||
		!strings.Contains(file, "content backup,vztmpl\n") {
		t.Errorf("storage.cfg is\n%s", file)
	}
	_, err := n.Member.Backend.Storages.AllocateVolume(t.Context(), "two", storage.Allocation{
		VMID: 100, Format: storage.Raw, Size: 1 << 20,
	})
	if err == nil {
		t.Error("a backup storage accepted a disk")
	}
}

func TestAVolumeIsDeletedByATask(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	stores := n.Member.Backend.Storages
	v, err := stores.AllocateVolume(t.Context(), "nas", storage.Allocation{
		VMID: 100, Format: storage.Raw, Size: 1 << 20,
	})
	testutil.Must(t, err)
	testutil.Must(t, n.Run(stores.DeleteVolume(t.Context(), v.ID)))
	if left := n.Volumes("nas"); len(left) > 0 {
		t.Errorf("left over: %v", left)
	}
	upid, err := stores.DeleteVolume(t.Context(), v.ID)
	testutil.Must(t, err)
	if err := n.Agent.Tasks.Wait(t.Context(), upid); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("second deletion: %v", err)
	}
}

func TestTwoStoragesCannotShareADirectory(t *testing.T) {
	n := agenttest.NewNode(t)
	dir := n.Storage("nas", "")
	err := n.Member.Backend.Storages.AddStorage(t.Context(), "two", map[string]string{"type": "dir", "path": dir})
	testutil.WantError(t, err, model.ErrInvalid,
		"path: storage nas already uses directory "+dir+"; a volume cannot belong to two storages")
	list, err := n.Member.Backend.Storages.ListStorages(t.Context())
	if err != nil || len(list) != 1 || list[0].LateWrites {
		t.Errorf("the storages are %+v: %v", list, err)
	}
}

func TestAStoppedGuestHasNoConsole(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	_, err := n.Member.Backend.Guests.Console(t.Context(), 100, "display")
	testutil.WantError(t, err, model.ErrNotFound,
		"guest 100 is stopped and has no console; start it with `sauh vm start 100`")
}

func TestUsedIDIsRefused(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n2", 100), "name: theirs\n")
	testutil.WantError(t, n.Create(100), model.ErrExists,
		"unable to create VM 100 - VM 100 already exists on node 'n2'")
	for _, id := range []model.VMID{0, 99, 1e9} {
		if err := n.Create(id); !errors.Is(err, model.ErrInvalid) || !strings.HasPrefix(err.Error(), "vmid: ") {
			t.Errorf("the id %d: %v", id, err)
		}
	}
}

func TestNothingIsCreatedWithoutAQuorum(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Store.SetQuorate(false)
	if err := n.Run(n.Member.Backend.Guests.Create(t.Context(), api.CreateGuestRequest{
		VMID: 100, Params: map[string]string{"virtio0": "nas:1"},
	})); !errors.Is(err, model.ErrNoQuorum) {
		t.Error(err)
	}
	if vols := n.Volumes("nas"); len(vols) > 0 {
		t.Errorf("volumes were created: %v", vols)
	}
}

// Another node has just taken the ID, and this node's cache does not show that yet.
func TestVolumesAreDeletedWhenAnotherNodeTakesTheID(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Put(model.VMIDPrefix+"100", "n2")
	testutil.WantError(t, n.Create(100, "virtio0", "nas:1", "scsi0", "nas:1"), model.ErrExists,
		"unable to create VM 100 - VM 100 already exists")
	if vols := n.Volumes("nas"); len(vols) > 0 {
		t.Errorf("volumes are left: %v", vols)
	}
	if n.Get(model.GuestConfigKey("n1", 100)) != "" || n.Get(model.VMIDPrefix+"100") != "n2" {
		t.Error("the guest was created anyway")
	}
}

func TestVolumesAreDeletedWhenLaterAllocationFails(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	err := n.Create(100, "scsi0", "nas:1", "virtio0", "nas:0,import-from=/no/such/image")
	if err == nil || !strings.HasPrefix(err.Error(), "virtio0: ") {
		t.Errorf("the error does not name the disk: %v", err)
	}
	if vols := n.Volumes("nas"); len(vols) > 0 || n.Get(model.GuestConfigKey("n1", 100)) != "" {
		t.Errorf("volumes are left: %v", vols)
	}
}

func TestVolumesAreDeletedWhenTaskIsCancelled(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Store.OnTxn(func(tx store.Txn) error { go n.Agent.Tasks.Stop(errors.New("stop")); return context.Canceled })
	if err := n.Create(100, "scsi0", "nas:1"); err == nil {
		t.Error("the guest was created")
	}
	if vols := n.Volumes("nas"); len(vols) > 0 {
		t.Errorf("volumes are left: %v", vols)
	}
}

// After a quorum error the guest may still be created, so its disks must be kept.
func TestVolumesAreKeptIfGuestCreationOutcomeIsUnknown(t *testing.T) {
	for _, committed := range []bool{true, false} {
		t.Run(fmt.Sprintf("committed %t", committed), func(t *testing.T) {
			n := agenttest.NewNode(t)
			n.Storage("nas", "")
			n.Store.OnTxn(func(tx store.Txn) error {
				if committed {
					_, err := n.Store.Store.Txn(t.Context(), tx)
					testutil.Must(t, err)
				}
				return store.ErrNoQuorum
			})
			err := n.Create(100, "virtio0", "nas:1")
			if committed != (err == nil) || err != nil && !errors.Is(err, model.ErrNoQuorum) {
				t.Error(err)
			}
			if diff := cmp.Diff([]string{"nas:100/vm-100-disk-0.qcow2"}, n.Volumes("nas")); diff != "" {
				t.Error(diff)
			}
		})
	}
}

func TestNICWithoutMACGetsUniqueOne(t *testing.T) {
	seen := map[string]bool{}
	for range 100 {
		got, err := provision.AddMAC(pveconf.Datacenter{}, "net0", "virtio,bridge=vmbr0,firewall=1")
		testutil.Must(t, err)
		if !regexp.MustCompile(`^virtio=BC:24:11:[0-9A-F]{2}:[0-9A-F]{2}:[0-9A-F]{2},bridge=vmbr0,firewall=1$`).
			MatchString(got) {
			t.Fatal(got)
		}
		seen[got] = true
	}
	if len(seen) < 99 {
		t.Errorf("%d of 100 NICs have a unique address", len(seen))
	}
	for _, value := range []string{"virtio=02:00:00:00:00:01,bridge=vmbr0", "model=e1000,macaddr=02:00:00:00:00:01"} {
		if got, err := provision.AddMAC(pveconf.Datacenter{}, "net0", value); got != value || err != nil {
			t.Errorf("%s became %s: %v", value, got, err)
		}
	}
	var inv *model.InvalidError
	if _, err := provision.AddMAC(pveconf.Datacenter{}, "net3", "virtio,bridge=a bridge"); !errors.As(err, &inv) ||
		inv.Param != "net3" {
		t.Errorf("a malformed value: %v", err)
	}
}

func TestRefusedDestroyKeepsHAAndReplication(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.GuestConfigKey("n1", 100), "name: web\nprotection: 1\n")
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	const job = "local: 100-0\n\ttarget n2\n"
	n.Put(state.ReplicationCfgKey, job)
	purge := func() error {
		return n.Run(n.Member.Backend.Guests.Destroy(n.T.Context(), 100, api.DestroyRequest{Purge: true}))
	}
	wantIntact := func() {
		t.Helper()
		if ha, copies := n.Get(state.HAResourcesKey), n.Get(state.ReplicationCfgKey); !strings.Contains(ha,
			"vm: 100") || copies != job {
			t.Errorf("HA has %q, replication %q", ha, copies)
		}
	}
	testutil.WantError(t, purge(), model.ErrBusy, "can't remove VM 100 - protection mode enabled")
	wantIntact()
	n.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	unlock, err := n.Member.Worker.Locks.TryLock(100, "start")
	testutil.Must(t, err)
	testutil.WantError(t, purge(), model.ErrBusy, "guest 100 is busy (start); wait for the operation to finish")
	wantIntact()
	unlock()
	const backupJob = "vzdump: nightly\n\tschedule daily\n\tvmid "
	n.Put(model.ConfigPrefix+"jobs.cfg", backupJob+"100,101\n")
	testutil.Must(t, purge())
	if got := n.Get(model.ConfigPrefix + "jobs.cfg"); got != backupJob+"101\n" {
		t.Errorf("the backup jobs are %q", got)
	}
	if file, ha, copies := n.Get(model.GuestConfigKey("n1", 100)), n.Get(state.HAResourcesKey),
		n.Get(state.ReplicationCfgKey); file != "" || ha != "" || !strings.Contains(copies, "remove_job full") {
		t.Errorf("the guest has %q, HA %q, replication %q", file, ha, copies)
	}
}

func TestDestroyRefusesWhatIsInUse(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	n.Put(key, "name: mine\n")
	n.Put(model.GuestConfigKey("n2", 200), "name: theirs\n")
	ended := n.AddRunning(100)
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy, "VM 100 is running - destroy failed: stop it first")
	n.Put(key, "protection: 1\n")
	_, err := n.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{Force: true})
	testutil.WantError(t, err, model.ErrBusy, "can't remove VM 100 - protection mode enabled") // before it is stopped
	ended()
	n.Put(state.HAResourcesKey, "vm: 100\n\tstate stopped\n")
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy, "unable to remove VM 100 - used in HA resources and "+
		"purge parameter not set; run `sauh vm destroy 100 --purge` to also remove the HA resource")
	n.Put(state.HAResourcesKey, "")
	for _, yes := range []string{"1", "yes", "on"} {
		n.Put(key, "protection: "+yes+"\n")
		testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy, "can't remove VM 100 - protection mode enabled")
	}
	n.Put(key, "protection: 0\n")
	unlock, err := n.Member.Worker.Locks.TryLock(100, "start")
	testutil.Must(t, err)
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy,
		"guest 100 is busy (start); wait for the operation to finish")
	unlock()
	if err := n.DestroyGuest(200); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("another node's guest: %v", err)
	}
	if err := n.DestroyGuest(300); !errors.Is(err, model.ErrNotFound) {
		t.Errorf("no guest: %v", err)
	}
	n.Put(model.IntentPrefix+"100", "{}")
	if err := n.DestroyGuest(100); !errors.Is(err, model.ErrConflict) {
		t.Errorf("a guest that is being migrated: %v", err)
	}
	n.Delete(model.IntentPrefix + "100")
	if n.Get(key) == "" || n.Get(model.GuestConfigKey("n2", 200)) == "" {
		t.Fatal("a refused destroy deleted the guest")
	}
	testutil.Must(t, n.DestroyGuest(100))
	if n.Get(key) != "" {
		t.Error("the file is still there")
	}
}

// Another guest uses the volume, according to its configuration or its running process.
func TestDestroyChangesNothingIfAnotherGuestUsesAVolume(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1"))
	const volume = "nas:100/vm-100-disk-0.qcow2"
	wantIntact := func() {
		t.Helper()
		if n.Get(model.GuestConfigKey("n1", 100)) == "" || len(n.Volumes("nas")) != 1 {
			t.Error("the guest is partly destroyed")
		}
	}
	n.Put(model.GuestConfigKey("n2", 241), "virtio1: "+volume+"\n")
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy, "volume nas:100/vm-100-disk-0.qcow2 of guest 100 is "+
		"also in use as virtio1 of guest 241 on n2; detach it there first")
	wantIntact()
	n.Delete(model.GuestConfigKey("n2", 241))
	image, err := testutil.Value(n.Member.Storages.Driver("nas"))(t).Attach(t.Context(), volume)
	testutil.Must(t, err)
	f, err := os.OpenFile(image.Path, os.O_RDWR, 0)
	testutil.Must(t, err)
	testutil.Must(t, sys.TryLockRange(f, 100, 200)) // like an unknown QEMU process
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy,
		"volume nas:100/vm-100-disk-0.qcow2 is in use: stop the guest or the program that has it open")
	wantIntact()
	testutil.Must(t, f.Close())
	n.AddRunningVM(qemu.Spec{VMID: 241, Disks: []qemu.Disk{{ID: "scsi1", Volume: volume}}})
	testutil.WantError(t, n.DestroyGuest(100), model.ErrBusy, "volume nas:100/vm-100-disk-0.qcow2 of guest 100 is "+
		"also in use as scsi1 of guest 241, which is running on n1; detach it there first")
	wantIntact()
}

func TestDestroyWarnsOfVolumesThatItKeeps(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1"))
	spare := n.Allocate("nas", 100)
	upid, err := n.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{})
	testutil.Must(t, n.Run(upid, err))
	lines, _, err := n.Agent.Tasks.TaskLog(t.Context(), upid, 0, 0)
	testutil.Must(t, err)
	want := "WARN: keeping volume " + spare +
		", which was created for guest 100 but is not in its configuration; delete it with `sauh storage free " +
		spare + "`"
	if !slices.ContainsFunc(lines, func(l api.LogLine) bool { return strings.HasSuffix(l.T, want) }) {
		t.Errorf("the log is %v", lines)
	}
	if diff := cmp.Diff([]string{spare}, n.Volumes("nas")); diff != "" {
		t.Error(diff)
	}
}

// Between the first check and the lock, the guest was started, became an HA resource or got the protection option.
func TestDestroyRechecksUnderLock(t *testing.T) {
	n := agenttest.NewNode(t)
	key := model.GuestConfigKey("n1", 100)
	for name, change := range map[string]func() (undo func()){
		"started": func() func() { return n.AddRunning(100) },
		"HA resource": func() func() {
			n.Put(state.HAResourcesKey, "vm: 100\n")
			return func() { n.Put(state.HAResourcesKey, "") }
		},
		"protection": func() func() { n.Put(key, "protection: 1\n"); return func() {} },
	} {
		t.Run(name, func(t *testing.T) {
			n.Put(key, "name: mine\n")
			undo := change()
			upid, err := n.Agent.Tasks.Start(t.Context(), "qmdestroy", "100", func(
				ctx context.Context, tk *task.Task,
			) error {
				return n.Member.Creator.Destroy(ctx, 100, false, tk)
			})
			testutil.Must(t, err)
			if err := n.Agent.Tasks.Wait(t.Context(), upid); !errors.Is(err, model.ErrBusy) {
				t.Errorf("got %v", err)
			}
			if n.Get(key) == "" {
				t.Error("the file is gone")
			}
			undo()
		})
	}
}

func TestDestroyDeletesOnlyOwnVolumes(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "")
	n.Storage("vm-100-more", "")
	testutil.Must(t, n.Create(100, "virtio0", "nas:1", "scsi0", "nas:1"))
	testutil.Must(t, n.Create(1100, "virtio0", "nas:1"))
	testutil.Must(t, n.Create(200, "virtio0", "vm-100-more:1"))
	n.Put(model.ProtectedPrefix+"100", `{"node":"n1"}`)
	n.Put(model.HAStatusPrefix+"vm:100", `{"state":"stopped"}`)
	file := filepath.Join(t.TempDir(), "vm-100-file")
	testutil.Must(t, os.WriteFile(file, nil, 0o600))
	values := n.GuestConfig(100)
	n.Put(model.GuestConfigKey("n1", 100),
		"virtio0: "+values["virtio0"]+"\nunused0: "+strings.Split(values["scsi0"], ",")[0]+
			"\nvirtio2: nas:1100/vm-1100-disk-0.qcow2\nvirtio3: vm-100-more:200/vm-200-disk-0.qcow2\nvirtio4: "+file+
			"\nscsi1: none,media=cdrom\n")
	testutil.Must(t, n.DestroyGuest(100))
	if diff := cmp.Diff([]string{"nas:1100/vm-1100-disk-0.qcow2"}, n.Volumes("nas")); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"vm-100-more:200/vm-200-disk-0.qcow2"}, n.Volumes("vm-100-more")); diff != "" {
		t.Error(diff)
	}
	if _, err := os.Stat(file); err != nil {
		t.Error("a file that is not a volume was deleted")
	}
	for _, key := range []string{
		model.GuestConfigKey("n1", 100), model.VMIDPrefix + "100", model.ProtectedPrefix + "100",
		model.HAStatusPrefix + "vm:100",
	} {
		if v := n.Get(key); v != "" {
			t.Errorf("%s is left: %s", key, v)
		}
	}
	testutil.Must(t, n.Create(100)) // the id is free again
}

// The accelerator is known only some seconds after the node's daemon has started, and QEMU may not be installed at all.
func TestGuestIsPlannedBeforeQEMUIsReady(t *testing.T) {
	for version, want := range map[string]string{"10.0.13": "creation-qemu=10.0.13,ctime=", "": "ctime="} {
		c := provision.NewCreator(provision.CreatorDeps{
			Host: hostinfo.New(), Datacenter: func() pveconf.Datacenter { return pveconf.Datacenter{} },
			CheckAddresses: func(model.VMID, *pveconf.Guest) error { return nil },
		})
		c.Host.SetVersion(version, nil)
		plan, err := c.PlanGuest(t.Context(), api.CreateGuestRequest{VMID: 100})
		if err != nil {
			t.Fatal(err)
		}
		if meta, _ := plan.Config.Get("meta"); !strings.HasPrefix(meta, want) {
			t.Errorf("with QEMU %q: %q", version, meta)
		}
	}
}
