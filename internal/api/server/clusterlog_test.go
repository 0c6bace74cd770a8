package server_test

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
)

// pastTasks lists tasks with fixed times.
type pastTasks struct {
	api.Tasks
	list []model.Task
}

func (p pastTasks) ListTasks(context.Context) ([]model.Task, error) { return slices.Clone(p.list), nil }

func TestClusterLogHasTaskStartsAndEnds(t *testing.T) {
	const good, bad, runs = "UPID:n1:00000001:00000001:00000001:qmstart:100:root@pam:",
		"UPID:n1:00000001:00000002:00000002:qmstop:101:joe@pve:",
		"UPID:n1:00000001:00000003:00000005:qmigrate:100:root@pam:"
	n := demotest.New(t)
	n.Backend.Tasks = pastTasks{n.Backend.Tasks, []model.Task{
		{UPID: good, Node: "n1", Type: "qmstart", ID: "100", User: "root@pam", Start: 1, End: 4, ExitStatus: "OK"},
		{
			UPID: bad, Node: "n1", Type: "qmstop", ID: "101", User: "joe@pve", Start: 2, End: 3,
			ExitStatus: "disk failure",
		},
		{UPID: runs, Node: "n1", Type: "qmigrate", ID: "100", User: "root@pam", Start: 5},
	}}
	srv := serve(t, n)
	type line struct {
		UID            uint32
		Time, Pri, PID int64
		Node, User     string
		Msg            string
	}
	request := func(query string) []line {
		t.Helper()
		reply := exchange(t, srv, "GET /cluster/log"+query)
		var got struct{ Data []line }
		if err := json.Unmarshal([]byte(reply[strings.LastIndex(reply, "\n< ")+3:]), &got); err != nil {
			t.Fatal(err, reply)
		}
		return got.Data
	}
	got, ids := request(""), map[uint32]bool{}
	for i := range got {
		ids[got[i].UID], got[i].UID = true, 0
	}
	want := []line{
		{0, 5, 6, 1, "n1", "root@pam", "starting task " + runs},
		{0, 4, 6, 1, "n1", "root@pam", "end task " + good + " OK"},
		{0, 3, 3, 1, "n1", "joe@pve", "end task " + bad + " disk failure"},
		{0, 2, 6, 1, "n1", "joe@pve", "starting task " + bad},
		{0, 1, 6, 1, "n1", "root@pam", "starting task " + good},
	}
	if diff := cmp.Diff(want, got); diff != "" || len(ids) != len(want) {
		t.Errorf("%d ids: %s", len(ids), diff)
	}
	if got := request("?max=2"); len(got) != 2 || got[0].Time != 5 {
		t.Errorf("the newest two: %+v", got)
	}
}

func TestUserWithoutAuditListsOwnTasks(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\n")
	joes, others := startTask(t, n, "joe@pve!tk", "qmstart", 100, nil), startTask(t, n, "root@pam", "qmstop", 101, nil)
	for _, path := range []string{"/sauh/tasks", "/sauh/nodes/n1/tasks"} {
		r := doRequest(t, srv, "GET "+path, "Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if !strings.Contains(r.body, joes) || strings.Contains(r.body, others) {
			t.Errorf("%s: %s %s", path, r.status, r.body)
		}
	}
}
