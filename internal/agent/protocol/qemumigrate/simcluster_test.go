package qemumigrate

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/migrate"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/vm/block"
	"sauh.dev/sauh/internal/vm/qmp"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

const (
	guest       model.VMID = 100
	nodeA                  = "n1" // the source
	nodeB                  = "n2" // the target
	managerNode            = "n3" // a third node, which never fails and runs the HA manager
)

// simCluster is a simulated cluster of three nodes with one guest. Like the real ones, its agents (the per-node
// daemons) recover interrupted migrations and start an owned guest that has no process. The third node fences
// unresponsive nodes.
type simCluster struct {
	t            *testing.T
	qemus        *qmptest.Cluster
	cluster      *mem.Cluster
	nodes        map[string]*machine
	managerStore *mem.Store
	wg           sync.WaitGroup
	ctx          context.Context
	end          context.CancelFunc
	result       chan error

	multipathErr map[string]error // by node

	mu          sync.Mutex
	points      []string // what happened, in order
	at          string   // where the fault is injected: a point and its number
	inject      func()
	injected    bool
	count       map[string]int
	boots       int
	lines       []string
	partitioned bool
	config      migrate.Config
	conf        string // the guest's initial configuration
	disks       []Disk // the guest's local disks
	content     map[string][]byte
	// progress is SourceDeps.Progress. It may be nil.
	progress func(model.Progress, []model.MigrationRound)
}

// machine is a node: its processes outlive its agent.
type machine struct {
	w      *simCluster
	name   string
	store  *mem.Store
	states *memStates
	busy   atomic.Bool // its QEMU accepts no connection

	// Guarded by w.mu.
	off        bool
	isolatedAt time.Time // when it lost contact with the store, or zero
	procs      []*process
	agent      *agent
}

type process struct {
	*qmptest.QEMU
	node *machine
	// stale is set on a target until RefreshImages. Guarded by w.mu.
	stale bool
}

// agent is one run of a node's agent.
type agent struct {
	m      *machine
	ctx    context.Context
	cancel context.CancelCauseFunc
	target *Target
	claims Claims

	// Guarded by w.mu.
	dead  bool
	conns []net.Conn
}

func newSimCluster(t *testing.T) *simCluster {
	w := &simCluster{
		t: t, qemus: qmptest.NewCluster(), cluster: mem.New(), nodes: map[string]*machine{}, count: map[string]int{},
		result: make(chan error, 1), config: migrate.Defaults(), conf: "name: probe\n",
	}
	w.ctx, w.end = context.WithCancel(context.Background())
	w.managerStore = w.cluster.Open(managerNode)
	for _, name := range []string{nodeA, nodeB, managerNode} {
		w.put(model.LivePrefix+name, model.Live{Epoch: 1})
	}
	w.putRaw(model.GuestConfigKey(nodeA, guest), w.conf)
	w.put(model.ProtectedPrefix+guest.String(), model.Protected{Node: nodeA})
	for _, name := range []string{nodeA, nodeB} {
		w.nodes[name] = &machine{w: w, name: name, store: w.cluster.Open(name), states: &memStates{}}
	}
	w.nodes[nodeA].boot()
	w.qemus.SetHook(func(q *qmptest.QEMU, point string) { w.point(q.Name + " " + point) })
	for _, m := range w.nodes {
		m.startAgent()
	}
	w.wg.Add(1)
	go w.manage()
	return w
}

func (w *simCluster) putRaw(key, value string) {
	w.t.Helper()
	kv, err := w.managerStore.Get(w.ctx, key, store.Linearizable)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		w.t.Fatal(err)
	}
	_, err = w.managerStore.Txn(w.ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: kv.ModRevision}},
		Then: []store.Op{store.Put(key, []byte(value))},
	})
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *simCluster) put(key string, v any) {
	b, err := json.Marshal(v)
	if err != nil {
		w.t.Fatal(err)
	}
	w.putRaw(key, string(b))
}

// point marks a place where a fault can be injected.
func (w *simCluster) point(name string) {
	w.mu.Lock()
	w.count[name]++
	id := fmt.Sprintf("%s #%d", name, w.count[name])
	w.points = append(w.points, id)
	inject := w.inject
	if id != w.at || w.injected || inject == nil {
		inject = nil
	} else {
		w.injected = true
	}
	w.mu.Unlock()
	if inject != nil {
		inject()
	}
}

// boot starts the guest on m with fresh memory.
func (m *machine) boot() {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	m.w.boots++
	m.procs = append(m.procs, &process{QEMU: m.w.qemus.Start(m.name), node: m})
}

