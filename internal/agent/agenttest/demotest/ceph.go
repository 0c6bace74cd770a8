package demotest

import (
	"context"
	"encoding/json"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
)

// cephCluster takes the place of Ceph, whose daemons and configuration would be those of the host.
type cephCluster struct{ n *Node }

// QueryCeph implements api.Ceph: one of three OSDs is down, unless CephHealthy is set.
func (r cephCluster) QueryCeph(_ context.Context, question ...string) (json.RawMessage, error) {
	what := strings.Join(question, " ")
	if what == "status" && r.n.CephHealthy.Load() {
		what = "status whole"
	}
	return json.RawMessage(cephResponses()[what]), r.n.failure("Ceph.AskCeph")
}

// cephResponses are responses of Ceph 16, without the fields that Sauh ignores.
func cephResponses() map[string]string {
	const daemon = `"hostname":"n1","ceph_release":"pacific","ceph_version_short":"16.2.15","mem_total_kb":"8192",` +
		`"ceph_version":"ceph version 16.2.15 (618f44) pacific (stable)","mem_swap_kb":"0"`
	return map[string]string{
		"status": `{"health":{"status":"HEALTH_WARN","checks":{"OSD_DOWN":{"summary":{"message":"1 osds down"}}}},` +
			`"quorum_names":["n1","n2"],` +
			`"osdmap":{"num_osds":3,"num_up_osds":2},"pgmap":{"pgs_by_state":[{"state_name":"active+clean",` +
			`"count":10}],"num_pgs":16},"mgrmap":{"available":true}}`,
		"status whole": `{"health":{"status":"HEALTH_OK"},"quorum_names":["n1","n2","n3"],"osdmap":{"num_osds":3,` +
			`"num_up_osds":3},"mgrmap":{"available":true}}`,
		"health detail": `{"status":"HEALTH_WARN","checks":{"OSD_DOWN":{"severity":"HEALTH_WARN",` +
			`"summary":{"message":"1 osds down","count":1},"detail":[{"message":"osd.2 (root=default,host=n3) is ` +
			`down"}]}}}`,
		"osd tree": `{"nodes":[{"id":-1,"name":"default","type":"root","children":[-2,-3]},{"id":-2,"name":"n1",` +
			`"type":"host","children":[0]},` +
			`{"id":0,"name":"osd.0","type":"osd","crush_weight":0.5,"status":"up","reweight":1},{"id":-3,"name":"n3",` +
			`"type":"host","children":[2]},` +
			`{"id":2,"name":"osd.2","type":"osd","crush_weight":0.5,"status":"down","reweight":0}]}`,
		"quorum_status": `{"quorum_names":["n1"],"monmap":{"mons":[{"rank":0,"name":"n1","addr":"10.10.2.1:6789/0"},` +
			`{"rank":1,"name":"n2","addr":"10.10.2.2:6789/0"}]}}`,
		"mgr dump": `{"active_name":"n1","standbys":[{"name":"n2"}]}`,
		"osd pool ls detail": `[{"pool_id":2,"pool_name":"vms","size":3,"min_size":2,"pg_num":32,` +
			`"pg_placement_num":32,"type":1,"crush_rule":0,` +
			`"flags_names":"hashpspool,noscrub","use_gmt_hitset":true,"options":{"pg_num_min":8},` +
			`"pg_autoscale_mode":"on","application_metadata":{"rbd":{}}}]`,
		"df":       `{"pools":[{"name":"vms","id":2,"stats":{"bytes_used":4096,"percent_used":0.25}}]}`,
		"osd dump": `{"flags":"pauserd,pausewr,noout,sortbitwise"}`,
		"osd df": `{"nodes":[{"id":0,"device_class":"ssd","kb":4096,"kb_used":1024,"utilization":25,` +
			`"pgs":32}]}`,
		"osd crush rule dump": `[{"rule_id":0,"rule_name":"replicated_rule"},{"rule_id":1,"rule_name":"sauh-racks"}]`,
		"config dump": `[{"section":"mgr","name":"mgr/devicehealth/enable_monitoring","value":"false",` +
			`"level":"advanced","can_update_at_runtime":true,"mask":""}]`,
		"mon metadata": `[{"name":"n1","addrs":"[v2:10.10.2.1:3300/0]",` + daemon + `}]`,
		"mgr metadata": `[{"name":"n1","addr":"10.10.2.1",` + daemon + `}]`,
		"mds metadata": `[{"name":"a",` + daemon + `}]`,
		"osd metadata": `[{"id":0,"front_addr":"[v2:10.10.2.1:6800/7]","osd_data":"/var/lib/ceph/osd/ceph-0",` +
			`"osd_objectstore":"bluestore","bluestore_bdev_dev_node":"/dev/sdb","bluestore_bdev_devices":"sdb",` +
			`"bluestore_bdev_size":"4194304","bluestore_bdev_type":"ssd","bluestore_bdev_support_discard":"1",` +
			daemon + `},{"id":2}]`,
		"fs ls": `[{"name":"files","metadata_pool":"meta","metadata_pool_id":3,"data_pool_ids":[4],` +
			`"data_pools":["data"]}]`,
		"fs dump": `{"standbys":[{"name":"b","rank":-1,"state":"up:standby","addr":"10.10.2.2:6801/9"}],` +
			`"filesystems":[{"mdsmap":{"fs_name":"files","info":{"gid_1":` +
			`{"name":"a","rank":0,"state":"up:active","addr":"10.10.2.1:6801/8"}}}}]}`,
	}
}

