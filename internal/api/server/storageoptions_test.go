package server_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
)

// The schedules do not depend on the time zone of the test.
func TestScheduleEndpoints(t *testing.T) {
	transcript(t, "schedule", demotest.New(t), `
GET /cluster/jobs
GET /cluster/jobs/schedule-analyze?schedule=*/5&starttime=1200&iterations=3
GET /cluster/jobs/schedule-analyze?schedule=every+30s&starttime=1200&iterations=2
GET /cluster/jobs/schedule-analyze?schedule=2001-01-01+0:0
GET /cluster/jobs/schedule-analyze?schedule=25:00
GET /cluster/jobs/schedule-analyze?schedule=daily&iterations=101
GET /cluster/jobs/schedule-analyze`)
}

func TestTargetFilterListsOnlyStoragesSharedWithTarget(t *testing.T) {
	n := demotest.New(t)
	n.Put(state.StorageCfgKey, "")
	storages := [][2]string{
		{"all", "\tshared 1\n"},
		{"local", ""},
		{"pair", "\tshared 1\n\tnodes n1,n2\n"},
		{"there", "\tshared 1\n\tnodes n2,n3\n"},
	}
	for _, s := range storages {
		n.Storage(s[0], s[1])
	}
	srv := serve(t, n)
	for target, want := range map[string]string{"n1": "all local pair there", "n2": "all pair", "n3": "all"} {
		body := doRequest(t, srv, "GET /nodes/n1/storage?target="+target).body
		var got []string
		for _, s := range storages {
			if strings.Contains(body, `"storage":"`+s[0]+`"`) {
				got = append(got, s[0])
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("target %s: got %v, want %s", target, got, want)
		}
	}
}

// copyRecorder records copies of volumes on storages that the node lacks.
type copyRecorder struct {
	api.StorageFiles
	n *demotest.Node
}

func (c copyRecorder) CopyVolume(_ context.Context, v api.VolumeCopy) (string, error) {
	c.n.Record("Files.CopyVolume", "%s to %s on %q", v.Volume, v.Target, v.TargetNode)
	return "UPID:", nil
}

func TestVolumeCopyAcceptsCSIDriverRequests(t *testing.T) {
	const content = "POST /nodes/n1/storage/nas/content/"
	for request, want := range map[string]string{
		"vm-9999-pvc-1 target=vm-9999-snap": `nas:vm-9999-pvc-1 to ` +
			`nas:vm-9999-snap on ""`,
		"9999/vm-9999-pvc-1.raw target=tank:vm-9999-pvc-1": `nas:9999/vm-9999-pvc-1.raw to ` +
			`tank:vm-9999-pvc-1 on ""`,
		"vm-9999-a node=n1&volume=vm-9999-a&target=vm-9999-a&target_node=n2": `nas:vm-9999-a to nas:vm-9999-a on "n2"`,
	} {
		n := demotest.New(t)
		n.Backend.Files = copyRecorder{n.Backend.Files, n}
		r := doRequest(t, serve(t, n), content+request)
		if got := strings.Join(n.Calls(), "\n"); got != "Files.CopyVolume "+want || !strings.Contains(r.body, "UPID:") {
			t.Errorf("%s: got %s and the calls %s", request, r.body, got)
		}
	}
}

func TestUploadingASnippetRequiresDatastoreAllocate(t *testing.T) {
	srv, _, _ := newAuthServer(t,
		"user:joe@pve:1:\ntoken:joe@pve!all:0:0:\nrole:Uploader:Datastore.AllocateTemplate:\n"+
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
func TestScheduleAnalyzeReturnsConsecutiveRuns(t *testing.T) {
	got := doRequest(t, serve(t, demotest.New(t)),
		"GET /cluster/jobs/schedule-analyze?schedule=*/5&starttime=1200&iterations=2")
	const want = `{"data":[{"timestamp":1500,"utc":"Thu Jan  1 00:25:00 1970"},` +
		`{"timestamp":1800,"utc":"Thu Jan  1 00:30:00 1970"}]}`
	if got.body != want {
		t.Errorf("got %s, want %s", got.body, want)
	}
}
