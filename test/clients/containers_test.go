//go:build clients

package clients

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	telmate "github.com/Telmate/proxmox-api-go/proxmox"
	telmatetest "github.com/Telmate/proxmox-api-go/test"
	"github.com/luthermonson/go-proxmox"
)

func TestTelmateCreatesChangesAndClonesAContainer(t *testing.T) {
	ctx, c := login(t)
	node := telmate.NodeName(telmatetest.FirstNode)
	ref, err := telmate.ConfigLXC{
		ID: ptr(telmate.GuestID(220)), Node: &node, Name: ptr(telmate.GuestName("web")),
		Memory: ptr(telmate.LxcMemory(64)), State: ptr(telmate.PowerStateRunning),
		BootMount: &telmate.LxcBootMount{Storage: ptr("local"), SizeInKibibytes: ptr(telmate.LxcMountSize(256 << 10))},
		Networks: telmate.LxcNetworks{
			0: {Name: ptr(telmate.LxcNetworkName("eth0")), Bridge: ptr("vmbr0")},
		},
		CreateOptions: &telmate.LxcCreateOptions{
			OsTemplate:   &telmate.LxcTemplate{Storage: telmatetest.CtStorage, File: telmatetest.DownloadedLXCTemplate},
			UserPassword: ptr("a long password"),
		},
	}.Create(ctx, c)
	must(t, err)
	defer func() { must(t, telmate.NewVmRef(220).Delete(context.WithoutCancel(ctx), c)) }()

	must(t, telmate.ConfigLXC{
		Memory: ptr(telmate.LxcMemory(96)), Name: ptr(telmate.GuestName("shop")), State: ptr(telmate.PowerStateStopped),
		BootMount: &telmate.LxcBootMount{SizeInKibibytes: ptr(telmate.LxcMountSize(512 << 10))},
	}.Update(ctx, true, ref, c))
	raw, err := telmate.NewRawConfigLXCFromAPI(ctx, ref, c)
	must(t, err)
	if raw.GetMemory() != 96 || raw.GetName() != "shop" || raw.GetPrivileged() ||
		*raw.GetBootMount().SizeInKibibytes != 512<<10 {
		t.Errorf("the container is %+v", raw)
	}

	clone, err := ref.CloneLxc(ctx, telmate.CloneLxcTarget{Full: &telmate.CloneLxcFull{
		Node: node, ID: ptr(telmate.GuestID(221)), Name: ptr(telmate.GuestName("copy")), Storage: ptr("local-lvm"),
	}}, c)
	must(t, err)
	must(t, clone.Delete(ctx, c))
}

func TestGoProxmoxRunsAContainersLifecycle(t *testing.T) {
	ctx, c := t.Context(), goProxmox()
	done := func(task *proxmox.Task, err error) {
		t.Helper()
		must(t, err)
		must(t, task.Wait(ctx, 100*time.Millisecond, time.Minute))
		// A start warns on a machine that lacks cgroup controllers, and the library takes that for a failure.
		if task.IsFailed && !strings.HasPrefix(task.ExitStatus, "WARNINGS") {
			t.Fatalf("%s: %s", task.Type, task.ExitStatus)
		}
	}
	node, err := c.Node(ctx, telmatetest.FirstNode)
	must(t, err)
	template, err := node.VzTmpl(ctx, telmatetest.DownloadedLXCTemplate, telmatetest.CtStorage)
	must(t, err)
	done(node.NewContainer(ctx, 230,
		proxmox.ContainerOption{Name: "ostemplate", Value: template.VolID},
		proxmox.ContainerOption{Name: "hostname", Value: "life"},
		proxmox.ContainerOption{Name: "rootfs", Value: "local:0.25"},
		proxmox.ContainerOption{Name: "net0", Value: "name=eth0,bridge=vmbr0,ip=10.10.1.230/24"}))
	ct, err := node.Container(ctx, 230)
	must(t, err)
	done(ct.Start(ctx))
	list, err := node.Containers(ctx)
	must(t, err)
	if len(list) != 1 || list[0].Name != "life" || list[0].Status != "running" {
		t.Errorf("the node lists %+v", list)
	}
	hasAddress := func(nic *proxmox.ContainerInterface) bool { return nic.Inet == "10.10.1.230/24" }
	for deadline, tick := time.Now().Add(time.Minute), time.Tick(100*time.Millisecond); ; <-tick {
		nics, err := ct.Interfaces(ctx)
		must(t, err)
		if slices.ContainsFunc(nics, hasAddress) {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("no interface has the configured address: %+v", nics)
		}
	}
	_, err = ct.Config(ctx, proxmox.ContainerOption{Name: "tty", Value: 1})
	must(t, err)
	pending, err := ct.Pending(ctx)
	must(t, err)
	if !slices.ContainsFunc(pending, func(p *proxmox.ContainerPending) bool { return p.Key == "tty" }) {
		t.Error("the change of tty is not listed")
	}
	_, err = ct.TermProxy(ctx)
	must(t, err)
	_, err = ct.RRDData(ctx, proxmox.TimeframeHour)
	must(t, err)
	done(ct.Suspend(ctx))
	done(ct.Resume(ctx))
	done(ct.Reboot(ctx))
	done(ct.Shutdown(ctx, false, 60))
	done(ct.Resize(ctx, "rootfs", "+256M"))

	// Snapshots on a directory need qcow2.
	var upid proxmox.UPID
	must(t, c.Post(ctx, "/nodes/"+telmatetest.FirstNode+"/lxc/230/move_volume",
		map[string]any{"volume": "rootfs", "storage": "local-lvm", "format": "qcow2", "delete": 1}, &upid))
	done(proxmox.NewTask(upid, c), nil)
	done(ct.NewSnapshot(ctx, "before"))
	snapshots, err := ct.Snapshots(ctx)
	must(t, err)
	if len(snapshots) != 2 { // the present state is the second
		t.Errorf("there are %d snapshots", len(snapshots))
	}
	done(ct.Snapshot("before").Rollback(ctx, true))
	must(t, ct.Ping(ctx))
	if ct.Status != "running" {
		t.Errorf("after a rollback with start, the container is %s", ct.Status)
	}
	done(ct.Delete(ctx, &proxmox.ContainerDeleteOptions{Force: true}))
	if _, err := node.Container(ctx, 230); err == nil {
		t.Error("the container still exists")
	}
}
