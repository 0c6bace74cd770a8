package launch_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// vm has the launch parameters of a small VM that stays stopped.
const vm = "image=debian:13 disk=0.01 start=0 "

func TestConcurrentLaunchesGetTheirOwnIDsAndShareOneTemplate(t *testing.T) {
	f := newFixture(t)
	ids := make([]model.VMID, 3)
	var wg sync.WaitGroup
	for i := range ids {
		wg.Go(func() {
			l, _, err := f.launch(vm + "network=none")
			if ids[i] = l.VMID; err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	slices.Sort(ids)
	templates := f.templates()
	if !slices.Equal(ids, []model.VMID{100, 101, 102}) || len(templates) != 1 {
		t.Fatalf("the IDs are %v, and there are %d templates", ids, len(templates))
	}
	base := templates[0].Config.Disks()[0].Volume
	for _, id := range ids {
		disk := f.GuestConfig(id)["virtio0"]
		if !strings.HasPrefix(disk, base+"/") || !strings.Contains(disk, "size=11M") {
			t.Errorf("guest %s has the disk %s, want a larger clone of %s", id, disk, base)
		}
	}
	wantError(t, f.DestroyGuest(templates[0].ID), "linked clones")
	_, err := f.Member.Storages.DeleteVolume(t.Context(), base)
	wantError(t, err, "guest "+templates[0].ID.String())

	// These get full copies: a linked clone on a local storage could not migrate, and full=1 requests one.
	for _, params := range []string{"storage=disk", "full=1"} {
		disk := f.GuestConfig(f.mustLaunch(vm + "network=none " + params).VMID)["virtio0"]
		if strings.Contains(disk, "base-") {
			t.Errorf("with %s, the disk is %s", params, disk)
		}
	}
}

func TestAGuestWithTheIDOfADestroyedTemplateIsNotCloned(t *testing.T) {
	f := newFixture(t)
	testutil.Must(t, f.DestroyGuest(f.mustLaunch(vm+"network=none").VMID))
	old := f.templates()[0]
	testutil.Must(t, f.DestroyGuest(old.ID))
	testutil.Must(t, f.Create(old.ID, "virtio0", "nas:0.001"))
	testutil.Must(t, f.Run(f.Member.Disks.MakeTemplate(t.Context(), old.ID, "")))
	base := old.Config.Disks()[0].Volume
	if !slices.Contains(f.Volumes("nas"), base) {
		t.Fatalf("the other template does not have the volume %s: %v", base, f.Volumes("nas"))
	}
	if disk := f.GuestConfig(f.mustLaunch(vm + "network=none").VMID)["virtio0"]; strings.HasPrefix(disk, base) {
		t.Errorf("the disk is %s", disk)
	}
}

func TestATemplateThatIsBeingDestroyedIsNotCloned(t *testing.T) {
	f := newFixture(t)
	testutil.Must(t, f.DestroyGuest(f.mustLaunch(vm+"network=none").VMID))
	old := f.templates()[0]
	f.Put(old.Key(), f.Get(old.Key())+"lock: destroyed\n")
	disk := f.GuestConfig(f.mustLaunch(vm + "network=none").VMID)["virtio0"]
	if strings.HasPrefix(disk, old.Config.Disks()[0].Volume) {
		t.Errorf("the disk is %s", disk)
	}
}

func TestAFailedLaunchRemovesWhatItCreatedAndNothingElse(t *testing.T) {
	f := newFixture(t)
	agenttest.ExitingQEMU(t)
	f.must("POST /pools poolid=class", "POST /access/users userid=ann@pve",
		"PUT /access/acl path=/vms/100 users=ann@pve roles=PVEVMUser")
	f.Put(state.GuestFirewallKey(100), "[OPTIONS]\nenable: 0\n")
	older := f.Allocate("nas", 100)
	stored := func() map[string]string {
		keys := f.Dump().Keys
		maps.DeleteFunc(keys, func(key, _ string) bool { return strings.HasPrefix(key, model.StorageUsePrefix) })
		return keys
	}
	before := stored()
	_, log, err := f.launch("image=debian:13 vmid=100 disk=0.01 memory=16 network=none pool=class ha=1 config=scsi1=" +
		older)
	wantError(t, err, "start guest 100")
	if !strings.Contains(log, "as a linked clone") {
		t.Errorf("the launch has not created a template: %s", log)
	}
	if diff := cmp.Diff(before, stored()); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{older}, f.Volumes("nas")); diff != "" {
		t.Error(diff)
	}

	f.mustLaunch(vm + "network=none name=first vmid=100")
	_, _, err = f.launch(vm + "network=none vmid=100")
	if wantError(t, err, "already exists"); f.GuestConfig(100)["name"] != "first" {
		t.Errorf("guest 100 is now %v", f.GuestConfig(100))
	}
}

func TestASelfServiceUserLaunchesWithinTheirPrivilegesAndQuota(t *testing.T) {
	f := newFixture(t)
	f.addNetworks("admins", "class")
	f.Allocate("disk", 100) // a volume left by an earlier guest
	f.must("POST /pools poolid=class", "PUT /pools poolid=class storage=nas", "POST /access/users userid=ann@pve",
		"PUT /sauh/pools/quota poolid=class guests=1")
	var token struct{ Value string }
	testutil.Must(t, f.request("POST /access/users/ann@pve/token/cli privsep=0", &token))
	for _, step := range [][3]string{
		{"VM.Allocate", "/pool/class", "PVEVMAdmin"},
		{"Datastore.AllocateSpace", "/pool/class", "PVEDatastoreUser"},
		{"SDN.Use", "/sdn/zones/class/class", "PVESDNUser"},
	} {
		f.token = "ann@pve!cli=" + token.Value
		_, _, err := f.launch(vm)
		wantError(t, err, step[0])
		f.token = ""
		f.must("PUT /access/acl users=ann@pve path=" + step[1] + " roles=" + step[2])
	}
	f.token = "ann@pve!cli=" + token.Value
	for params, want := range map[string]string{
		vm + "network=admins":                     "SDN.Use",
		vm + "storage=disk":                       "Datastore.AllocateSpace",
		vm + "config=args=-S":                     "only root",
		vm + "config=scsi1=disk:1":                "Datastore.AllocateSpace",
		"image=cache:import/debian.raw":           "/storage/cache",
		"image=cache:import/debian.raw node=n1":   "/storage/cache",
		"image=cache:vztmpl/debian.tar node=n1":   "/storage/cache",
		"image=a type=lxc config=unprivileged=0":  "only root",
		"image=a type=lxc config=ostemplate=/etc": "has no option",
		vm + "config=lock=backup":                 "cannot be set",
	} {
		_, _, err := f.launch(params)
		wantError(t, err, want)
	}

	got, log, err := f.launch(vm + "ha=1")
	testutil.Must(t, err)
	want := api.Launched{
		UPID: got.UPID, VMID: 101, Type: "qemu", Node: "n1", Storage: "nas", Network: "class", Pool: "class",
		User: "debian", Password: got.Password,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if !strings.Contains(f.Get(state.HAResourcesKey), "vm: 101") || len(f.templates()) != 1 {
		t.Errorf("there are %d templates, and the HA resources are %q", len(f.templates()), f.Get(state.HAResourcesKey))
	}
	if len(got.Password) < 16 || strings.Contains(log+fmt.Sprint(f.Dump()), got.Password) {
		t.Errorf("the password %q is short, logged or stored", got.Password)
	}
	userData := testutil.Value(f.Member.Backend.CloudInit.CloudInitText(t.Context(), 101, "user"))(t)
	for _, want := range []string{"ssh_pwauth: true", "name: debian\n  hashed_passwd: ", "PasswordAuthentication yes"} {
		if !strings.Contains(userData, want) {
			t.Errorf("SSH does not accept the password on first boot; %q is missing:\n%s", want, userData)
		}
	}
	_, _, err = f.launch(vm)
	wantError(t, err, "403")
	wantError(t, err, "pool 'class'")
}

func TestGuestsThatAreBeingLaunchedCountInThePlacement(t *testing.T) {
	f := newFixture(t)
	f.addNode("n2", 2)
	place := func(memoryMiB int64) (string, error) {
		return f.service.Place(api.NewGuestNeeds{Kind: model.VM, MemoryMiB: memoryMiB, Cores: 1, Storage: "nas"})
	}
	first := testutil.Value(place(512))(t)
	id, release, err := f.service.ReserveID(t.Context(), 512)
	testutil.Must(t, err)
	defer release()
	next := testutil.Value(f.Member.Inventory.NextID(t.Context()))(t)
	if second := testutil.Value(place(512))(t); first != "n1" || second != "n2" || next == id {
		t.Errorf("the nodes are %s and %s, and the IDs %s and %s", first, second, id, next)
	}
	_, err = place(1 << 20)
	wantError(t, err, "no eligible node")
}