// process returns the guest's live process on the node.
func (m *machine) process() *process {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	for _, p := range m.procs {
		if p.Status() != "" {
			return p
		}
	}
	return nil
}

func (m *machine) startAgent() {
	a := &agent{m: m}
	a.ctx, a.cancel = context.WithCancelCause(m.w.ctx)
	a.target = NewTarget(a.targetDeps())
	m.w.mu.Lock()
	m.agent = a
	m.w.mu.Unlock()
	m.w.wg.Add(1)
	go a.work()
}

// kill ends the agent at once: from now on nothing it does has an effect.
func (a *agent) kill() {
	a.m.w.mu.Lock()
	defer a.m.w.mu.Unlock()
	if a.dead {
		return
	}
	a.dead = true
	a.cancel(ErrAbandoned)
	for _, c := range a.conns {
		_ = c.Close()
	}
	a.m.w.wg.Go(func() {
		a.target.Close()
	})
}

func (a *agent) isDead() bool {
	a.m.w.mu.Lock()
	defer a.m.w.mu.Unlock()
	return a.dead
}

// work is the level-triggered part of an agent: recover first, then start what should run.
func (a *agent) work() {
	defer a.m.w.wg.Done()
	for a.ctx.Err() == nil {
		a.recover()
		a.startMissing()
		wait.Sleep(a.ctx, 500*time.Millisecond)
	}
}

func (a *agent) recover() {
	_, err := a.target.Recover(a.ctx, guest)
	if err != nil && !errors.Is(err, model.ErrNotFound) && !errors.Is(err, model.ErrBusy) && a.ctx.Err() == nil {
		a.m.w.logf("%s recover: %v", a.m.name, err)
	}
}

func (a *agent) startMissing() {
	free, err := a.claims.Claim(guest)
	if err != nil {
		return
	}
	defer free()
	_, err = a.m.store.Get(a.ctx, intentKey(guest), store.Linearizable)
	if !errors.Is(err, store.ErrNotFound) {
		return
	}
	if _, err := a.m.store.Get(a.ctx, model.GuestConfigKey(a.m.name, guest), store.Linearizable); err != nil {
		return
	}
	if !a.isDead() && a.m.process() == nil {
		a.m.boot()
	}
}

func (w *simCluster) logf(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lines = append(w.lines, fmt.Sprintf(format, args...))
}

// agentStore is the agent's view of the store. It has fault points, and fails once the agent is dead.
type agentStore struct {
	store.Store
	a *agent
}

var errDead = errors.New("the agent is dead")

func (g agentStore) Get(ctx context.Context, key string, r store.Read) (store.KV, error) {
	if g.a.isDead() {
		return store.KV{}, errDead
	}
	return g.Store.Get(ctx, key, r)
}

func (g agentStore) Txn(ctx context.Context, t store.Txn) (int64, error) {
	g.a.m.w.point(g.a.m.name + " txn")
	if g.a.isDead() {
		return 0, errDead
	}
	rev, err := g.Store.Txn(ctx, t)
	g.a.m.w.point(g.a.m.name + " txn answer")
	if g.a.isDead() {
		return 0, errDead
	}
	return rev, err
}

// handle is a process as an agent holds it.
type handle struct {
	p    *process
	a    *agent
	conn *qmp.Conn
}

func (h *handle) QMP() *qmp.Conn { return h.conn }

func (h *handle) PutKeys(context.Context, string) (string, error) { return "/keys", nil }

func (h *handle) PutDiskKeys(context.Context, string) (string, error) { return "/diskkeys", nil }

func (h *handle) Listen(context.Context, string, string) (string, error) { return h.p.Socket(), nil }

func (h *handle) Accept(context.Context, string, string, []string) ([]string, error) {
	return []string{h.p.Socket()}, nil
}

func (h *handle) Connect(_ context.Context, _, _ string, addresses []string) error {
	h.p.Tunnel(addresses[0])
	return nil
}

func (h *handle) DropKeys(context.Context) error { return nil }

