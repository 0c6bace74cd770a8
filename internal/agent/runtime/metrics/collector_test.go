package metrics_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/history"
	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rrd"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// fixture samples the node every ten seconds of a fake clock.
type fixture struct {
	*agenttest.Node
	now  time.Time
	boot time.Duration
}

func newFixture(n *agenttest.Node) *fixture {
	return &fixture{n, time.Now().Truncate(10 * time.Second), time.Hour}
}

func (m *fixture) sample() {
	m.Member.Metrics.SampleAll(m.T.Context(), m.now, m.boot)
	m.now, m.boot = m.now.Add(10*time.Second), m.boot+10*time.Second
}

// last is the latest step of a history.
func (m *fixture) last(name string) map[string]float64 {
	rows := m.Member.Metrics.History.Rows(m.now, name, rrd.Frames()["minute"], false)
	return rows[len(rows)-1].Values
}

// frozenGuest adds a guest that is reported as frozen and whose cgroup is a plain directory.
func (m *fixture) frozenGuest(id model.VMID) (spend func(time.Duration)) {
	dir := m.Paths.CgroupOf(id.String())
	testutil.Must(m.T, os.MkdirAll(dir, 0o700))
	testutil.Must(m.T, os.WriteFile(filepath.Join(dir, "cgroup.events"), []byte("populated 1\nfrozen 1\n"), 0o600))
	testutil.Must(m.T, os.WriteFile(filepath.Join(dir, "cgroup.freeze"), []byte("1\n"), 0o600))
	m.AddRunning(id)
	return func(d time.Duration) {
		testutil.Must(m.T,
			os.WriteFile(filepath.Join(dir, "cpu.stat"), fmt.Appendf(nil, "usage_usec %d\n", d.Microseconds()), 0o600))
	}
}

func TestGuestCPUUsageIsFractionOfElapsedTime(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	m.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	spend := m.frozenGuest(100)
	for _, step := range []struct {
		spent time.Duration
		want  any
	}{
		{time.Hour, nil}, // no previous sample
		{time.Hour + 5*time.Second, 0.5},
		{time.Hour + 15*time.Second, 1.0},
		{time.Second, nil}, // the guest was restarted
		{3 * time.Second, float64(float32(0.2))},
	} {
		spend(step.spent)
		m.sample()
		var got any
		if v, ok := m.last("qemu/100")["cpu"]; ok {
			got = v
		}
		if got != step.want {
			t.Errorf("after %s: %v, want %v", step.spent, got, step.want)
		}
	}
}

func TestWhileAGuestIsOffItsHistoryHasAGap(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	m.Put(model.GuestConfigKey("n1", 100), "name: web\nvirtio0: nas:100/vm-100-disk-0.raw,size=2G\n")
	m.sample()
	if got := m.last("qemu/100"); got != nil {
		t.Errorf("before the start: %v", got)
	}
	m.frozenGuest(100)
	m.sample()
	if got := m.last("qemu/100"); got["maxdisk"] != 2<<30 {
		t.Errorf("while running: %v", got)
	}
	m.Member.Processes.Set(100, nil)
	m.sample()
	if got := m.last("qemu/100"); got != nil {
		t.Errorf("after the exit: %v", got)
	}
}

func TestNodeMetricsAreSampled(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	m.sample()
	m.sample()
	got := m.last(metrics.NodeHistory)
	total, _, err := hostinfo.Memory()
	testutil.Must(t, err)
	if got["memtotal"] != float64(float32(total)) || got["memused"] <= 0 || got["memused"] >= got["memtotal"] ||
		got["roottotal"] <= 0 || got["maxcpu"] < 1 {
		t.Errorf("%v", got)
	}
	names := []string{"cpu", "iowait", "loadavg", "swaptotal"}
	if slices.ContainsFunc(testutil.Value(net.Interfaces())(t), func(i net.Interface) bool {
		return metrics.IsNIC(i.Name)
	}) {
		names = append(names, "netin", "netout") // a machine without a wired NIC has none
	}
	for _, name := range names {
		if v, ok := got[name]; !ok || v < 0 {
			t.Errorf("%s is %v, %t", name, v, ok)
		}
	}
}

