package server_test

import (
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/testutil"
)

func TestRestoreEndpoints(t *testing.T) {
	n := demotest.New(t)
	n.NeedQEMU()
	n.AddArchive("a.vma")
	n.AddArchive("a.tar")
	transcript(t, "backuprestore", n, `
POST /nodes/n1/qemu vmid=200&archive=nas:backup/a.vma&storage=ssd&unique=1&start=1&bwlimit=100&memory=64
POST /nodes/n1/qemu vmid=100&archive=$DIR/nas/dump/a.vma&force=1&live-restore=1
POST /nodes/n1/qemu vmid=100&archive=nas:backup/a.vma
POST /nodes/n1/qemu vmid=200&archive=-
POST /nodes/n1/qemu vmid=200&force=1
POST /nodes/n1/lxc vmid=200&ostemplate=nas:backup/a.tar&restore=1&bwlimit=0.5
POST /nodes/n1/lxc vmid=200&ostemplate=nas:vztmpl/a.tar&unique=1
GET /nodes/n1/vzdump/extractconfig?volume=nas:backup/a.vma
POST /sauh/nodes/n1/storage/nas/verify volume=backup/a.vma
POST /sauh/nodes/n1/storage/nas/verify volume=nas:backup/a.vma&boot=1&timeout=60&target-storage=ssd
POST /sauh/nodes/n1/storage/nas/verify volume=ssd:backup/a.vma
POST /sauh/nodes/n1/storage/nas/verify volume=nas:backup/a.vma&timeout=60
`)
}

