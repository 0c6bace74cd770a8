package nodestatus_test

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/nodestatus"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/load"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// fakeMachine is a node whose cgroups are test files, with its Load.
type fakeMachine struct {
	t    testing.TB
	l    *nodestatus.Load
	dir  string
	now  time.Duration // the node's boot clock
	cpu  time.Duration // total usage
	mib  int64         // used of 8 GiB
	used map[model.VMID]time.Duration
}

// measuredNode returns a node that is measured from files instead of cgroups.
func measuredNode(n *agenttest.Node, name string) *fakeMachine {
	n.T.Helper()
	m := &fakeMachine{t: n.T, dir: n.T.TempDir(), now: time.Hour, mib: 1024, used: map[model.VMID]time.Duration{}}
	m.l = nodestatus.NewLoad(nodestatus.LoadDeps{
		Node: name, BootID: "boot-" + name, Log: slog.New(slog.NewTextHandler(io.Discard, nil)), Store: n.Store.Store,
		Cache:     n.Member.Cache,
		Processes: guest.NewTable(guest.TableDeps{Log: n.Agent.Log}),
		Paths:     nodeconfig.Paths{CgroupRoot: m.dir, Run: m.dir},
		Machine:   sys.Cgroup(m.dir), Memory: func() (int64, int64, error) { return 8 << 30, 8<<30 - m.mib<<20, nil },
		Clock: func() time.Duration { return m.now },
	})
	return m
}

// write creates one of the node's files.
func (m *fakeMachine) write(text string, path ...string) {
	m.t.Helper()
	file := filepath.Join(append([]string{m.dir}, path...)...)
	testutil.Must(m.t, os.MkdirAll(filepath.Dir(file), 0o755))
	testutil.Must(m.t, os.WriteFile(file, []byte(text), 0o600))
}

// pass advances one interval, during which the host and its guests use the given numbers of CPUs.
func (m *fakeMachine) pass(host float64, guests map[model.VMID]float64) {
	m.now += load.Interval
	m.cpu += time.Duration(host * float64(load.Interval))
	for id := range m.l.Processes.List() {
		if _, ok := guests[id]; !ok {
			m.l.Processes.Set(id, nil)
			delete(m.used, id)
		}
	}
	for id, cpus := range guests {
		if m.l.Processes.Get(id) == nil {
			m.l.Processes.Set(id, qemuvm.NewVM(&qemu.Process{}, false, m.l.Log).Entry)
		}
		used := time.Duration(cpus * float64(load.Interval))
		m.used[id] += used
		m.cpu += used
		m.write(fmt.Sprintf("usage_usec %d\nuser_usec 0\n", m.used[id].Microseconds()), "sauh", "guests", id.String(),
			"cpu.stat")
		m.write("", "sauh", "guests", id.String(), "cgroup.procs")
	}
	m.write(fmt.Sprintf("usage_usec %d\n", m.cpu.Microseconds()), "cpu.stat")
}

// measure runs one update, and waits until the store cache has the result.
func measure(n *agenttest.Node, m *fakeMachine) {
	m.l.Update(n.T.Context())
	n.Sync()
}

const dynamic = "crs: ha=dynamic\n"

func published(n *agenttest.Node, name string) (r load.Record) {
	n.T.Helper()
	if v := n.Get(model.HALoadPrefix + name); v != "" {
		testutil.Must(n.T, json.Unmarshal([]byte(v), &r))
	}
	return r
}

func TestNodePublishesItsLoad(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.DatacenterKey, dynamic)
	m := measuredNode(n, "n1")
	guests := map[model.VMID]float64{100: 1.5, 101: 0}
	m.pass(0.5, guests)
	measure(n, m)
	if got := n.Get(model.HALoadPrefix + "n1"); got != "" {
		t.Errorf("published after one sample: %s", got)
	}
	m.pass(0.5, guests)
	measure(n, m)
	want := load.Record{
		BootID: "boot-n1", At: uint64(m.now.Microseconds()), Overhead: load.Use{CPU: 0.5, MemoryMiB: 1024},
		Guests: map[model.VMID]load.Use{100: {CPU: 1.5}, 101: {}},
	}
	if diff := cmp.Diff(want, published(n, "n1")); diff != "" {
		t.Error(diff)
	}
}

