package server_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/testutil"
)

func addAppliance(t *testing.T, n *demotest.Node) {
	n.NeedQEMU()
	n.AddFile("nas/import/router disk.raw", 1<<20)
	testutil.Must(t, os.WriteFile(filepath.Join(n.Dir, "nas/import/router.ovf"), []byte(`<Envelope>
<References><File id="f" href="router disk.raw"/></References>
<DiskSection><Disk diskId="d" fileRef="f" capacity="8" capacityAllocationUnits="byte * 2^30"/></DiskSection>
<VirtualSystem id="router"><VirtualHardwareSection>
<Item><ResourceType>4</ResourceType><VirtualQuantity>64</VirtualQuantity></Item>
<Item><ResourceType>17</ResourceType><HostResource>ovf:/disk/d</HostResource></Item>
<Item><ResourceType>10</ResourceType><ResourceSubType>VmxNet3</ResourceSubType><Connection>WAN</Connection></Item>
<Config key="firmware" value="efi"/>
</VirtualHardwareSection></VirtualSystem></Envelope>`), 0o644))
}

func TestImportMetadata(t *testing.T) {
	n := demotest.New(t)
	addAppliance(t, n)
	transcript(t, "appliance", n, `
GET /nodes/n1/storage/nas/import-metadata?volume=import/router.ovf
GET /nodes/n1/storage/nas/import-metadata?volume=nas:import/router.ovf
GET /nodes/n1/storage/nas/import-metadata?volume=import/missing.ova
GET /nodes/n1/storage/ssd/import-metadata?volume=nas:import/router.ova
GET /nodes/n1/storage/nas/import-metadata
`)
}

func TestImportMetadataRequiresReadAccessToTheStorage(t *testing.T) {
	for grant, want := range map[string]string{
		"/storage/nas Datastore.Audit": "200", "/storage/nas Datastore.AllocateSpace": "200",
		"/storage/nas Datastore.Allocate": "200", "/storage/nas Datastore.AllocateTemplate": "403",
		"/storage/ssd Datastore.Allocate": "403", "/ VM.Allocate": "403",
	} {
		path, privilege, _ := strings.Cut(grant, " ")
		srv, n, _ := newAuthServer(t,
			"user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nrole:One:"+privilege+":\nacl:1:"+path+":joe@pve:One:\n")
		addAppliance(t, n)
		r := doRequest(t, srv, "GET /nodes/n1/storage/nas/import-metadata?volume=import/router.ovf",
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", grant, r.status, want)
		}
	}
}