// The handler cannot tell the request's overrides from the settings in the backup.
func TestARestoreNeedsThePermissionsOfACreation(t *testing.T) {
	srv, n := nodeWithUsers(t, `user:joe@pve:1:
token:joe@pve!tk:0:0:
user:ann@pve:1:
token:ann@pve!tk:0:0:
pool:mine:::
role:Restorer:VM.Backup:
acl:1:/vms/100:joe@pve:Restorer:
acl:1:/vms/201:joe@pve:Restorer:
acl:1:/vms/203:joe@pve:Restorer:
acl:1:/vms/200:joe@pve:PVEVMAdmin:
acl:1:/pool/mine:joe@pve:PVEVMAdmin:
acl:1:/vms/200:ann@pve:PVEVMAdmin:
acl:1:/storage/nas:joe@pve,ann@pve:PVEDatastoreUser:
acl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:
`)
	n.NeedQEMU()
	n.PlanOnly = true
	const saved = "cpu: kvm64\nmemory: 512\nscsi0: nas:100/vm-100-disk-0.raw,size=1M\n"
	n.Put(model.GuestConfigKey("n1", 100), saved)
	for _, name := range []string{"nas/images/101/vm-101-disk-0.raw", "ssd/template/iso/a.iso", "nas/snippets/a"} {
		n.AddFile(name, 1<<20)
	}
	volume := "nas:backup/" + filepath.Base(n.AddArchive("vzdump-qemu-100-a.vma"))
	n.Put(model.CT.ConfigKey("n1", 203), "unprivileged: 1\n")
	container := "nas:backup/" + filepath.Base(n.AddArchive("vzdump-lxc-203-a.tar"))
	vm, ct := "POST /nodes/n1/qemu archive="+volume+"&", "POST /nodes/n1/lxc restore=1&ostemplate="+container+"&"
	// A request cannot override a drive.
	withCD := func(name, volume string) string {
		file := n.AddArchive("vzdump-qemu-100-"+name+".vma", "ide2: "+volume+",media=cdrom")
		return "POST /nodes/n1/qemu vmid=200&archive=nas:backup/" + filepath.Base(file)
	}
	verify := "POST /sauh/nodes/n1/storage/nas/verify volume=" + volume
	extract := "GET /nodes/n1/vzdump/extractconfig?volume="
	for line, want := range map[string]string{
		vm + "vmid=200&net0=virtio,bridge=vmbr0":                "200 OK",
		vm + "vmid=202&pool=mine":                               "200 OK",
		vm + "vmid=200&args=-x":                                 "only root can set 'args'",
		vm + "vmid=200&hookscript=nas:snippets/a":               "only root can set 'hookscript'",
		withCD("path", "/etc/hosts"):                            "only root can pass arbitrary filesystem paths",
		withCD("iso", "ssd:iso/a.iso"):                          "(/storage/ssd, ",
		withCD("disk", "nas:101/vm-101-disk-0.raw"):             "(/vms/101, VM.Config.Disk)",
		vm + "vmid=200&net0=virtio,bridge=vmbr1":                "vmbr1, SDN.Use)",
		vm + "vmid=200&storage=ssd":                             "(/storage/ssd, Datastore.AllocateSpace)",
		vm + "vmid=100&force=1":                                 "200 OK",
		vm + "vmid=100&force=1&memory=64":                       "(/vms/100, VM.Config.Memory)",
		vm + "vmid=100&force=1&pool=mine":                       "(/vms/100, VM.Allocate)",
		vm + "vmid=100&force=1&start=1":                         "(/vms/100, VM.PowerMgmt)",
		vm + "vmid=101&force=1&pool=mine":                       "(/vms/101, VM.Allocate|VM.Backup)",
		vm + "vmid=201&force=1":                                 "(/vms/201, VM.Allocate)",
		"POST /nodes/n1/qemu vmid=201":                          "(/vms/201, VM.Allocate)",
		"POST /nodes/n1/qemu vmid=200&archive=/mnt/a:b.vma":     "only root can pass arbitrary filesystem paths",
		"POST /nodes/n1/qemu vmid=200&archive=ssd:backup/a.vma": "(/storage/ssd, ",
		ct + "vmid=200":                                         "200 OK",
		ct + "vmid=200&unprivileged=0":                          "only root@pam can create a privileged container",
		ct + "vmid=200&rootfs=nas:1&mp0=/etc,mp=/host":          "the bind mount 'mp0'",
		extract + volume:                                        "200 OK",
		extract + "/mnt/a.vma":                                  "only root can pass arbitrary filesystem paths",
		verify:                                                  "200 OK",
		verify + "&boot=1":                                      "(/vms/100, VM.Allocate",
	} {
		r := doRequest(t, srv, line, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		n.Settle()
		if !strings.Contains(r.status, want) || strings.HasPrefix(r.status, "403") == (want == "200 OK") {
			t.Errorf("%s: got %s, want %s", line, r.status, want)
		}
	}
	for _, tc := range []struct{ key, value, overrides, want string }{
		{"hookscript", "nas:snippets/a", "", "only root can set 'hookscript'"},
		{"cpulimit", "1", "", "VM.Config.CPU), to remove 'cpulimit'"},
		{"scsi0", "nas:100/vm-100-disk-0.raw,mbps=10", "", "VM.Config.Disk"},
		{"scsi0", "none,media=cdrom", "", "VM.Config.Disk"},
		{"scsi0", "nas:100/vm-100-disk-0.raw,size=8G", "", "200 OK"},
		{"scsi1", "nas:100/vm-100-disk-1.raw", "", "200 OK"},
		{"parent", "one", "", "200 OK"},
		{"description", "a", "&description=b", "VM.Config.Options"},
	} {
		conf := testutil.Value(pveconf.ParseGuest([]byte(saved)))(t)
		testutil.Must(t, conf.Set(tc.key, tc.value))
		n.Put(model.GuestConfigKey("n1", 100), string(conf.Bytes()))
		r := doRequest(t, srv, vm+"vmid=100&force=1"+tc.overrides, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		n.Settle()
		if !strings.Contains(r.status, tc.want) {
			t.Errorf("%+v: got %s", tc, r.status)
		}
	}
	for _, line := range []string{vm + "vmid=200", verify, extract + volume} {
		r := doRequest(t, srv, line, "Authorization: PVEAPIToken=ann@pve!tk="+tokenSecret)
		if !strings.Contains(r.status, "(/vms/100, VM.Backup)") {
			t.Errorf("%s, for another guest's backup: got %s", line, r.status)
		}
	}
}
