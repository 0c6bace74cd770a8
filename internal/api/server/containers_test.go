package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
)

func TestContainerEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.BootContainer()
	n.PlanOnly = true // most changes of a container's volumes need root
	n.Put(model.CT.ConfigKey("n1", 200), demotest.ContainerConfig+"cpulimit: 1.5\nparent: one\nlxc.cap.drop: \n"+
		"lxc.cap.drop: mknod\n\n[one]\nmemory: 128\nsnaptime: 1767323045\nunprivileged: 1\n")
	transcript(t, "container", n, `
GET /nodes/n1/lxc
GET /nodes/n1/qemu
GET /cluster/resources?type=vm
GET /nodes/n1/lxc/200
GET /nodes/n1/lxc/200/status
GET /nodes/n1/lxc/200/status/current
GET /nodes/n1/lxc/200/config
GET /sauh/guests/200/config
GET /nodes/n1/lxc/201/config
GET /nodes/n1/lxc/200/interfaces
GET /nodes/n1/lxc/200/firewall/options
GET /nodes/n1/lxc/200/feature?feature=copy
POST /nodes/n1/lxc vmid=201&ostemplate=nas:vztmpl/d.tar.zst&storage=nas&password=secret&hostname=a&start=1
POST /nodes/n1/lxc vmid=201&ostemplate=nas:vztmpl/d.tar.zst&storage=nas&rootfs=8&unprivileged=0&force=1
POST /nodes/n1/lxc vmid=200&ostemplate=nas:vztmpl/d.tar.zst
POST /nodes/n1/lxc vmid=100&ostemplate=nas:vztmpl/d.tar.zst
POST /nodes/n1/qemu vmid=200
POST /nodes/n1/lxc vmid=201
POST /nodes/n1/lxc vmid=201&ostemplate=nas:vztmpl/d.tar.zst&scsi0=nas:1&lxc.cap.drop=&net32=name%3Deth0
PUT /nodes/n1/lxc/200/config swap=0&delete=cores
PUT /nodes/n1/lxc/200/config delete=balloon
PUT /nodes/n1/lxc/200/config name=a
GET /nodes/n1/lxc/200/pending
POST /nodes/n1/lxc/200/status/start debug=0
POST /nodes/n1/lxc/200/status/start debug=1
POST /sauh/nodes/n1/lxc/200/mount
POST /sauh/nodes/n1/lxc/200/unmount
POST /sauh/nodes/n1/lxc/200/fstrim ignore-mountpoints=1
POST /sauh/nodes/n1/lxc/200/fsck device=mp0&force=1
GET /sauh/nodes/n1/lxc/200/df
GET /sauh/nodes/n1/lxc/200/cpuset
POST /nodes/n1/lxc/200/status/shutdown timeout=5&forceStop=1
POST /nodes/n1/lxc/200/status/stop overrule-shutdown=1
POST /nodes/n1/lxc/200/status/reboot
POST /nodes/n1/lxc/200/status/suspend
POST /nodes/n1/lxc/200/status/suspend todisk=1
POST /nodes/n1/lxc/200/status/resume
POST /nodes/n1/lxc/200/status/reset
GET /nodes/n1/lxc/200/snapshot
POST /nodes/n1/lxc/200/snapshot snapname=three
POST /nodes/n1/lxc/200/snapshot snapname=three&vmstate=1
GET /nodes/n1/lxc/200/snapshot/one/config
POST /nodes/n1/lxc/200/snapshot/one/rollback start=1
DELETE /nodes/n1/lxc/200/snapshot/one
POST /nodes/n1/lxc/200/clone newid=201&hostname=copy&full=1
POST /nodes/n1/lxc/200/template
POST /sauh/nodes/n1/lxc/200/template
PUT /nodes/n1/lxc/200/resize disk=rootfs&size=%2B1G
POST /nodes/n1/lxc/200/move_volume volume=rootfs&storage=other&format=qcow2&delete=1
POST /nodes/n1/lxc/200/move_volume volume=mp0&target-vmid=201&target-volume=mp1
POST /nodes/n1/lxc/200/move_volume volume=mp0&target-vmid=101
POST /nodes/n1/qemu/101/move_disk disk=scsi0&target-vmid=200
GET /nodes/n1/lxc/200/migrate?target-storage=nas
POST /nodes/n1/lxc/200/migrate target=n2&restart=1&timeout=30&target-storage=other
POST /nodes/n1/lxc/200/migrate target=n2&target-storage=a:b:c
GET /sauh/nodes/n1/lxc/200/exec
GET /sauh/nodes/n1/lxc/200/file?path=etc/hosts
PUT /sauh/nodes/n1/lxc/200/file?path=/a&perms=rw text
PUT /sauh/nodes/n1/lxc/200/file?path=/a&perms=0600&user=www text
GET /sauh/nodes/n1/lxc/200/file?path=/a
DELETE /nodes/n1/lxc/200
DELETE /nodes/n1/lxc/200?force=1&purge=1
`)
}

func TestVMAndContainerRoutesRejectTheOtherGuestType(t *testing.T) {
	n := demotest.New(t)
	n.Put(model.CT.ConfigKey("n1", 200), demotest.ContainerConfig)
	srv, before := serve(t, n), n.Fingerprint()
	for pattern := range server.RequirementsByRoute() {
		id := "200"
		if strings.Contains(pattern, "/lxc/{vmid}") {
			id = "100"
		} else if !strings.Contains(pattern, "/qemu/{vmid}") {
			continue
		}
		method, path, _ := request(strings.Replace(pattern, "{vmid}", id, 1))
		got := exchange(t, srv, method+" "+path)
		if !strings.Contains(got, "does not exist") && !strings.Contains(got, "< 400 Parameter verification failed") {
			t.Errorf("%s finds a guest of the other kind:\n%s", pattern, got)
		}
	}
	if n.Fingerprint() != before {
		t.Errorf("something has changed; the calls are %q", n.Calls())
	}
}

func TestContainersInBulkActionsAndPools(t *testing.T) {
	n := demotest.New(t)
	n.BootContainer()
	n.SetOnline("n2")
	n.PlanOnly = true
	transcript(t, "containerbulk", n, `
POST /nodes/n1/migrateall target=n2&vms=200&with-local-disks=1
POST /cluster/bulk-action/guest/migrate target=n2&vms=200
POST /nodes/n1/stopall vms=200
POST /nodes/n1/suspendall vms=200
POST /pools poolid=shop
PUT /pools/shop vms=101,200
GET /pools/shop?type=lxc
`)
}
