package server_test

import (
	"os"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestAPoolUserCannotReuseAnIDWithVolumesOnAnotherNode(t *testing.T) {
	srv, n1, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\n"+
		"acl:1:/pool/mine:joe@pve:PVEVMAdmin:\nacl:1:/vms/100:joe@pve:PVETemplateUser:\n"+
		"acl:1:/storage/nas:joe@pve:PVEDatastoreUser:\nacl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	n2 := n1.StartMember("n2", server.Options{})
	// The nodes share their files, so only n2 may use the storage.
	dir := n1.Storage("far", "\tnodes n2,n3\n")
	testutil.Must(t, os.MkdirAll(dir+"/images/500", 0o755))
	testutil.Must(t, os.WriteFile(dir+"/images/500/vm-500-disk-0.raw", nil, 0o644))
	n1.Put(model.DeletedKey(600), "{}")
	n2.Sync()
	want := func(line, status string) {
		t.Helper()
		r := doRequest(t, srv, "POST /nodes/n1/qemu"+line+"&pool=mine",
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.HasPrefix(r.status, status) {
			t.Errorf("%s: got %s, want %s", line, r.status, status)
		}
	}
	reused := " vmid=600"
	want(" vmid=500", "403 storage 'far' on node n2 has volumes of a previous guest 500")
	want("/100/clone newid=500", "403 storage 'far' on node n2 has volumes")
	want(" vmid=501", "200 OK")
	want(reused, "403 cannot check node n3 for volumes of a previous guest")
	n1.Delete(model.NodePrefix + "n3")
	want(reused, "200 OK")
}
