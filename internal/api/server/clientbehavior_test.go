package server_test

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// clientRows returns the list, or the one object, that a new server answers with.
func clientRows(t *testing.T, n *demotest.Node, path string) []map[string]any {
	t.Helper()
	w := httptest.NewRecorder()
	server.New(n.Backend, server.Options{Local: func(*http.Request) bool { return true }}).
		ServeHTTP(w, httptest.NewRequest(http.MethodGet, api.Prefix+path, nil))
	if w.Code != http.StatusOK {
		t.Fatalf("GET %s: %d %s", path, w.Code, w.Body)
	}
	var decoded struct{ Data json.RawMessage }
	testutil.Must(t, json.Unmarshal(w.Body.Bytes(), &decoded))
	if strings.HasPrefix(string(decoded.Data), "{") {
		decoded.Data = []byte("[" + string(decoded.Data) + "]")
	}
	var rows []map[string]any
	testutil.Must(t, json.Unmarshal(decoded.Data, &rows))
	return rows
}

// wantClientRow fails unless a row of the answer has all fields of want, which is JSON. null stands for a missing
// field.
func wantClientRow(t *testing.T, n *demotest.Node, path, want string) {
	t.Helper()
	var fields map[string]any
	testutil.Must(t, json.Unmarshal([]byte(want), &fields))
	rows := clientRows(t, n, path)
	for _, row := range rows {
		matches := true
		for key, value := range fields {
			matches = matches && row[key] == value
		}
		if matches {
			return
		}
	}
	t.Errorf("GET %s: no row with %s in %v", path, want, rows)
}

func TestTheStoragesOfADeadNodeAreListedAsUnknown(t *testing.T) {
	n := demotest.New(t)
	wantClientRow(t, n, "/cluster/resources?type=storage", `{"id":"storage/n3/nas","status":"unknown","maxdisk":0}`)
	wantClientRow(t, n, "/cluster/resources?type=storage", `{"id":"storage/n1/nas","status":"available"}`)
	witness := testutil.Value(n.Member.Roster.Node("n3"))(t)
	witness.Witness = true
	n.Put(model.NodePrefix+"n3", string(state.MustJSON(witness)))
	for _, row := range clientRows(t, n, "/cluster/resources?type=storage") {
		if row["node"] == "n3" {
			t.Errorf("a witness has the storage %v", row)
		}
	}
}

func TestResourcesHaveTheStatesOfTheHAManager(t *testing.T) {
	n := demotest.New(t)
	n.ShowHAHistory().Change(func(s *api.HAStatus, _ *api.HAPlan) {
		s.Nodes = []api.HANodeStatus{
			{Node: "n1", State: "online"},
			{Node: "n2", State: "online", Mode: "maintenance"},
			{Node: "n3", State: "fenced"},
		}
	})
	wantClientRow(t, n, "/cluster/resources", `{"id":"node/n1","hastate":"online"}`)
	wantClientRow(t, n, "/cluster/resources", `{"id":"node/n2","hastate":"maintenance"}`)
	wantClientRow(t, n, "/cluster/resources?type=node", `{"id":"node/n3","hastate":"fence"}`)
	for status, want := range map[string]string{"": "started", "starting": "started", "error": "error"} {
		n.Put(model.HAStatusPrefix+"vm:100", `{"node":"n1","state":"`+status+`"}`)
		wantClientRow(t, n, "/cluster/resources?type=vm", `{"id":"qemu/100","hastate":"`+want+`"}`)
	}
}

func TestTheClusterVersionChangesOnlyWithTheMembership(t *testing.T) {
	n := demotest.New(t)
	wantClientRow(t, n, "/cluster/status", `{"type":"cluster","version":3}`)
	n.Put(state.DatacenterKey, "keyboard: de\n")
	wantClientRow(t, n, "/cluster/status", `{"type":"cluster","version":3}`)
	n.Delete(model.NodePrefix + "n2")
	wantClientRow(t, n, "/cluster/status", `{"type":"cluster","version":4}`)
}

func TestNodeStatusHasTheFieldsThatMonitoringReads(t *testing.T) {
	n := demotest.New(t)
	wantClientRow(t, n, "/nodes/n1/status", `{"wait":0.125,"idle":0,"pveversion":"pve-manager/9.2.0/0123456789abcdef"}`)
	wantClientRow(t, n, "/nodes/n1/disks/list",
		`{"devpath":"/dev/sda","health":"PASSED","serial":"unknown","model":"unknown","wwn":"unknown","wearout":"N/A"}`)
	wantClientRow(t, n, "/nodes/n1/disks/list?skipsmart=1", `{"model":"fast","health":"UNKNOWN","wearout":"N/A"}`)
	wantClientRow(t, n, "/nodes/n1/services", `{"name":"sauh-agent","state":"running","active-state":"active"}`)
	wantClientRow(t, n, "/nodes/n1/apt/update", `{"Package":"chrony"}`)
	wantClientRow(t, n, "/nodes/n1/disks/zfs", `{"name":"tank","health":"ONLINE","frag":2}`)
}

func TestGuestStatusHasTheOptionalFieldsOfProxmoxVE(t *testing.T) {
	n := demotest.New(t)
	wantClientRow(t, n, "/nodes/n1/qemu", `{"vmid":101,"memhost":0,"serial":null,"balloon_min":null}`)
	n.Put(model.GuestConfigKey("n1", 101), "balloon: 1\nserial0: socket\nshares: 1000\n")
	wantClientRow(t, n, "/nodes/n1/qemu/101/status/current", `{"serial":1,"balloon_min":1048576,"shares":1000}`)
}

func TestNodeTaskListMatchesProxmoxVE(t *testing.T) {
	n := demotest.New(t)
	startEndlessTask(t, n, "joe@pve!ci")
	testutil.Must(t, n.Run(n.Agent.Tasks.Start(t.Context(), "qmstart", "101", func(
		_ context.Context, t *task.Task,
	) error {
		t.Logf("WARN: look")
		return nil
	})))
	wantClientRow(t, n, "/nodes/n1/tasks?source=active", `{"status":"RUNNING","user":"joe@pve","tokenid":"ci"}`)
	wantClientRow(t, n, "/nodes/n1/tasks?errors=1&userfilter=ROOT", `{"id":"101","tokenid":null}`)
	wantClientRow(t, n, "/cluster/tasks", `{"id":"100","status":null}`)
}
