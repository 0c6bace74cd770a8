package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api/apitest"
)

func TestImportMetadata(t *testing.T) {
	transcript(t, "appliance", apitest.New(), `
GET /nodes/n1/storage/nas/import-metadata?volume=import/router.ova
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
		srv, _, _ := office(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nrole:One:"+privilege+":\nacl:1:"+path+":joe@pve:One:\n")
		r := ask(t, srv, "GET /nodes/n1/storage/nas/import-metadata?volume=import/router.ova",
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", grant, r.status, want)
		}
	}
}
