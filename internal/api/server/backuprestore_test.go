package server_test

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/testutil"
)

func TestRestoreEndpoints(t *testing.T) {
	transcript(t, "backuprestore", apitest.New(), `
POST /nodes/n1/qemu vmid=200&archive=nas:backup/a.vma&storage=ssd&unique=1&start=1&bwlimit=100&memory=64
POST /nodes/n1/qemu vmid=100&archive=/mnt/a.vma&force=1&live-restore=1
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

// The fake restores its saved guest with the request's overrides, which the handler cannot tell from the backup's.
func TestARestoreNeedsThePermissionsOfACreation(t *testing.T) {
	srv, f, _ := office(t, `user:joe@pve:1:
token:joe@pve!tk:0:0:
user:ann@pve:1:
token:ann@pve!tk:0:0:
pool:mine:::
role:Restorer:VM.Backup:
acl:1:/vms/100:joe@pve:Restorer:
acl:1:/vms/201:joe@pve:Restorer:
acl:1:/vms/200:joe@pve:PVEVMAdmin:
acl:1:/pool/mine:joe@pve:PVEVMAdmin:
acl:1:/vms/200:ann@pve:PVEVMAdmin:
acl:1:/storage/nas:joe@pve,ann@pve:PVEDatastoreUser:
acl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:
`)
	f.AddBackups()
	backups, err := f.Backend().BackupCatalog.List(t.Context(), "nas")
	testutil.Must(t, err)
	volume := "nas:" + backups[slices.IndexFunc(backups, func(b backup.Info) bool { return b.VMID == 100 })].Name
	vm, ct := "POST /nodes/n1/qemu archive="+volume+"&", "POST /nodes/n1/lxc restore=1&ostemplate="+volume+"&"
	verify := "POST /sauh/nodes/n1/storage/nas/verify volume=" + volume
	extract := "GET /nodes/n1/vzdump/extractconfig?volume="
	for line, want := range map[string]string{
		vm + "vmid=200&net0=virtio,bridge=vmbr0":                   "200 OK",
		vm + "vmid=202&pool=mine":                                  "200 OK",
		vm + "vmid=200&args=-x":                                    "only root can set 'args'",
		vm + "vmid=200&hookscript=nas:snippets/a":                  "only root can set 'hookscript'",
		vm + "vmid=200&ide2=/etc/hosts,media=cdrom":                "only root can pass arbitrary filesystem paths",
		vm + "vmid=200&ide2=ssd:iso/a.iso,media=cdrom":             "(/storage/ssd, ",
		vm + "vmid=200&ide2=nas:101/vm-101-disk-0.raw,media=cdrom": "(/vms/101, VM.Config.Disk)",
		vm + "vmid=200&net0=virtio,bridge=vmbr1":                   "vmbr1, SDN.Use)",
		vm + "vmid=200&storage=ssd":                                "(/storage/ssd, Datastore.AllocateSpace)",
		vm + "vmid=100&force=1":                                    "200 OK",
		vm + "vmid=100&force=1&memory=64":                          "(/vms/100, VM.Config.Memory)",
		vm + "vmid=100&force=1&pool=mine":                          "(/vms/100, VM.Allocate)",
		vm + "vmid=100&force=1&start=1":                            "(/vms/100, VM.PowerMgmt)",
		vm + "vmid=101&force=1&pool=mine":                          "(/vms/101, VM.Allocate|VM.Backup)",
		vm + "vmid=201&force=1":                                    "(/vms/201, VM.Allocate)",
		"POST /nodes/n1/qemu vmid=201":                             "(/vms/201, VM.Allocate)",
		"POST /nodes/n1/qemu vmid=200&archive=/mnt/a:b.vma":        "only root can pass arbitrary filesystem paths",
		"POST /nodes/n1/qemu vmid=200&archive=ssd:backup/a.vma":    "(/storage/ssd, ",
		ct + "vmid=200":                                            "200 OK",
		ct + "vmid=200&unprivileged=0":                             "only root@pam can create a privileged container",
		ct + "vmid=200&mp0=/etc,mp=/host":                          "the bind mount 'mp0'",
		extract + volume:                                           "200 OK",
		extract + "/mnt/a.vma":                                     "only root can pass arbitrary filesystem paths",
		verify:                                                     "200 OK",
		verify + "&boot=1":                                         "(/vms/100, VM.Allocate",
	} {
		r := ask(t, srv, line, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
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
		f.Change(func() { f.SinceBackup = map[string]string{tc.key: tc.value} })
		r := ask(t, srv, vm+"vmid=100&force=1"+tc.overrides, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.Contains(r.status, tc.want) {
			t.Errorf("%+v: got %s", tc, r.status)
		}
	}
	for _, line := range []string{vm + "vmid=200", verify, extract + volume} {
		r := ask(t, srv, line, "Authorization: PVEAPIToken=ann@pve!tk="+tokenSecret)
		if !strings.Contains(r.status, "(/vms/100, VM.Backup)") {
			t.Errorf("%s, for another guest's backup: got %s", line, r.status)
		}
	}
}