func (h *handle) RefreshImages(context.Context) error {
	if h.a.isDead() {
		return errDead
	}
	w := h.a.m.w
	if running := w.qemus.Running(); h.p.isStale() && slices.Contains(running, nodeA) && w.booted() == 1 {
		w.t.Errorf("%s refreshed its images while the guest ran on %q", h.a.m.name, running)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	h.p.stale = false
	return nil
}

func (p *process) isStale() bool {
	p.node.w.mu.Lock()
	defer p.node.w.mu.Unlock()
	return p.stale
}

func (h *handle) CopyChanges(context.Context, block.Changes) error {
	if h.a.isDead() || !h.p.CatchUp() {
		return errDead
	}
	return nil
}

// The simulated QEMU has no Unix sockets. It cannot tell a relay from the network, whose faults are injected.
func (h *handle) SendThroughRelay(context.Context, string, string, migrate.Stream) (string, int, error) {
	return "", 0, errors.ErrUnsupported
}

func (h *handle) ReceiveThroughRelay(context.Context, string, string, migrate.Stream) (string, string, error) {
	return "", "", errors.ErrUnsupported
}

func (h *handle) WithUserfaultfd(f func() error) error { return f() }

func (h *handle) Disconnect(context.Context) {}

func (h *handle) Destroy(context.Context) error {
	if h.a.isDead() {
		return errDead
	}
	h.p.Die()
	return nil
}

func (a *agent) hold(ctx context.Context, p *process) (QEMU, error) {
	raw := p.Pipe()
	a.m.w.mu.Lock()
	dead := a.dead
	a.conns = append(a.conns, raw)
	a.m.w.mu.Unlock()
	if dead {
		_ = raw.Close()
		return nil, errDead
	}
	conn, err := qmp.NewConn(ctx, raw)
	if err != nil {
		return nil, err
	}
	return &handle{p, a, conn}, nil
}

func (a *agent) deps() Deps {
	return Deps{
		Node: a.m.name, Store: agentStore{a.m.store, a}, States: agentStates{a}, Claims: &a.claims,
		Config:         a.m.w.config,
		CheckMultipath: func() error { return a.m.w.multipathErr[a.m.name] },
		Log:            func(_ model.VMID, line string) { a.m.w.logf("%s %s", a.m.name, line) },
		Find: func(ctx context.Context, _ model.VMID) (QEMU, error) {
			if p := a.m.process(); p != nil && a.m.busy.Load() {
				return nil, model.ErrUnavailable
			} else if p != nil {
				return a.hold(ctx, p)
			}
			return nil, model.ErrNotFound
		},
	}
}

// startIncoming returns nil if the agent is dead: a node that has just lost its power starts nothing.
func (a *agent) startIncoming() *process {
	a.m.w.mu.Lock()
	defer a.m.w.mu.Unlock()
	if a.dead {
		return nil
	}
	p := &process{QEMU: a.m.w.qemus.StartIncoming(a.m.name), node: a.m, stale: true}
	a.m.procs = append(a.m.procs, p)
	return p
}

func (a *agent) targetDeps() TargetDeps {
	return TargetDeps{
		Deps: a.deps(), Listen: []string{"10.10.2.2", "10.10.1.2"}, Peer: func(string) Peer { return peer{a.m.w} },
		Start: func(ctx context.Context, r StartRequest) (QEMU, error) {
			a.m.w.point(a.m.name + " start")
			if a.isDead() || !r.Protected || string(r.Config) != a.m.w.conf || string(r.Machine) != "as it runs" {
				return nil, errDead
			}
			p := a.startIncoming()
			if p == nil {
				return nil, errDead
			}
			q, err := a.hold(ctx, p)
			if err != nil && !a.isDead() {
				p.Die()
			}
			return q, err
		},
		Protect: func(context.Context, model.VMID) error { return nil },
		Allocate: func(
			_ context.Context, _ model.VMID, disks []Disk, content map[string][]byte,
		) (map[string]string, error) {
			a.m.w.point(a.m.name + " allocate")
			if a.isDead() || !maps.EqualFunc(content, a.m.w.content, bytes.Equal) {
				return nil, errDead
			}
			return map[string]string{disks[0].Volume: "fast:100/vm-100-disk-7.raw"}, nil
		},
	}
}

// send copies an unused volume to the target.
func (a *agent) send(ctx context.Context, _ Disk) (string, error) {
	a.m.w.point("send")
	if _, err := (peer{a.m.w}).reach(); err != nil {
		return "", err
	}
	return "fast:100/vm-100-disk-7.raw", ctx.Err()
}

// peer calls the target's current agent.
type peer struct{ w *simCluster }

func (p peer) reach() (*Target, error) {
	p.w.mu.Lock()
	defer p.w.mu.Unlock()
	a := p.w.nodes[nodeB].agent
	if p.w.partitioned || a.dead {
		return nil, model.Errorf(model.ErrUnavailable, "node %s does not answer", nodeB)
	}
	return a.target, nil
}

func (p peer) Prepare(ctx context.Context, r PrepareRequest) (PrepareResponse, error) {
	p.w.point("prepare")
	t, err := p.reach()
	if err != nil {
		return PrepareResponse{}, err
	}
	reply, err := t.Prepare(ctx, r)
	p.w.point("prepare answer")
	if _, unreachable := p.reach(); unreachable != nil {
		return PrepareResponse{}, unreachable
	}
	return reply, err
}

func (p peer) Confirm(ctx context.Context, r ConfirmRequest) error {
	p.w.point("confirm")
	t, err := p.reach()
	if err != nil {
		return err
	}
	return t.Confirm(ctx, r)
}

func (p peer) Busy(ctx context.Context, r BusyRequest) (bool, error) {
	t, err := p.reach()
	if err != nil {
		return false, err
	}
	return t.Busy(ctx, r)
}

func (p peer) Abort(ctx context.Context, r AbortRequest) error {
	t, err := p.reach()
	if err != nil {
		return err
	}
	return t.Abort(ctx, r)
}

// migrate makes the source's current agent migrate the guest.
func (w *simCluster) migrate(ctx context.Context) {
	m := w.nodes[nodeA]
	w.mu.Lock()
	a := m.agent
	w.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	unlink := context.AfterFunc(a.ctx, cancel)
	w.wg.Go(func() {
		defer unlink()
		d := SourceDeps{Deps: a.deps(), Peer: peer{w}, Stopping: a.ctx, Send: a.send, Progress: w.progress}
		if len(w.disks) > 0 && w.disks[0].Since != "" {
			if q, err := d.Find(ctx, guest); err == nil {
				_ = TrackWrites(ctx, q, w.disks) // the fault under test may make it fail
			}
		}
		r := Request{
			VMID: guest, Target: nodeB, Task: "UPID:1", Machine: []byte("as it runs"), Disks: w.disks,
			Content: w.content,
		}
		err := Source(ctx, d, r)
		for errors.Is(err, model.ErrBusy) && wait.Sleep(ctx, time.Millisecond) {
			err = Source(ctx, d, r)
		}
		w.result <- err
	})
}

// manage is the HA manager on the third node. It fences unresponsive nodes and recovers their guest on a live one.
func (w *simCluster) manage() {
	defer w.wg.Done()
	for w.ctx.Err() == nil {
		wait.Sleep(w.ctx, 500*time.Millisecond)
		for _, name := range []string{nodeA, nodeB} {
			w.checkNode(name)
		}
	}
}

func (w *simCluster) checkNode(name string) {
	w.mu.Lock()
	isolatedAt := w.nodes[name].isolatedAt
	w.mu.Unlock()
	d := Deps{Node: managerNode, Store: w.managerStore}
	live, kv, err := getJSON[model.Live](w.ctx, d, model.LivePrefix+name, store.Linearizable)
	if err != nil {
		return
	}
	switch {
	case !isolatedAt.IsZero() && !live.Fenced && time.Since(isolatedAt) > 12*time.Second:
		w.write(kv, model.Live{Epoch: live.Epoch + 1, Fenced: true, By: managerNode})
	case !isolatedAt.IsZero() && live.Fenced:
		w.takeOver(d, name)
	case isolatedAt.IsZero() && live.Fenced:
		w.write(kv, model.Live{Epoch: live.Epoch}) // it is back and registers again
	}
}

func (w *simCluster) write(kv store.KV, v any) {
	b, _ := json.Marshal(v)
	_, _ = w.managerStore.Txn(w.ctx, store.Txn{
		If:   []store.Cond{{Key: kv.Key, Revision: kv.ModRevision}},
		Then: []store.Op{store.Put(kv.Key, b)},
	})
}

func (w *simCluster) takeOver(d Deps, from string) {
	if w.disks != nil {
		return // no other node could start it
	}
	to := nodeA
	if from == nodeA {
		to = nodeB
	}
	in, err := d.get(w.ctx, intentKey(guest), store.Linearizable)
	conf, err2 := d.get(w.ctx, model.GuestConfigKey(from, guest), store.Linearizable)
	if err != nil || err2 != nil || in.ModRevision != 0 || conf.ModRevision == 0 {
		return
	}
	_, _ = w.managerStore.Txn(w.ctx, store.Txn{
		If: []store.Cond{
			{Key: in.Key}, {Key: conf.Key, Revision: conf.ModRevision}, {Key: model.GuestConfigKey(to, guest)},
		},
		Then: []store.Op{store.Delete(conf.Key), store.Put(model.GuestConfigKey(to, guest), conf.Value)},
	})
}

// close stops the simulated cluster and waits for its goroutines.
func (w *simCluster) close() {
	w.qemus.SetHook(nil)
	for _, m := range w.nodes {
		m.currentAgent().kill()
	}
	w.end()
	w.qemus.Close()
	w.wg.Wait()
	for _, m := range w.nodes {
		_ = m.store.Close()
	}
	_ = w.managerStore.Close()
}

// verify checks the cluster's final state. reboots says whether the fault may cost the guest its memory.
func (w *simCluster) verify(reboots bool) error {
	if v := w.qemus.Violations(); len(v) > 0 {
		return fmt.Errorf("two writers: %q", v)
	}
	if r := w.qemus.Running(); len(r) != 1 {
		return fmt.Errorf("running at the end: %q, alive %q", r, w.qemus.Alive())
	}
	if a := w.qemus.Alive(); len(a) != 1 {
		return fmt.Errorf("processes left over: %q, running %q", a, w.qemus.Running())
	}
	if w.booted() > 1 && !reboots {
		return errors.New("the guest was rebooted")
	}
	if _, err := w.managerStore.Get(context.Background(), intentKey(guest),
		store.Local); !errors.Is(err, store.ErrNotFound) {
		return fmt.Errorf("the intent is left over: %w", err)
	}
	if h := w.qemus.MissingMemory(); len(h) > 0 {
		return fmt.Errorf("memory is permanently missing on %q", h)
	}
	owner := w.qemus.Running()[0]
	if w.nodes[owner].process().isStale() {
		return fmt.Errorf("the guest runs on %s without refreshed images", owner)
	}
	kv, err := w.managerStore.Get(context.Background(), model.GuestConfigKey(owner, guest), store.Local)
	if err != nil {
		return fmt.Errorf("the guest runs on %s and its configuration is elsewhere: %w", owner, err)
	}
	if want := map[string]string{
		nodeA: "local:100/vm-100-disk-0.raw", nodeB: "fast:100/vm-100-disk-7.raw",
	}[owner]; w.disks != nil && !strings.Contains(string(kv.Value), want) {
		return fmt.Errorf("the guest runs on %s and its configuration is %q", owner, kv.Value)
	}
	for name, m := range w.nodes {
		if n := m.states.list(); len(n) > 0 && !m.isOff() {
			return fmt.Errorf("a state file is left on %s: %v", name, n)
		}
	}
	return nil
}

// booted returns how often the guest has booted, including the first time.
func (w *simCluster) booted() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.boots
}

