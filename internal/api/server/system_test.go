package server_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/testutil"
)

func TestNodeSystemEndpoints(t *testing.T) {
	n := demotest.New(t)
	startTask(t, n, "root@pam", "srvstop", 100, errors.New("timeout"))
	transcript(t, "system", n, `
GET /nodes/n1/services
GET /nodes/n1/services/sauh-agent
GET /nodes/n1/services/sauh-agent/state
GET /nodes/n1/services/nonsense/state
POST /nodes/n1/services/sauh-agent/restart
POST /nodes/n1/services/chrony/stop
GET /nodes/n1/tasks?statusfilter=error,warning
GET /nodes/n1/tasks?statusfilter=ok
GET /nodes/n1/tasks?statusfilter=bad
PUT /nodes/n1/time timezone=Asia/Jakarta
GET /nodes/n1/time
GET /nodes/n1/hosts
POST /nodes/n1/hosts data=192.0.2.1+nas&digest=$DIGEST
POST /nodes/n1/hosts data=192.0.2.1+nas&digest=00
GET /nodes/n1/journal?lastentries=2
GET /nodes/n1/journal?endcursor=c2
GET /nodes/n1/journal?startcursor=c3
GET /nodes/n1/journal?startcursor=c1&since=5
GET /nodes/n1/syslog?start=1&limit=1&service=chrony&since=1970-01-02
GET /nodes/n1/syslog?since=2026-13-40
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
	n := demotest.New(t)
	upid := testutil.Value(n.Agent.Tasks.Start(t.Context(), "download", `my"disk".iso`,
		func(context.Context, *task.Task) error { return nil }))(t)
	n.Settle()
	resp := testutil.Value(
		http.Get(serve(t, n).URL + api.Prefix + "/nodes/n1/tasks/" + url.PathEscape(upid) + "/log?download=1"),
	)(t)
	defer resp.Body.Close()
	got := resp.Header.Get("Content-Disposition") + "\n" + string(testutil.Value(io.ReadAll(resp.Body))(t))
	want := `^attachment; filename="task-n1-download-my-disk-iso-\d{8}T\d{6}Z\.log"\n.* on node n1\nTASK OK\n$`
	if !regexp.MustCompile(want).MatchString(got) {
		t.Errorf("got %q, want %q", got, want)
	}
}
