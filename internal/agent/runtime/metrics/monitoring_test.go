package metrics_test

import (
	"context"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/backup/backupjobs"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/runtime/metrics"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/backup"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/heartbeat"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/testutil"
)

// surveyed has a storage nas with backups, a job for guest 100, two disks, a ZFS pool and Ceph.
func surveyed(t *testing.T, schedule, storageOptions string) (*fixture, *metrics.Sources) {
	m := newFixture(agenttest.NewAPINode(t))
	m.Put(state.StorageCfgKey, "dir: nas\n\tpath "+t.TempDir()+"\n\tcontent backup\n"+storageOptions)
	m.Put(model.GuestConfigKey("n1", 100), "name: web\n")
	m.Put(model.GuestConfigKey("n2", 102), "name: mail\n")
	m.Put(backupjobs.JobsKey, "vzdump: nightly\n\tschedule "+schedule+"\n\tstorage nas\n\tall 1\n")
	from := m.Member.Metrics.Sources()
	m.Member.Metrics.Sources = func() metrics.Sources { return from }
	from.Backups = func(context.Context, string) ([]backup.Info, error) {
		damaged := &backup.Verification{State: backup.Failed}
		return []backup.Info{
			{Type: backup.VM, VMID: 100, Time: time.Unix(2000, 0), Relation: backup.Present},
			{Type: backup.VM, VMID: 100, Time: time.Unix(1000, 0), Relation: backup.Present},
			{Type: backup.VM, VMID: 100, Time: time.Unix(3000, 0), Relation: backup.Present, Verification: damaged},
			{Type: backup.VM, VMID: 100, Time: time.Unix(4000, 0), Relation: backup.Former},
			{Type: backup.VM, VMID: 102, Time: time.Unix(5000, 0), Relation: backup.Present},
		}, nil
	}
	from.Disks = func(context.Context) ([]api.BlockDevice, error) {
		return []api.BlockDevice{{Path: "/dev/sda", Serial: "A1"}, {Path: "/dev/vda"}}, nil
	}
	from.DiskHealth = func(_ context.Context, disk string) (api.DiskHealth, error) {
		return map[string]api.DiskHealth{
			"/dev/sda": {Health: "FAILED", Wearout: new(7)}, "/dev/vda": {Health: "UNKNOWN"},
		}[disk], nil
	}
	from.ZFSPools = func(context.Context) ([]api.ZFSPool, error) {
		return []api.ZFSPool{{Name: "tank", Health: "DEGRADED"}}, nil
	}
	from.QueryCeph = func(context.Context, ...string) (json.RawMessage, error) {
		return []byte(`{"status":"HEALTH_WARN"}`), nil
	}
	m.Member.Metrics.TakeSurvey(t.Context())
	return m, &from
}

func (m *fixture) wantSeries(pattern string, want ...string) {
	m.T.Helper()
	got := regexp.MustCompile(`(?m)^sauh_(`+pattern+`).*`).FindAllString(m.metrics(), -1)
	if strings.Join(got, "\n") != strings.Join(want, "\n") {
		m.T.Errorf("got %q, want %q", got, want)
	}
}

func TestAGuestsBackupTimeIsThatOfItsOwnNewestIntactBackup(t *testing.T) {
	const own = `sauh_guest_backup_timestamp_seconds{storage="nas",vmid="100"} 2000`
	m, from := surveyed(t, "daily", "\tshared 1\n")
	m.wantSeries("guest_backup_time", own)
	from.Backups = func(context.Context, string) ([]backup.Info, error) { return nil, errors.New("no response") }
	m.Member.Metrics.TakeSurvey(t.Context())
	m.wantSeries("guest_backup_time", own)

	m, _ = surveyed(t, "daily", "")
	m.wantSeries("guest_backup_time", own, `sauh_guest_backup_timestamp_seconds{storage="nas",vmid="102"} 5000`)
}