// injectAt runs f at a point.
func (w *simCluster) injectAt(point string, f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.count = map[string]int{}
	w.at, w.inject = point, f
}

// logged reports whether a line of the log contains text.
func (w *simCluster) logged(text string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.lines, func(l string) bool { return strings.Contains(l, text) })
}

func (m *machine) isOff() bool {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	return m.off
}

func (m *machine) currentAgent() *agent {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	return m.agent
}

// trace returns the history of the simulation, for the message of a failed test.
func (w *simCluster) trace() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return fmt.Sprintf("lab %q\nlog %q\npoints %q", w.qemus.Log(), w.lines, w.points[max(0, len(w.points)-60):])
}

// memStates is a StateStore in memory.
type memStates struct {
	mu sync.Mutex
	m  map[model.VMID]LocalState
}

func (n *memStates) Save(id model.VMID, local LocalState) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m == nil {
		n.m = map[model.VMID]LocalState{}
	}
	n.m[id] = local
	return nil
}

func (n *memStates) Load(id model.VMID) (LocalState, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	local, ok := n.m[id]
	if !ok {
		return LocalState{}, model.ErrNotFound
	}
	return local, nil
}

func (n *memStates) Remove(id model.VMID) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.m, id)
	return nil
}

func (n *memStates) list() []model.VMID {
	n.mu.Lock()
	defer n.mu.Unlock()
	var ids []model.VMID
	for id := range n.m {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

// agentStates is a node's StateStore as one run of its agent sees it.
type agentStates struct{ a *agent }

func (n agentStates) Save(id model.VMID, local LocalState) error {
	if n.a.isDead() {
		return errDead
	}
	return n.a.m.states.Save(id, local)
}

func (n agentStates) Load(id model.VMID) (LocalState, error) {
	if n.a.isDead() {
		return LocalState{}, errDead
	}
	return n.a.m.states.Load(id)
}

func (n agentStates) Remove(id model.VMID) error {
	if n.a.isDead() {
		return errDead
	}
	return n.a.m.states.Remove(id)
}