func TestStorageIsSampledWhileReachable(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	dir := m.Storage("nas", "")
	m.Put(state.StorageCfgKey, m.Get(state.StorageCfgKey)+"dir: gone\n\tpath "+t.TempDir()+"/gone\n\tcontent images\n")
	m.Member.Metrics.QueryStorages(t.Context())
	m.sample()
	space, err := sys.StatFS(dir)
	testutil.Must(t, err)
	if got := m.last("storage/nas"); got["total"] != float64(float32(space.Total)) || got["used"] <= 0 {
		t.Errorf("got %v, want a total of %d", got, space.Total)
	}
	if got := m.last("storage/gone"); got != nil {
		t.Errorf("an unreachable storage has %v", got)
	}
	_, err = m.Member.Metrics.StorageHistory("none", rrd.Frames()["hour"], false)
	testutil.WantError(t, err, model.ErrNotFound, "storage 'none' does not exist")
}

func TestReusedIDHasNoHistory(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	m.Storage("nas", "")
	m.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	m.Member.Metrics.History.Add(m.now, "qemu/100", map[string]float64{"cpu": 1})
	m.Member.Metrics.History.Close(m.now)
	_, err := m.Member.Backend.Guests.Destroy(t.Context(), 100, api.DestroyRequest{})
	testutil.Must(t, err)
	m.WaitForTasks()
	m.now = m.now.Add(10 * time.Second)
	if got := m.last("qemu/100"); got != nil {
		t.Errorf("got %v", got)
	}
	if _, err := os.Stat(filepath.Join(m.Paths.Histories(), "qemu/100")); !os.IsNotExist(err) {
		t.Errorf("the history file: %v", err)
	}
}

func (m *fixture) metrics() string {
	m.T.Helper()
	w := httptest.NewRecorder()
	m.Member.Metrics.Metrics().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	if w.Code != http.StatusOK {
		m.T.Fatalf("%d: %s", w.Code, w.Body)
	}
	return w.Body.String()
}

