//go:build clients

package clients

import (
	"context"
	"crypto/tls"
	"net/http"
	"os"
	"testing"
	"time"

	telmate "github.com/Telmate/proxmox-api-go/proxmox"
	telmatetest "github.com/Telmate/proxmox-api-go/test"
	"github.com/luthermonson/go-proxmox"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func ptr[T any](v T) *T { return &v }

// login returns Telmate's client, logged in as root with the settings that its own tests assume.
func login(t *testing.T) (context.Context, *telmate.Client) {
	t.Helper()
	c, err := telmate.NewClient(telmatetest.ApiURL, nil, "", &tls.Config{InsecureSkipVerify: true}, "", 300, false)
	must(t, err)
	must(t, c.Login(t.Context(), telmatetest.UserID, telmatetest.Password, ""))
	return t.Context(), c
}

// diskKiB is a size that a storage may round up. The API must still return the requested size.
const diskKiB = 64<<10 + 1

// guest returns the configuration of a VM with a disk and a NIC.
func guest(id telmate.GuestID, name telmate.GuestName) telmate.ConfigQemu {
	disk := &telmate.QemuVirtIODisk{
		Format: telmate.QemuDiskFormat_Qcow2, SizeInKibibytes: diskKiB, Storage: "local", Backup: true, Replicate: true,
	}
	return telmate.ConfigQemu{
		ID: &id, Node: ptr(telmate.NodeName(telmatetest.FirstNode)), Name: &name, Boot: "order=virtio0",
		Scsihw: "virtio-scsi-pci",
		CPU:    &telmate.QemuCPU{Cores: ptr(telmate.QemuCpuCores(1)), Sockets: ptr(telmate.QemuCpuSockets(1))},
		Memory: &telmate.QemuMemory{CapacityMiB: ptr(telmate.QemuMemoryCapacity(64))},
		Disks:  &telmate.QemuStorages{VirtIO: &telmate.QemuVirtIODisks{Disk_0: &telmate.QemuVirtIOStorage{Disk: disk}}},
		Networks: telmate.QemuNetworkInterfaces{
			0: {Bridge: ptr("vmbr0"), Model: ptr(telmate.QemuNetworkModelVirtIO)},
		},
	}
}

func TestTelmateCreatesChangesAndClonesAGuest(t *testing.T) {
	ctx, c := login(t)
	config := guest(200, "web")
	ref, err := config.Create(ctx, c)
	must(t, err)
	defer func() { must(t, telmate.NewVmRef(200).Delete(context.WithoutCancel(ctx), c)) }()

	config.Memory = &telmate.QemuMemory{CapacityMiB: ptr(telmate.QemuMemoryCapacity(96))}
	_, err = config.Update(ctx, false, ref, c)
	must(t, err)
	got, err := telmate.NewConfigQemuFromApi(ctx, ref, c)
	must(t, err)
	if *got.Memory.CapacityMiB != 96 || got.Boot != "order=virtio0" ||
		got.Disks.VirtIO.Disk_0.Disk.SizeInKibibytes != diskKiB {
		t.Errorf("the guest is %+v", got)
	}

	_, err = ref.CloneQemu(ctx, telmate.CloneQemuTarget{Full: &telmate.CloneQemuFull{
		Node: telmate.NodeName(telmatetest.FirstNode), ID: ptr(telmate.GuestID(201)),
		Name: ptr(telmate.GuestName("copy")), Storage: ptr("other-storage"),
	}}, c)
	must(t, err)
	must(t, telmate.NewVmRef(201).Delete(ctx, c))
}

func TestTelmateStartsAndStopsAGuest(t *testing.T) {
	ctx, c := login(t)
	ref, err := guest(202, "runs").Create(ctx, c)
	must(t, err)
	defer func() { must(t, telmate.NewVmRef(202).Delete(context.WithoutCancel(ctx), c)) }()
	_, err = c.StartVm(ctx, ref)
	must(t, err)
	state, err := c.GetVmState(ctx, ref)
	must(t, err)
	if state["status"] != "running" {
		t.Errorf("after starting, the guest is %v", state["status"])
	}
	must(t, ref.Stop(ctx, c))
}

func TestTelmateCreatesAndChangesAStorage(t *testing.T) {
	ctx, c := login(t)
	dir := t.TempDir()
	storage := func(iso bool) *telmate.ConfigStorage { // a new value each time, because its methods modify it
		return &telmate.ConfigStorage{
			Type: "directory", Enable: true, Directory: &telmate.ConfigStorageDirectory{Path: dir},
			Content: &telmate.ConfigStorageContent{DiskImage: ptr(true), Iso: &iso},
		}
	}
	must(t, storage(false).CreateWithValidate(ctx, "made-here", c))
	defer func() { must(t, c.DeleteStorage(context.WithoutCancel(ctx), "made-here")) }()
	must(t, storage(true).UpdateWithValidate(ctx, "made-here", c))
	got, err := telmate.NewConfigStorageFromApi(ctx, "made-here", c)
	must(t, err)
	if got.Type != "directory" || !*got.Content.Iso || !*got.Content.DiskImage {
		t.Errorf("the storage is %+v", got)
	}
}

func TestTelmateCreatesAnHARule(t *testing.T) {
	ctx, c := login(t)
	config := guest(203, "kept")
	config.Disks, config.Boot = nil, "order=net0" // a guest with a local disk cannot be HA-managed
	_, err := config.Create(ctx, c)
	must(t, err)
	defer func() { must(t, telmate.NewVmRef(203).Delete(context.WithoutCancel(ctx), c)) }()
	must(t, c.Post(ctx, map[string]any{"sid": "vm:203", "state": "stopped"}, "/cluster/ha/resources"))
	rule := telmate.HaNodeAffinityRule{
		ID: "here", Guests: &[]telmate.VmRef{*telmate.NewVmRef(203)},
		Nodes: &[]telmate.HaNode{{Node: telmate.NodeName(telmatetest.FirstNode), Priority: 2}}, Strict: ptr(true),
	}
	must(t, rule.Create(ctx, c))
	read, err := telmate.NewHaRuleFromApi(ctx, "here", c)
	must(t, err)
	if got, ok := read.GetNodeAffinity(); !ok || len(got.GetNodes()) != 1 {
		t.Errorf("the rule is %+v", read)
	}
	must(t, telmate.HaRuleID("here").Delete(ctx, c))
	_, err = telmate.GuestID(203).DeleteHaResource(ctx, c)
	must(t, err)
}

func goProxmox() *proxmox.Client {
	return proxmox.NewClient(os.Getenv("PROXMOX_URL"),
		proxmox.WithHTTPClient(&http.Client{
			Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
		}),
		proxmox.WithCredentials(&proxmox.Credentials{Username: telmatetest.UserID, Password: telmatetest.Password}))
}

func TestNodeDNSServersCanBeChanged(t *testing.T) {
	c, path := goProxmox(), "/nodes/"+telmatetest.FirstNode+"/dns"
	must(t,
		c.Put(t.Context(), path, map[string]string{"search": "example.org", "dns1": "192.0.2.1", "dns2": "192.0.2.2"},
			nil))
	got := map[string]string{}
	must(t, c.Get(t.Context(), path, &got))
	if len(got) != 3 || got["search"] != "example.org" || got["dns2"] != "192.0.2.2" {
		t.Errorf("the DNS settings are %v", got)
	}
}

func TestGoProxmoxRunsAVMsLifecycle(t *testing.T) {
	ctx, c := t.Context(), goProxmox()
	done := func(task *proxmox.Task, err error) {
		t.Helper()
		must(t, err)
		must(t, task.Wait(ctx, 100*time.Millisecond, time.Minute))
		if task.IsFailed {
			t.Fatalf("%s: %s", task.Type, task.ExitStatus)
		}
	}
	node, err := c.Node(ctx, telmatetest.FirstNode)
	must(t, err)
	networks, err := node.Networks(ctx)
	must(t, err)
	if len(networks) == 0 {
		t.Error("the node has no network")
	}
	done(node.NewVirtualMachine(ctx, 210,
		proxmox.VirtualMachineOption{Name: "name", Value: "life"},
		proxmox.VirtualMachineOption{Name: "memory", Value: 64},
		proxmox.VirtualMachineOption{Name: "virtio0", Value: "local:1,format=qcow2"}, proxmox.VirtualMachineOption{
			Name: "net0", Value: "virtio,bridge=vmbr0",
		}))
	vm, err := node.VirtualMachine(ctx, 210)
	must(t, err)
	if boot := vm.VirtualMachineConfig.Boot; boot != "order=virtio0;net0" {
		t.Errorf("the guest boots from %q", boot)
	}
	done(vm.Start(ctx))
	must(t, vm.Ping(ctx))
	if !vm.IsRunning() {
		t.Errorf("after starting, the guest is %s", vm.Status)
	}
	done(vm.Pause(ctx))
	done(vm.Resume(ctx))
	done(vm.Stop(ctx))
	done(vm.NewSnapshot(ctx, "before"))
	snapshots, err := vm.Snapshots(ctx)
	must(t, err)
	if len(snapshots) != 2 { // the second is the current state
		t.Errorf("there are %d snapshots", len(snapshots))
	}
	done(vm.ResizeDisk(ctx, "virtio0", "+1G"))
	done(vm.Snapshot("before").Rollback(ctx))
	done(vm.Delete(ctx, nil))
}