func TestTheMemoryOfAGuestIsThatOfItsProcesses(t *testing.T) {
	n := agenttest.NewHANode(t)
	m := measuredNode(n, "n1")
	m.pass(0, map[model.VMID]float64{100: 1})
	// the second has just exited
	m.write(fmt.Sprintf("%d\n%d\n", os.Getpid(), 1<<30), "sauh", "guests", "100", "cgroup.procs")
	r, err := m.l.Read(n.Member.Cache.Snapshot())
	testutil.Must(t, err)
	bytes, err := sys.ProcessMemory(os.Getpid())
	testutil.Must(t, err)
	if got, current := r.Guests[100].MemoryMiB, bytes>>20; got < current/2 || got > current {
		t.Errorf("got %d MiB, the process has %d", got, current)
	}
	m.l.Processes.Set(200, qemuvm.NewVM(&qemu.Process{}, false, m.l.Log).Entry) // its cgroup is gone
	if r, err := m.l.Read(n.Member.Cache.Snapshot()); err != nil || len(r.Guests) != 1 {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestLoadIsPublishedOnlyIfUsedAndChanged(t *testing.T) {
	n := agenttest.NewHANode(t)
	m := measuredNode(n, "n1")
	guests := map[model.VMID]float64{100: 0.5}
	writes := func(samples int, change func(i int)) int {
		before := n.Cluster.Revision()
		for i := range samples {
			change(i)
			m.pass(0.1, guests)
			measure(n, m)
		}
		return int(n.Cluster.Revision() - before)
	}
	same := func(int) {}
	if got := writes(10, same); got != 0 {
		t.Errorf("%d writes while load is not used", got)
	}
	n.Put(state.DatacenterKey, dynamic)
	if got := writes(1, same); got != 1 {
		t.Errorf("%d writes when load starts to be used", got)
	}
	if got := writes(23, same); got != 0 {
		t.Errorf("%d writes in two minutes without a change", got)
	}
	if got := writes(1, same); got != 1 {
		t.Errorf("%d writes after two minutes", got)
	}
	if got := writes(24, func(i int) { guests[100] = 0.5 + 0.05*float64(i%2) }); got > 1 {
		t.Errorf("%d writes for a small change", got)
	}
	if got := writes(24, func(i int) {
		guests[100] = float64(i%2) * 8
		m.mib = 1024 + 512*int64(i%2)
	}); got < 6 || got > 12 {
		t.Errorf("%d writes in two minutes with a large change in every sample", got)
	}
	testutil.Must(t, os.Remove(filepath.Join(m.dir, "cpu.stat")))
	before := n.Cluster.Revision()
	measure(n, m)
	if n.Cluster.Revision() != before || !*m.l.Failed() {
		t.Error("load was published although the measurement failed")
	}
}

func TestIncomingGuestKeepsItsUsage(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Put(state.DatacenterKey, dynamic)
	m := measuredNode(n, "n1")
	for range 2 {
		m.pass(0, nil)
		measure(n, m)
	}
	n.Put(model.HALoadPrefix+"n2",
		string(state.MustJSON(load.Record{
			BootID: "b", Guests: map[model.VMID]load.Use{200: {CPU: 0.5, MemoryMiB: 300}},
		})))
	n.Put(model.IntentPrefix+"200", `{"vmid":200,"source":"n2","target":"n1"}`)
	m.pass(0, map[model.VMID]float64{200: 1})
	m.l.Processes.Get(200).Incoming.Store(true)
	measure(n, m)
	if got := published(n, "n1").Guests; len(got) != 0 {
		t.Errorf("a guest that has not arrived yet is reported: %v", got)
	}
	n.Delete(model.IntentPrefix + "200")
	m.l.Processes.Get(200).Incoming.Store(false)
	m.pass(0, map[model.VMID]float64{200: 2})
	measure(n, m)
	if got, want := published(n, "n1").Guests[200], (load.Use{CPU: 0.5}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestManagerSeesOnlyCurrentLoadsInDynamicMode(t *testing.T) {
	n := agenttest.NewHANode(t)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}
	// A liveness record holds a node's lease. Its epoch rises each time the node is fenced.
	n.Put(model.LivePrefix+"n1", `{"boot_id":"b1","epoch":1,"seq":60000000}`)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b2","epoch":1,"seq":60000000}`)
	n.Put(model.GuestConfigKey("n1", 101), "memory: 256\n")
	n.Put(model.HALoadPrefix+"n1",
		`{"boot_id":"b1","at":60000000,"rest":{"cpu":0.5,"mem":700},"guests":{"100":{"cpu":1.5,"mem":200}}}`)
	n.Put(model.HALoadPrefix+"n2", `{"boot_id":"b2","at":60000000,"rest":{"cpu":0.25,"mem":600}}`)
	type seen struct {
		N1, N2, Guest ha.Load
		Unmeasured    bool
	}
	observe := func() (s seen) {
		v := n.Member.Manager.View()
		for _, m := range v.Members {
			if m.Name == "n1" {
				s.N1 = m.Load
			} else {
				s.N2 = m.Load
			}
		}
		for _, g := range v.Guests {
			if g.VMID == 100 {
				s.Guest = g.Load
			} else if g.VMID == 101 {
				s.Unmeasured = g.Unmeasured
			}
		}
		return s
	}
	wantView := func(what string, want seen) {
		t.Helper()
		if diff := cmp.Diff(want, observe()); diff != "" {
			t.Errorf("%s: %s", what, diff)
		}
	}
	wantView("when load is not used", seen{})
	n.Put(state.DatacenterKey, dynamic)
	all := seen{
		ha.Load{CPU: 2, MemoryMiB: 900}, ha.Load{CPU: 0.25, MemoryMiB: 600}, ha.Load{CPU: 1.5, MemoryMiB: 200}, true,
	}
	wantView("in mode dynamic", all)

	st, err := n.Member.Backend.HA.HAStatus(t.Context())
	testutil.Must(t, err)
	for i, l := range []ha.Load{all.N1, all.N2} {
		want := &api.HALoad{Measured: true, CPU: l.CPU, MemoryMiB: l.MemoryMiB, MaxMemoryMiB: int64(4096 * i)}
		if diff := cmp.Diff(want, st.Nodes[i].Load); diff != "" {
			t.Error(diff)
		}
	}

	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache, Unresponsive: "n2"}
	without2 := all
	without2.N2 = ha.Load{}
	wantView("an unresponsive node", without2)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}

	n.Put(model.LivePrefix+"n2", `{"boot_id":"b3","epoch":1,"seq":60000000}`)
	wantView("a rebooted node", without2)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b2","epoch":1,"seq":360000000}`)
	wantView("a node that has renewed for five minutes without a report", without2)
	n.Put(model.LivePrefix+"n2", `{"boot_id":"b2","epoch":1,"seq":60000000}`)
	n.Put(model.HALoadPrefix+"n2", `{`)
	wantView("an unreadable record", without2)
	if !n.Member.Manager.View().Quorate {
		t.Error("an unreadable load record blocks all decisions")
	}
	n.Put(model.HALoadPrefix+"n2", `{"boot_id":"b2","at":60000000,"rest":{"cpu":0.25,"mem":600}}`)
	wantView("again", all)

	n.Delete(model.GuestConfigKey("n1", 100))
	n.Put(model.GuestConfigKey("n2", 100), "memory: 256\n")
	all.N1, all.N2 = ha.Load{CPU: 0.5, MemoryMiB: 700}, ha.Load{CPU: 1.75, MemoryMiB: 800}
	wantView("a migrated guest", all)
}

// balancedCluster is three nodes with four CPUs and 8 GiB each, in which the manager's migrations are simulated.
type balancedCluster struct {
	*agenttest.Node
	machines  map[string]*fakeMachine
	s         ha.State
	now       time.Duration
	moves     []string // "vm:100 n1 n2"
	migrating map[model.VMID]string
	arrives   map[model.VMID]time.Duration
}

// startCluster creates the given HA resources, by node.
func startCluster(t testing.TB, on map[string][]model.VMID) *balancedCluster {
	t.Helper()
	n := agenttest.NewNode(t)
	n.Storage("nas", "\tshared 1\n")
	n.Put(state.DatacenterKey, "crs: ha=dynamic,ha-auto-rebalance=1\n")
	n.Put(model.ManagerKey, `{"node":"n1","term":1}`)
	n.Member.Manager.Liveness = agenttest.AllOnline{Cache: n.Member.Cache}
	r := &balancedCluster{
		Node: n, machines: map[string]*fakeMachine{}, s: ha.New("n1", n.Member.Manager.Params), now: time.Hour,
		migrating: map[model.VMID]string{}, arrives: map[model.VMID]time.Duration{},
	}
	resources := ""
	for i, name := range []string{"n1", "n2", "n3"} {
		n.Put(model.NodePrefix+name,
			string(state.MustJSON(model.Node{Name: name, ID: i + 1, Votes: 1, CPUs: 4, MemoryMiB: 8192})))
		r.machines[name] = measuredNode(n, name)
		for _, id := range on[name] {
			n.Put(model.GuestConfigKey(name, id), "memory: 1024\ncores: 4\nvirtio0: nas:"+id.String()+"/a.raw\n")
			n.Put(model.HAStatusPrefix+id.SID(), string(state.MustJSON(ha.Status{State: ha.StatusStarted, Node: name})))
			resources += "vm: " + id.String() + "\n\tstate started\n\n"
		}
	}
	n.Put(state.HAResourcesKey, resources)
	return r
}

// run advances time. use returns a guest's current CPU usage.
func (r *balancedCluster) run(d time.Duration, use func(model.VMID) float64) {
	r.T.Helper()
	for end := r.now + d; r.now < end; {
		r.now += load.Interval
		r.finishMigrations()
		on := map[string]map[model.VMID]float64{}
		for _, f := range state.GuestsIn(r.Member.Cache.Snapshot()) {
			if on[f.Node] == nil {
				on[f.Node] = map[model.VMID]float64{}
			}
			on[f.Node][f.ID] = use(f.ID)
		}
		for name, m := range r.machines {
			m.pass(0.05, on[name])
			if r.now%time.Minute == load.Interval {
				agenttest.PutKey(r.T, r.Other, model.LivePrefix+name,
					string(state.MustJSON(model.Live{BootID: m.l.BootID, Epoch: 1, Seq: uint64(m.now.Microseconds())})))
			}
			m.l.Update(r.T.Context())
		}
		r.Sync()
		var actions []ha.Action
		r.s, actions = r.s.Step(r.now, r.Member.Manager.View())
		for _, a := range actions {
			r.do(a)
		}
	}
}

// do executes an action. A migration takes ten seconds.
func (r *balancedCluster) do(a ha.Action) {
	r.T.Helper()
	if _, ok := a.(ha.Wake); ok {
		return
	}
	st, ok := a.(ha.SetStatus)
	if !ok || st.Status.State != ha.StatusMigrate {
		r.T.Fatalf("unexpected action %T: %s", a, a.Why())
	}
	rev, err := r.Member.Manager.Do(r.T.Context(), a)
	testutil.Must(r.T, err)
	r.Sync()
	r.s, _ = r.s.Step(r.now, ha.ActionDone{Action: a, Revision: rev})
	r.moves = append(r.moves, fmt.Sprintf("%s %s %s", st.VMID.SID(), st.Status.Node, st.Status.Target))
	r.migrating[st.VMID], r.arrives[st.VMID] = st.Status.Target, r.now+10*time.Second
}

func (r *balancedCluster) finishMigrations() {
	r.T.Helper()
	for id, to := range r.migrating {
		if r.now < r.arrives[id] {
			continue
		}
		delete(r.migrating, id)
		from, file := r.where(id)
		_, err := r.Other.Txn(r.T.Context(), store.Txn{
			If: []store.Cond{
				{Key: model.GuestConfigKey(from, id), Revision: file.ModRevision}, {Key: model.GuestConfigKey(to, id)},
			},
			Then: []store.Op{
				store.Delete(model.GuestConfigKey(from, id)), store.Put(model.GuestConfigKey(to, id), file.Value),
			},
		})
		testutil.Must(r.T, err)
		r.Put(model.HAStatusPrefix+id.SID(), string(state.MustJSON(ha.Status{State: ha.StatusStarted, Node: to})))
	}
}

func (r *balancedCluster) where(id model.VMID) (string, store.KV) {
	for kv := range r.Member.Cache.Snapshot().All(model.ConfigPrefix + "nodes/") {
		if node, got, ok := model.ParseGuestConfigKey(kv.Key); ok && got == id {
			return node, kv
		}
	}
	r.T.Fatalf("guest %s has no configuration", id)
	return "", store.KV{}
}

func TestBalancerMovesBusyGuestWithoutOscillating(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seed := testutil.Seed(t)
		t.Logf("seed %d", seed)
		noise := rand.New(rand.NewPCG(seed, 0))
		r := startCluster(t, map[string][]model.VMID{"n1": {100, 101}, "n2": {102}, "n3": {103}})
		busy := map[model.VMID]float64{100: 2, 101: 1, 102: 0.8, 103: 1.4}
		noisy := func(id model.VMID) float64 { return busy[id] * (0.7 + 0.6*noise.Float64()) }
		r.run(50*time.Second, noisy)
		if len(r.moves) > 0 {
			t.Errorf("migrations before the imbalance persisted: %v", r.moves)
		}
		r.run(time.Hour, noisy)
		if diff := cmp.Diff([]string{"vm:101 n1 n2"}, r.moves); diff != "" {
			t.Error(diff)
		}
	})
}

func TestBalancerMovesNothingInIdleCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		seed := testutil.Seed(t)
		t.Logf("seed %d", seed)
		noise := rand.New(rand.NewPCG(seed, 0))
		r := startCluster(t, map[string][]model.VMID{"n1": {100, 101}, "n2": {102}, "n3": {103}})
		spikes := map[model.VMID]int{}
		r.run(time.Hour, func(id model.VMID) float64 { // an occasional job of 15 seconds
			if spikes[id]--; noise.IntN(120) == 0 {
				spikes[id] = 3
			}
			if spikes[id] > 0 {
				return 1
			}
			return 0.02 * noise.Float64()
		})
		if len(r.moves) > 0 {
			t.Errorf("unnecessary migrations: %v", r.moves)
		}
	})
}

// The run directory is in the node's memory.
func TestSerialLogSizeIsLimited(t *testing.T) {
	n := agenttest.NewNode(t)
	spec := qemu.Spec{VMID: 100, RunDir: n.Paths.QEMURun(), Serials: []string{"socket"}}
	n.AddRunningVM(spec)
	testutil.Must(t, os.WriteFile(spec.SerialLog(0), make([]byte, 12<<20), 0o600))
	m := measuredNode(n, "n1")
	m.l.Processes = n.Member.Processes
	m.l.Update(t.Context())
	var st unix.Stat_t
	testutil.Must(t, unix.Stat(spec.SerialLog(0), &st))
	if st.Blocks*512 > 8<<20 {
		t.Errorf("the log takes %d bytes", st.Blocks*512)
	}
}
