package server_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
)

// The requests are from each agent's source or template. Netdata reads cgroups and files, and sends none.
func TestTheRequestsOfMonitoringAgentsSucceed(t *testing.T) {
	n := demotest.New(t)
	srv := serve(t, n)
	for agent, paths := range map[string]string{
		"Datadog":  "/version /cluster/resources /cluster/metrics/export /cluster/ha/status/current NODE/tasks?since=1",
		"LibreNMS": "/cluster/status NODE/netstat VM/config",
		"Zabbix": "/cluster/resources /cluster/status NODE/status NODE/time NODE/rrddata?timeframe=hour&cf=AVERAGE " +
			"VM/status/current",
		"Checkmk": "/cluster /cluster/backup /cluster/resources /nodes NODE NODE/subscription NODE/version NODE/time " +
			"NODE/tasks?start=0&limit=5000 NODE/qemu NODE/lxc VM VM/snapshot",
		"prometheus-pve-exporter": "/cluster/resources?type=vm /cluster/resources?type=storage " +
			"/cluster/config/qdevice /cluster/backup-info/not-backed-up NODE/replication NODE/subscription VM/config",
		"Telegraf": "NODE/dns NODE/qemu NODE/lxc VM/config VM/status/current",
		"Home Assistant": "/access/permissions /cluster/ha/resources /cluster/ceph/status NODE/apt/update " +
			"NODE/apt/versions NODE/disks/list NODE/disks/zfs NODE/disks/smart/?disk=/dev/sda NODE/certificates/info " +
			"NODE/storage?storage=nas NODE/network NODE/tasks?typefilter=vzdump&source=archive&limit=1 " +
			"VM/config?current=1",
	} {
		for path := range strings.FieldsSeq(paths) {
			path = strings.NewReplacer("NODE", "/nodes/n1", "VM", "/nodes/n1/qemu/100").Replace(path)
			if got := exchange(t, srv, "GET "+path); !strings.Contains(got, "< 200 OK") {
				t.Errorf("%s:\n%s", agent, got)
			}
		}
	}
}

// oneMetric exports a value that shows the request's parameters.
type oneMetric struct {
	api.Measurements
	node string
	at   int64
}

func (m oneMetric) ExportMetrics(history bool, after int64) []api.ExportedMetric {
	return []api.ExportedMetric{{ID: "node/" + m.node, Metric: fmt.Sprint(history, " ", after), Timestamp: m.at}}
}

func TestTheMetricsExportMergesTheNodesThatRespond(t *testing.T) {
	n := demotest.New(t)
	other := n.StartMember("n2", server.Options{})
	other.Backend.Measurements = oneMetric{other.Backend.Measurements, "n2", 1}
	n.Backend.Measurements = oneMetric{n.Backend.Measurements, "n1", 2}
	n.Connect("n2", roundTripTo{
		server.New(other.Backend, server.Options{Local: func(*http.Request) bool { return true }}),
	})
	srv := serve(t, n)
	for query, want := range map[string]string{
		"": "n2 false 0, n1 false 0", "history=1&start-time=7": "n2 true 7, n1 true 7",
		"local-only=1": "n1 false 0", "node-list=n2,n3": "n2 false 0",
	} {
		var got []string
		for _, x := range clientRows(t, n, "/cluster/metrics/export?"+query)[0]["data"].([]any) {
			row := x.(map[string]any)
			got = append(got, fmt.Sprint(strings.TrimPrefix(row["id"].(string), "node/"), " ", row["metric"]))
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%q: got %q, want %q", query, got, want)
		}
	}
	if got := exchange(t, srv, "GET /cluster/metrics/export?node-list=n9"); !strings.Contains(got, "has no node 'n9'") {
		t.Error(got)
	}
}

type roundTripTo struct{ http.Handler }

func (h roundTripTo) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w.Result(), nil
}
