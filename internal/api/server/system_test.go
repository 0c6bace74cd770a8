package server_test

import (
	"io"
	"net/http"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodeSystemEndpoints(t *testing.T) {
	f := apitest.New()
	f.TaskFails["srvstop"] = "timeout"
	transcript(t, "system", f, `
GET /nodes/n1/services
GET /nodes/n1/services/sauh-agent
GET /nodes/n1/services/sauh-agent/state
GET /nodes/n1/services/nonsense/state
POST /nodes/n1/services/sauh-agent/restart
POST /nodes/n1/services/chrony/stop
GET /nodes/n1/tasks?statusfilter=error,warning
GET /nodes/n1/tasks?statusfilter=ok
GET /nodes/n1/tasks?statusfilter=bad
GET /nodes/n1/time
PUT /nodes/n1/time timezone=UTC
GET /nodes/n1/hosts
POST /nodes/n1/hosts data=192.0.2.1+nas&digest=`+fakeDigest+`
POST /nodes/n1/hosts data=192.0.2.1+nas&digest=00
GET /nodes/n1/journal?lastentries=2
GET /nodes/n1/journal?endcursor=c2
GET /nodes/n1/journal?startcursor=c3
GET /nodes/n1/journal?startcursor=c1&since=5
GET /nodes/n1/syslog?start=1&limit=1&service=chrony&since=1970-01-02
GET /nodes/n1/syslog?since=2026-13-40
GET /nodes/n1/report
GET /nodes/n1/apt/versions
GET /nodes/n1/apt/update
POST /nodes/n1/apt/update
POST /nodes/n1/apt/update notify=1
GET /nodes/n1/apt/repositories
GET /cluster/config/join
GET /cluster/config/join?node=n9
PUT /cluster/options tag-style=color-map=prod:c92a2a&keyboard=de&console=xtermjs&description=Rack+4
GET /cluster/options
`)
}

func TestATaskLogDownloadsAsTextWithASafeName(t *testing.T) {
	const upid = "UPID:n1:00000001:00000001:00000001:download:x:root@pam:"
	f := apitest.New()
	f.Tasks = []model.Task{{UPID: upid, Node: "n1", Type: "download", ID: `my "disk".iso`, Start: apitest.Start, End: apitest.Start}}
	f.Logs[upid] = []string{"one", "TASK OK"}
	resp := testutil.Value(http.Get(serve(t, f).URL + api.Prefix + "/nodes/n1/tasks/" + upid + "/log?download=1"))(t)
	defer resp.Body.Close()
	got := resp.Header.Get("Content-Disposition") + "\n" + string(testutil.Value(io.ReadAll(resp.Body))(t))
	if want := "attachment; filename=\"task-n1-download-my-disk-iso-20260102T030405Z.log\"\none\nTASK OK\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
