package server_test

import (
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
)

// The schedules do not depend on the time zone of the test.
func TestScheduleEndpoints(t *testing.T) {
	transcript(t, "schedule", apitest.New(), `
GET /cluster/jobs
GET /cluster/jobs/schedule-analyze?schedule=*/5&starttime=1200&iterations=3
GET /cluster/jobs/schedule-analyze?schedule=every+30s&starttime=1200&iterations=2
GET /cluster/jobs/schedule-analyze?schedule=2001-01-01+0:0
GET /cluster/jobs/schedule-analyze?schedule=25:00
GET /cluster/jobs/schedule-analyze?schedule=daily&iterations=101
GET /cluster/jobs/schedule-analyze`)
}

func TestATargetNodeLeavesTheStoragesSharedWithIt(t *testing.T) {
	f := apitest.New()
	f.Storages = []api.StorageInfo{
		{Storage: "all", Type: "nfs", Shared: true},
		{Storage: "local", Type: "dir"},
		{Storage: "pair", Type: "nfs", Shared: true, Keys: map[string]string{"nodes": "n1,n2"}},
		{Storage: "there", Type: "nfs", Shared: true, Keys: map[string]string{"nodes": "n2,n3"}},
	}
	srv := serve(t, f)
	for target, want := range map[string]string{"n1": "all local pair there", "n2": "all pair", "n3": "all"} {
		body := ask(t, srv, "GET /nodes/n1/storage?target="+target).body
		var got []string
		for _, s := range f.Storages {
			if strings.Contains(body, `"storage":"`+s.Storage+`"`) {
				got = append(got, s.Storage)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("target %s: got %v, want %s", target, got, want)
		}
	}
}

func TestTheVolumeCopyTakesTheRequestsOfTheCSIDriver(t *testing.T) {
	const content = "POST /nodes/n1/storage/nas/content/"
	for request, want := range map[string]string{
		"vm-9999-pvc-1 target=vm-9999-snap":                                  `nas:vm-9999-pvc-1 to nas:vm-9999-snap on ""`,
		"9999/vm-9999-pvc-1.raw target=tank:vm-9999-pvc-1":                   `nas:9999/vm-9999-pvc-1.raw to tank:vm-9999-pvc-1 on ""`,
		"vm-9999-a node=n1&volume=vm-9999-a&target=vm-9999-a&target_node=n2": `nas:vm-9999-a to nas:vm-9999-a on "n2"`,
	} {
		f := apitest.New()
		r := ask(t, serve(t, f), content+request)
		if got := strings.Join(f.Calls(), "\n"); got != "Files.CopyVolume "+want || !strings.Contains(r.body, "UPID:") {
			t.Errorf("%s: got %s and the calls %s", request, r.body, got)
		}
	}
}

func TestUploadingASnippetRequiresDatastoreAllocate(t *testing.T) {
	srv, _, _ := office(t, "user:joe@pve:1:\ntoken:joe@pve!all:0:0:\nrole:Uploader:Datastore.AllocateTemplate:\n"+
		"acl:1:/storage/nas:joe@pve:Uploader:\n"+
		"user:ann@pve:1:\ntoken:ann@pve!all:0:0:\nacl:1:/storage/nas:ann@pve:PVEDatastoreAdmin:\n")
	const refused = "403 Permission check failed (/storage/nas, Datastore.Allocate)"
	for _, c := range []struct{ user, query, body, want string }{
		{"joe", "", form("content=iso", "filename@a.iso=x"), "200 OK"},
		{"joe", "", form("content=snippets", "filename@a.yaml=x"), refused},
		{"joe", "?content=snippets&filename=a.yaml", form("filename@a.yaml=x"), refused},
		{"ann", "", form("content=snippets", "filename@a.yaml=x"), "200 OK"},
	} {
		url := srv.URL + api.Prefix + "/nodes/n1/storage/nas/upload" + c.query
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(c.body))
		if err != nil {
			t.Fatal(err)
		}
		name, value, _ := strings.Cut(as(c.user), ": ")
		req.Header.Set(name, value)
		req.Header.Set("Content-Type", "multipart/form-data; boundary=border")
		resp, err := srv.Client().Do(req)
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.Status != c.want {
			t.Errorf("%s%s: got %s, want %s", c.user, c.query, resp.Status, c.want)
		}
	}
}

// The transcript hides times.
func TestEachRunOfAScheduleFollowsThePreviousOne(t *testing.T) {
	got := ask(t, serve(t, apitest.New()), "GET /cluster/jobs/schedule-analyze?schedule=*/5&starttime=1200&iterations=2")
	const want = `{"data":[{"timestamp":1500,"utc":"Thu Jan  1 00:25:00 1970"},` +
		`{"timestamp":1800,"utc":"Thu Jan  1 00:30:00 1970"}]}`
	if got.body != want {
		t.Errorf("got %s, want %s", got.body, want)
	}
}
