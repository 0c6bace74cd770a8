package server_test

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/apitest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// clientRows returns the list, or the one object, that a new server answers with.
func clientRows(t *testing.T, f *apitest.Fake, path string) []map[string]any {
	t.Helper()
	w := httptest.NewRecorder()
	server.New(f.Backend(), server.Options{Local: func(*http.Request) bool { return true }}).
		ServeHTTP(w, httptest.NewRequest(http.MethodGet, api.Prefix+path, nil))
	if w.Code != http.StatusOK {
		t.Fatalf("GET %s: %d %s", path, w.Code, w.Body)
	}
	var answer struct{ Data json.RawMessage }
	testutil.Must(t, json.Unmarshal(w.Body.Bytes(), &answer))
	if strings.HasPrefix(string(answer.Data), "{") {
		answer.Data = []byte("[" + string(answer.Data) + "]")
	}
	var rows []map[string]any
	testutil.Must(t, json.Unmarshal(answer.Data, &rows))
	return rows
}

// wantClientRow fails unless a row of the answer has all fields of want, which is JSON. null stands for a missing field.
func wantClientRow(t *testing.T, f *apitest.Fake, path, want string) {
	t.Helper()
	var fields map[string]any
	testutil.Must(t, json.Unmarshal([]byte(want), &fields))
	rows := clientRows(t, f, path)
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
	f := apitest.New()
	f.Cluster.Nodes[2].Online = false
	wantClientRow(t, f, "/cluster/resources?type=storage", `{"id":"storage/n3/nas","status":"unknown","maxdisk":0}`)
	wantClientRow(t, f, "/cluster/resources?type=storage", `{"id":"storage/n1/nas","status":"available"}`)
	f.Cluster.Nodes[2].Witness = true
	for _, row := range clientRows(t, f, "/cluster/resources?type=storage") {
		if row["node"] == "n3" {
			t.Errorf("a witness has the storage %v", row)
		}
	}
}

func TestResourcesHaveTheStatesOfTheHAManager(t *testing.T) {
	f := apitest.New()
	f.HA.Nodes = []api.HANodeStatus{
		{Node: "n1", State: "online"}, {Node: "n2", State: "online", Mode: "maintenance"}, {Node: "n3", State: "fenced"},
	}
	wantClientRow(t, f, "/cluster/resources", `{"id":"node/n1","hastate":"online"}`)
	wantClientRow(t, f, "/cluster/resources", `{"id":"node/n2","hastate":"maintenance"}`)
	wantClientRow(t, f, "/cluster/resources?type=node", `{"id":"node/n3","hastate":"fence"}`)
	for status, want := range map[string]string{"": "started", "starting": "started", "error": "error"} {
		f.Guests[0].HAStatus = status
		wantClientRow(t, f, "/cluster/resources?type=vm", `{"id":"qemu/100","hastate":"`+want+`"}`)
	}
}

func TestTheClusterVersionChangesOnlyWithTheMembership(t *testing.T) {
	f := apitest.New()
	wantClientRow(t, f, "/cluster/status", `{"type":"cluster","version":3}`)
	f.Cluster.ConfigVersion += 1000
	wantClientRow(t, f, "/cluster/status", `{"type":"cluster","version":3}`)
	f.Cluster.Nodes = append(f.Cluster.Nodes[:1], f.Cluster.Nodes[2])
	wantClientRow(t, f, "/cluster/status", `{"type":"cluster","version":4}`)
}

func TestNodeStatusHasTheFieldsThatMonitoringReads(t *testing.T) {
	f := apitest.New()
	wantClientRow(t, f, "/nodes/n1/status", `{"wait":0,"idle":0,"pveversion":"pve-manager/9.2.0/0123456789abcdef"}`)
	f.Info.IOWait = 0.125
	wantClientRow(t, f, "/nodes/n1/status", `{"wait":0.125}`)
	wantClientRow(t, f, "/nodes/n1/disks/list",
		`{"devpath":"/dev/sda","health":"PASSED","serial":"unknown","model":"unknown","wwn":"unknown","wearout":"N/A"}`)
	wantClientRow(t, f, "/nodes/n1/disks/list?skipsmart=1", `{"model":"fast","health":"UNKNOWN","wearout":"N/A"}`)
	wantClientRow(t, f, "/nodes/n1/services", `{"name":"sauh-agent","state":"running","active-state":"active"}`)
	wantClientRow(t, f, "/nodes/n1/apt/update", `{"Package":"chrony"}`)
	wantClientRow(t, f, "/nodes/n1/disks/zfs", `{"name":"tank","health":"ONLINE","frag":2}`)
}

func TestGuestStatusHasTheOptionalFieldsOfProxmoxVE(t *testing.T) {
	f := apitest.New()
	wantClientRow(t, f, "/nodes/n1/qemu", `{"vmid":101,"memhost":0,"serial":null,"balloon_min":null}`)
	f.Guests[1].Serial, f.Guests[1].BalloonMinMiB, f.Guests[1].Shares = true, 1, 1000
	wantClientRow(t, f, "/nodes/n1/qemu/101/status/current", `{"serial":1,"balloon_min":1048576,"shares":1000}`)
}

func TestANodesTaskListIsThatOfProxmoxVE(t *testing.T) {
	f := apitest.New()
	f.Tasks = []model.Task{
		{UPID: "UPID:n1:00000001:00000001:00000001:qmigrate:100:joe@pve!ci:", Node: "n1", ID: "100", User: "joe@pve!ci"},
		{
			UPID: "UPID:n1:00000002:00000001:00000001:qmstart:101:root@pam:", Node: "n1", ID: "101", User: "root@pam",
			End: 2, ExitStatus: "WARNINGS: 1",
		},
	}
	wantClientRow(t, f, "/nodes/n1/tasks?source=active", `{"status":"RUNNING","user":"joe@pve","tokenid":"ci"}`)
	wantClientRow(t, f, "/nodes/n1/tasks?errors=1&userfilter=ROOT", `{"id":"101","tokenid":null}`)
	wantClientRow(t, f, "/cluster/tasks", `{"id":"100","status":null}`)
}
