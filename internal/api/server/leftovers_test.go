package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/storage"
)

func TestAPoolUserCannotReuseAnIDWithVolumesOnAnotherNode(t *testing.T) {
	srv, n1, _ := office(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\n"+
		"acl:1:/pool/mine:joe@pve:PVEVMAdmin:\nacl:1:/vms/100:joe@pve:PVETemplateUser:\n"+
		"acl:1:/storage/nas:joe@pve:PVEDatastoreUser:\nacl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	n2 := apitest.New()
	n2.Cluster.Local, n2.Info.Node = "n2", "n2"
	n2.Volumes = []storage.Volume{{ID: "nas:500/vm-500-disk-0.raw", VMID: 500, Content: storage.Images}}
	back := serve(t, n2)
	n1.Change(func() {
		n1.Transports["n2"] = hostTransport{back.URL}
		n1.Storages[0].Shared = false
		n1.Cluster.Nodes[2].Online = false
	})
	want := func(line, status string) {
		t.Helper()
		r := ask(t, srv, "POST /nodes/n1/qemu"+line+"&pool=mine", "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.HasPrefix(r.status, status) {
			t.Errorf("%s: got %s, want %s", line, r.status, status)
		}
	}
	reused := " vmid=" + apitest.DeletedVMID.String()
	want(" vmid=500", "403 storage 'nas' on node n2 has volumes of a previous guest 500")
	want("/100/clone newid=500", "403 storage 'nas' on node n2 has volumes")
	want(" vmid=501", "200 OK")
	want(reused, "403 cannot check node n3 for volumes of a previous guest")
	n1.Change(func() { n1.Cluster.Nodes = n1.Cluster.Nodes[:2] })
	want(reused, "200 OK")
}