// CephDistribution implements api.Ceph.
func (r cephCluster) CephDistribution(context.Context, string) ([]ceph.Share, error) {
	return []ceph.Share{
		{OSD: 0, Host: "n1", Copies: 12, First: 8}, {OSD: 2, Host: "n3", Rack: "r1", Copies: 12, First: 4},
	}, nil
}

func (r cephCluster) CephConf(context.Context) (string, error) {
	return "[global]\nfsid = f5\n", r.n.failure("Ceph.CephConf")
}

func (r cephCluster) SetCephConf(_ context.Context, text string) error {
	return r.n.record("Ceph.SetCephConf", "%q", text)
}

func (r cephCluster) SetCephOSD(_ context.Context, id int, in bool) error {
	return r.n.record("Ceph.SetCephOSD", "%d in=%v", id, in)
}

func (r cephCluster) SetCephRack(_ context.Context, node, rack string) error {
	return r.n.record("Ceph.SetCephRack", "%s %s", node, rack)
}

func (r cephCluster) ForgetCephNode(ctx context.Context, node string, force bool) (string, error) {
	return r.n.task(ctx, "cephforget", "Ceph.ForgetCephNode", "%s force=%v", node, force)
}

func (r cephCluster) SetCephPool(ctx context.Context, p api.CephPool) (string, error) {
	return r.n.task(ctx, "cephsetpool", "Ceph.SetCephPool", "%+v", p)
}

func (r cephCluster) DestroyCephPool(ctx context.Context, name string, storages, force bool) (string, error) {
	return r.n.task(ctx, "cephdestroypool", "Ceph.DestroyCephPool", "%s storages=%v force=%v", name, storages, force)
}

func (r cephCluster) InitCeph(_ context.Context, q api.CephInit) error {
	return r.n.record("Ceph.InitCeph", "%+v", q)
}

func (r cephCluster) CreateCephDaemon(ctx context.Context, kind string) (string, error) {
	return r.n.task(ctx, "cephcreate"+kind, "Ceph.CreateCephDaemon", "%s", kind)
}

func (r cephCluster) DestroyCephDaemon(ctx context.Context, kind string) (string, error) {
	return r.n.task(ctx, "cephdestroy"+kind, "Ceph.DestroyCephDaemon", "%s", kind)
}