func TestTheBackupIntervalIsTheSchedulesLongestGap(t *testing.T) {
	for schedule, hours := range map[string]int{
		"21:00 UTC": 24, "mon..fri 8..18:00 UTC": 62, "*-*-01 02:00 UTC": 31 * 24,
	} {
		m, _ := surveyed(t, schedule, "")
		m.wantSeries("guest_backup_interval", fmt.Sprint(`sauh_guest_backup_interval_seconds{vmid="100"} `,
			float64(hours*3600)))
	}
}

func TestOnlyKnownHardwareHealthIsReported(t *testing.T) {
	m, _ := surveyed(t, "daily", "")
	m.wantSeries("ceph|disk|zfs", "sauh_ceph_health 1",
		`sauh_disk_endurance_left_ratio{disk="/dev/sda",serial="A1"} 0.07`,
		`sauh_disk_healthy{disk="/dev/sda",serial="A1"} 0`, `sauh_zfs_pool_healthy{pool="tank"} 0`)
}

// busyGuest is a guest with one NIC that reports all its counters.
type busyGuest struct{ guest.Instance }

func (busyGuest) Info() guest.Info { return guest.Info{HostNICs: []string{"tap100i0"}} }

func (busyGuest) Describe(context.Context, *model.Guest) {}

func (busyGuest) Measure(context.Context) guest.Reading {
	return guest.Reading{CPUs: 1, HostMemory: 1, HasTraffic: true}
}

func (m *fixture) startHeartbeats() {
	reserved := testutil.Value(net.ListenPacket("udp", "127.0.0.1:0"))(m.T)
	m.T.Cleanup(func() { reserved.Close() })
	own := netip.MustParseAddr("127.0.3.1")
	beats := testutil.Value(heartbeat.Start(m.T.Context(), heartbeat.Config{
		Node: "n1", Boot: "b", Addrs: [2]netip.Addr{own, own}, Port: uint16(reserved.LocalAddr().(*net.UDPAddr).Port),
		StateDir: m.T.TempDir(), Source: m.Member.Heartbeats, Log: m.Member.Log,
	}))(m.T)
	m.Member.Metrics.Heartbeats = func() *heartbeat.Service { return beats }
	m.T.Cleanup(beats.Wait)
}

func TestEveryMetricOfTheAlertsAndTheDashboardIsExported(t *testing.T) {
	m, _ := surveyed(t, "daily", "")
	c := m.Member.Metrics
	m.frozenGuest(100)(time.Second)
	running := m.Member.Processes.Get(100)
	running.Instance = busyGuest{running.Instance}
	c.Traffic = func() (map[string]network.Bytes, error) {
		return map[string]network.Bytes{"eno1": {}, "tap100i0": {}}, nil
	}
	m.Put(state.HAResourcesKey, "vm: 100\n")
	c.HAStatus = func(context.Context) (api.HAStatus, error) {
		p := &api.HAProtection{VMID: 100, Node: "n1", Verdict: api.HAProtected}
		return api.HAStatus{
			Local: "n1", Quorate: true, Tolerance: &api.HATolerance{}, Services: []api.HAResource{{Protection: p}},
		}, nil
	}
	m.Put(state.ReplicationCfgKey, "local: 100-0\n\ttarget n2\n\tmode sync\n")
	c.Replications = func(context.Context) ([]api.Replication, string, error) {
		return []api.Replication{{ID: "101-0", Guest: 101, Source: "n1", Next: 1}}, "", nil
	}
	c.Certificates = func() map[string]*x509.Certificate { return map[string]*x509.Certificate{"ca": m.CA.Cert} }
	c.QueryStorages(t.Context())
	m.sample()
	running.Instance = running.Instance.(busyGuest).Instance
	m.startHeartbeats()
	exported := m.metrics()
	for _, file := range []string{"alerts.yml", "dashboard.json"} {
		text := testutil.Value(os.ReadFile("../../../../packaging/monitoring/" + file))(t)
		names := regexp.MustCompile(`\b(sauh|etcd)_\w+`).FindAllString(string(text), -1)
		if len(names) == 0 {
			t.Errorf("%s uses no metric", file)
		}
		for _, name := range names {
			if !strings.Contains(exported, "\n"+name+" ") && !strings.Contains(exported, "\n"+name+"{") {
				t.Errorf("%s uses %s, which is not exported", file, name)
			}
		}
	}
}

