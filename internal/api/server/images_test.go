package server_test

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/images"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestImages(t *testing.T) {
	n := demotest.New(t)
	site := n.AddImageSources()
	transcript(t, "images", n, `
POST /sauh/nodes/n1/images/pull name=debian:13
POST /sauh/nodes/n1/images/pull name=alpine:3.24&kind=lxc&storage=nas
POST /sauh/nodes/n1/images/pull name=debian:13&kind=vm
GET /sauh/images
POST /sauh/nodes/n1/images/update
GET /sauh/images/sources
POST /sauh/images/sources name=plain&url=$SITE/index.json
POST /sauh/images/sources name=other&type=builtin
PUT /sauh/images/sources/site disable=1&delete=key
DELETE /sauh/images/sources/site
GET /nodes/n1/aplinfo
POST /nodes/n1/aplinfo storage=nas&template=`+demotest.Template+`
GET /nodes/n1/query-oci-repo-tags?reference=example.org/team/app
POST /nodes/n1/storage/nas/oci-registry-pull reference=example.org:5000/team/app:1.0
POST /nodes/n1/storage/nas/oci-registry-pull reference=app:1.0&filename=../my+app
POST /nodes/n1/storage/nas/oci-registry-pull reference=app
`, "$SITE", site.URL)
}

func TestImagesRequirePrivileges(t *testing.T) {
	const pull = "POST /sauh/nodes/n1/images/pull name=debian:13&storage=nas"
	const add = "POST /sauh/images/sources name=a&type=builder"
	for _, c := range []struct{ grant, request, status, body string }{
		{"/vms VM.Audit", "GET /sauh/images", "200", `"user":"debian","cached":[]`},
		{"/storage/nas Datastore.AllocateSpace", "GET /sauh/images", "200", `"cached":["nas:`},
		{"/storage/nas Datastore.AllocateTemplate", pull, "200", "UPID"},
		{"/storage/ssd Datastore.AllocateTemplate", pull, "403", ""},
		{"/vms VM.Audit", "GET /sauh/images/sources", "403", ""},
		{"/ Sys.Audit", add, "403", ""},
		{"/ Sys.Modify", add, "200", ""},
		{"/ Datastore.AllocateTemplate", "POST /nodes/n1/storage/nas/oci-registry-pull reference=a:1", "403", ""},
	} {
		path, privilege, _ := strings.Cut(c.grant, " ")
		srv, n, _ := newAuthServer(t,
			"user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nrole:One:"+privilege+":\nacl:1:"+path+":joe@pve:One:\n")
		n.AddImageSources()
		testutil.Value(n.Member.Images.Ensure(t.Context(), images.Request{Name: "debian:13", Kind: model.VM},
			t.Logf))(t)
		r := doRequest(t, srv, c.request, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.HasPrefix(r.status, c.status) || !strings.Contains(string(r.body), c.body) {
			t.Errorf("%s with %s: got %s %s", c.request, c.grant, r.status, r.body)
		}
	}
}