func (r cephCluster) CheckCephOSD(_ context.Context, path string, size int64) error {
	return r.n.record("Ceph.CheckCephOSD", "%s %d", path, size)
}

func (r cephCluster) CreateCephOSD(ctx context.Context, path string, size int64) (string, error) {
	return r.n.task(ctx, "cephcreateosd", "Ceph.CreateCephOSD", "%s %d", path, size)
}

func (r cephCluster) DestroyCephOSD(ctx context.Context, id int, wipe, force bool) (string, error) {
	return r.n.task(ctx, "cephdestroyosd", "Ceph.DestroyCephOSD", "%d wipe=%v force=%v", id, wipe, force)
}

func (r cephCluster) CreateCephPool(ctx context.Context, p api.CephPool) (string, error) {
	return r.n.task(ctx, "cephcreatepool", "Ceph.CreateCephPool", "%+v", p)
}

func (r cephCluster) PurgeCeph(ctx context.Context) (string, error) {
	return r.n.task(ctx, "cephpurge", "Ceph.PurgeCeph", "")
}

func (r cephCluster) CephState(context.Context) (api.CephState, error) {
	return api.CephState{
		Installed: true, Initialized: true, Network: "10.10.2.0/24", Size: 3, MinSize: 2,
		Daemons: []api.CephDaemon{
			{Kind: "mgr", ID: "n1", State: api.CephDaemonStopped},
			{Kind: "osd", ID: "0", State: api.CephDaemonRunning, PID: 7, MemoryBytes: 1 << 28, Device: "/dev/sdb"},
		},
	}, nil
}

func (r cephCluster) StartCeph(ctx context.Context, service string) (string, error) {
	return r.n.task(ctx, "cephstart", "Ceph.StartCeph", "%s", service)
}

func (r cephCluster) StopCeph(ctx context.Context, service string, force bool) (string, error) {
	return r.n.task(ctx, "cephstop", "Ceph.StopCeph", "%q force=%v", service, force)
}

func (r cephCluster) RestartCeph(ctx context.Context, service string) (string, error) {
	return r.n.task(ctx, "cephrestart", "Ceph.RestartCeph", "%s", service)
}

func (r cephCluster) SetCephFlag(_ context.Context, flag string, set bool) error {
	return r.n.record("Ceph.SetCephFlag", "%s %v", flag, set)
}

func (r cephCluster) SetCephFlags(ctx context.Context, flags map[string]bool) (string, error) {
	return r.n.task(ctx, "cephsetflags", "Ceph.SetCephFlags", "%v", flags)
}

func (r cephCluster) ScrubCephOSD(_ context.Context, id int, deep bool) error {
	return r.n.record("Ceph.ScrubCephOSD", "%d deep=%v", id, deep)
}

// CephUnsafeReason implements api.CephMaintenance. It reports that daemons are safe to stop, but not to destroy.
func (r cephCluster) CephUnsafeReason(_ context.Context, action, kind, id string) (string, error) {
	err := r.n.record("Ceph.CephUnsafeReason", "%s %s %s", action, kind, id)
	if action == "destroy" {
		return "OSD(s) " + id + " have 32 pgs currently mapped to them.", err
	}
	return "", err
}

func (r cephCluster) CephCrushMap(context.Context) (string, error) {
	return "# begin crush map\n# end crush map\n", r.n.failure("Ceph.CephCrushMap")
}

func (r cephCluster) CephLog(_ context.Context, q ceph.LogQuery) (ceph.LogPage, error) {
	return ceph.ReadLog(strings.NewReader(`2026-01-02T03:04:05.000000+0000 mon.n1 (mon.0) 1 : cluster [INF] osd.0 boot
2026-01-02T03:04:06.000000+0000 mon.n1 (mon.0) 2 : cluster [WRN] Health check failed: 1 osds down (OSD_DOWN)
2026-01-02T03:04:07.000000+0000 mon.n1 (mon.0) 3 : cluster [DBG] osdmap e9: 3 total, 2 up, 3 in
`), q)
}