func (m *fixture) get(path string, into any) {
	m.T.Helper()
	w := httptest.NewRecorder()
	server.New(m.Member.Backend, server.Options{Local: func(*http.Request) bool { return true }}).
		ServeHTTP(w, httptest.NewRequest(http.MethodGet, api.Prefix+path, nil))
	if err := json.Unmarshal(w.Body.Bytes(), &struct{ Data any }{into}); err != nil || w.Code != http.StatusOK {
		m.T.Fatalf("GET %s: %d %s, %v", path, w.Code, w.Body, err)
	}
}

func TestTheExportHasProxmoxVEsNamesAndHalfAnHourOfHistory(t *testing.T) {
	m, _ := surveyed(t, "daily", "")
	m.Put(model.CT.ConfigKey("n1", 200), "cores: 2\nmemory: 64\n")
	m.Put(model.VMIDPrefix+"200", "n1 lxc")
	m.Member.Metrics.Traffic = func() (map[string]network.Bytes, error) {
		return map[string]network.Bytes{"eno1": {Received: 7}}, nil
	}
	m.Member.Metrics.QueryStorages(t.Context())
	spend := m.frozenGuest(100)
	for i := range 200 {
		spend(time.Duration(i) * 5 * time.Second)
		m.sample()
	}
	export := func(query string) (text string, times map[int64]bool) {
		var got struct{ Data []api.ExportedMetric }
		m.get("/cluster/metrics/export?local-only=1"+query, &got)
		times = map[int64]bool{}
		for _, x := range got.Data {
			if times[x.Timestamp] = true; query == "" {
				text += fmt.Sprintln(x.ID, x.Metric, x.Type, x.Value)
			}
		}
		return text, times
	}
	text, times := export("")
	for _, want := range []string{
		"node/n1 uptime gauge 5590\n", "node/n1 net_in derive 7\n", "node/n1 cpu_avg15 gauge", "node/n1 mem_used gauge",
		"qemu/100 cpu_current gauge 0.5\n", "lxc/200 cpu_max gauge 2\n", "lxc/200 uptime gauge 0\n",
		"storage/n1/nas disk_total gauge",
	} {
		if !strings.Contains(text, want) || len(times) != 1 || strings.Contains(text, "lxc/200 cpu_current") {
			t.Fatalf("want %q at one time, got %d times:\n%s", want, len(times), text)
		}
	}
	for query, want := range map[string]int{
		"&history=1": 181, fmt.Sprint("&history=1&start-time=", m.now.Unix()-30): 2,
		fmt.Sprint("&start-time=", m.now.Unix()): 0,
	} {
		if _, times := export(query); len(times) != want {
			t.Errorf("%s: %d times, want %d", query, len(times), want)
		}
	}
}

func TestNetstatCountsFromTheGuestsSide(t *testing.T) {
	m := newFixture(agenttest.NewAPINode(t))
	m.Member.Metrics.Traffic = func() (map[string]network.Bytes, error) {
		return map[string]network.Bytes{
			"eno1": {}, "tap100i1": {Sent: 5, Received: 3}, "veth200i0": {}, "tap0": {},
		}, nil
	}
	var got json.RawMessage
	m.get("/nodes/n1/netstat", &got)
	const want = `[{"vmid":"100","dev":"net1","in":5,"out":3},{"vmid":"200","dev":"net0","in":0,"out":0}]`
	if string(got) != want {
		t.Errorf("got %s", got)
	}
}