func TestPrometheusGetsTheSynchronousJobsOfThisNode(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	jobs := "local: 104-0\n\ttarget n2\n\n"
	m.Put(model.GuestConfigKey("n1", 104), "name: scheduled\n")
	for id, node := range map[model.VMID]string{100: "n1", 101: "n1", 102: "n1", 103: "n3"} {
		m.Put(model.GuestConfigKey(node, id), "name: db\n")
		jobs += fmt.Sprintf("local: %s-0\n\ttarget n2\n\tmode sync\n\n", id)
	}
	m.Put(state.ReplicationCfgKey, jobs)
	m.Put(model.ReplicationPrefix+"100-0", `{"source":"n1","synchronous":{"status":"in-sync"}}`)
	m.Put(model.ReplicationPrefix+"101-0",
		`{"source":"n1","failures":2,"synchronous":{"status":"stale","paused":true}}`)
	m.Put(model.ReplicationPrefix+"102-0", `{"source":"n2","synchronous":{"status":"in-sync"}}`) // it has just migrated
	var got []string
	for line := range strings.Lines(m.metrics()) {
		rest, ok := strings.CutPrefix(strings.TrimSpace(line), "sauh_replication_")
		if ok && !strings.HasSuffix(rest, " 0") {
			got = append(got, rest)
		}
	}
	want := []string{
		`failures{id="101-0",vmid="101"} 2`, `in_sync{id="100-0",vmid="100"} 1`, `paused{id="101-0",vmid="101"} 1`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	if n := strings.Count(m.metrics(), "\nsauh_replication_in_sync{"); n != 3 {
		t.Errorf("%d jobs are reported, want 3", n)
	}
}

func TestPrometheusGetsLatestSamples(t *testing.T) {
	m := newFixture(agenttest.NewNode(t))
	m.Storage("nas", "")
	m.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	m.Put(model.GuestConfigKey("n1", 101), "name: off\n")
	m.Put(model.GuestConfigKey("n2", 102), "name: elsewhere\n")
	m.frozenGuest(100)(90 * time.Second)
	m.Member.Metrics.QueryStorages(t.Context())
	m.sample()
	if _, err := sys.DefaultKSM.Read(); err == nil &&
		!strings.Contains(m.metrics(), "\nsauh_node_merging_saved_bytes ") {
		t.Error("the KSM metrics are missing")
	}
	var got []string
	for line := range strings.Lines(m.metrics()) {
		for _, name := range []string{
			"sauh_cluster_quorate", "sauh_guest_up", "sauh_guest_cpu_seconds_total", "sauh_guest_cpus",
			"sauh_storage_up",
		} {
			if strings.HasPrefix(line, name) {
				got = append(got, strings.TrimSpace(line))
			}
		}
	}
	want := []string{
		"sauh_cluster_quorate 1",
		`sauh_guest_cpu_seconds_total{name="web",vmid="100"} 90`,
		`sauh_guest_cpus{name="web",vmid="100"} 1`,
		`sauh_guest_up{name="off",vmid="101"} 0`,
		`sauh_guest_up{name="web",vmid="100"} 1`,
		`sauh_storage_up{storage="nas"} 1`,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}

func TestAGuestsDisksAreMeasured(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	p := n.BootVM("memory: 16\nkvm: 0\n")
	testutil.Must(t, n.Set("", "", "virtio1", "nas:0.25"))
	m := newFixture(n)
	m.sample()
	m.sample()
	got := m.last("qemu/100")
	for _, name := range []string{"cpu", "diskread", "diskwrite"} {
		if v, ok := got[name]; !ok || v < 0 {
			t.Errorf("%s is %v, %t", name, v, ok)
		}
	}
	if got["maxmem"] != 16<<20 || got["memhost"] <= 0 || got["mem"] > got["maxmem"] {
		t.Errorf("process %d has %v", p.PID(), got)
	}

	srv := httptest.NewServer(server.New(n.Member.Backend, server.Options{
		Local: func(*http.Request) bool { return true },
	}))
	defer srv.Close()
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet,
		srv.URL+"/api2/json/nodes/n1/qemu/100/rrddata?timeframe=hour", nil)
	testutil.Must(t, err)
	resp, err := http.DefaultClient.Do(req)
	testutil.Must(t, err)
	defer resp.Body.Close()
	var decoded struct{ Data []map[string]float64 }
	testutil.Must(t, json.NewDecoder(resp.Body).Decode(&decoded))
	if len(decoded.Data) != 60 || decoded.Data[0]["time"] == 0 {
		t.Errorf("%s: %v", resp.Status, decoded.Data)
	}
}

func TestReceiveHistoryEnforcesSizeLimit(t *testing.T) {
	from, to := metrics.New(metrics.Deps{History: history.Open(t.TempDir(), nil)}), metrics.New(metrics.Deps{
		History: history.Open(t.TempDir(), nil),
	})
	values, at := map[string]float64{}, time.Unix(0, 0)
	steps := slices.SortedFunc(maps.Values(rrd.Frames()), func(a, b rrd.Frame) int { return int(b.Step - a.Step) })
	for _, f := range steps {
		for i := range f.Rows {
			for _, name := range []string{
				"cpu", "maxcpu", "mem", "maxmem", "memhost", "maxdisk", "netin", "netout", "diskread", "diskwrite",
			} {
				values[name] = 1 / float64(i+len(values)+2)
			}
			from.History.Add(at, "qemu/100", values)
			at = at.Add(time.Duration(f.Step) * time.Second)
		}
	}
	data, err := from.History.Export(at, "qemu/100")
	testutil.Must(t, err)
	if _, err := to.ReceiveHistory(t.Context(), "n2", metrics.HistoryRequest{VMID: 100, History: data}); err != nil ||
		len(data) < metrics.MaxHistory/4 || len(data) > metrics.MaxHistory/2 {
		t.Errorf("%d bytes: %v", len(data), err)
	}
	for _, r := range []metrics.HistoryRequest{
		{VMID: 100, History: append(data, make([]byte, metrics.MaxHistory)...)},
		{VMID: 0, History: data},
		{VMID: 100, History: data[:len(data)/2]},
	} {
		if _, err := to.ReceiveHistory(t.Context(), "n2", r); err == nil {
			t.Errorf("%d bytes of history for guest %s are accepted", len(r.History), r.VMID)
		}
	}
}
