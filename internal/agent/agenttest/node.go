package agenttest

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
	"uuid"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/guests/membership"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/host/vnet"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// Store is an in-memory replacement for etcd, with a member list and hooks for fault injection.
type Store struct {
	*mem.Store

	mu         sync.Mutex
	MemberList []etcd.Member
	removeErr  error
	nextID     int
	noQuorum   bool
	AddLost    bool  // AddLearner takes effect, but returns addErr
	addErr     error // returned by AddLearner
	// called before each transaction; an error fails the transaction
	beforeTxn func(store.Txn) error
	NextWatch func(ctx context.Context, from int64) chan store.Batch // replaces the next Watch
	Promoted  chan struct{}                                          // close it to let learners be promoted
	// close it to simulate this node's removal by the others
	Removed chan struct{}
}

var _ membership.Store = (*Store)(nil)

func NewStore(c *mem.Cluster) *Store {
	return &Store{
		Store:      c.Open("n1"),
		MemberList: []etcd.Member{{ID: "1", Name: "n1", PeerURLs: []string{"https://10.0.0.1:2380"}}},
		nextID:     2, Promoted: make(chan struct{}),
	}
}

func (s *Store) Txn(ctx context.Context, t store.Txn) (int64, error) {
	s.mu.Lock()
	before := s.beforeTxn
	s.mu.Unlock()
	if holds := len(t.Then) == 1 && strings.HasPrefix(t.Then[0].Key, model.StorageUsePrefix); before != nil && !holds {
		if err := before(withoutAudit(t)); err != nil {
			return 0, err
		}
	}
	return s.Store.Txn(ctx, t)
}

func withoutAudit(t store.Txn) store.Txn {
	if n := len(t.Then); n > 0 && strings.HasPrefix(t.Then[n-1].Key, audit.Prefix) {
		t.If, t.Then = t.If[:len(t.If)-1], t.Then[:n-1]
	}
	return t
}

// OnTxn calls f before each transaction, except those that only record which storages are in use
// (storages.Service.Hold). f does not see the transaction's entry in the audit trail.
func (s *Store) OnTxn(f func(store.Txn) error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.beforeTxn = f
}

func (s *Store) Watch(ctx context.Context, prefix string, from int64) <-chan store.Batch {
	s.mu.Lock()
	w := s.NextWatch
	s.NextWatch = nil
	s.mu.Unlock()
	if w != nil {
		return w(ctx, from)
	}
	return s.Store.Watch(ctx, prefix, from)
}

func (s *Store) Quorate() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !s.noQuorum
}

func (s *Store) SetQuorate(ok bool) {
	s.SetQuorum(ok)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.noQuorum = !ok
}

func (s *Store) LeaderName() string { return "n1" }

func (s *Store) TransferLeadership(context.Context) error { return nil }

func (s *Store) Done() <-chan struct{} { return s.Removed }

func (s *Store) Err() error { return etcd.ErrRemoved } // only called after Done is closed

func (s *Store) MemberID() string { return "1" }

func (s *Store) Members(context.Context) ([]etcd.Member, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]etcd.Member(nil), s.MemberList...), nil
}

func (s *Store) AddLearner(_ context.Context, _ string, urls []string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.addErr != nil && !s.AddLost {
		return "", s.addErr
	}
	id := strconv.Itoa(s.nextID)
	s.nextID++
	s.MemberList = append(s.MemberList, etcd.Member{ID: id, PeerURLs: urls, Learner: true})
	if s.AddLost {
		return "", s.addErr
	}
	return id, nil
}

func (s *Store) SetAddErr(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addErr = err
}

func (s *Store) Promote(ctx context.Context, id string) error {
	select {
	case <-s.Promoted:
	case <-ctx.Done():
		return ctx.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.MemberList {
		if s.MemberList[i].ID == id {
			s.MemberList[i].Learner = false
		}
	}
	return nil
}

// FailRemove makes RemoveMember fail with err, or work again with nil.
func (s *Store) FailRemove(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeErr = err
}

func (s *Store) RemoveMember(_ context.Context, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.removeErr != nil {
		return s.removeErr
	}
	for i := range s.MemberList {
		if s.MemberList[i].ID == id {
			s.MemberList = append(s.MemberList[:i:i], s.MemberList[i+1:]...)
			return nil
		}
	}
	return nil
}

// Node is the agent of n1, the only member of a cluster with an in-memory store.
type Node struct {
	T       testing.TB
	Agent   *agent.Agent
	Member  *agent.Member
	Store   *Store
	Cluster *mem.Cluster
	Other   otherView // another node's view of the same store
	Paths   nodeconfig.Paths
	Closed  bool
	Lease   *HeldLease
	CA      certs.Pair
}

// otherView is another node's handle on the store.
type otherView interface {
	store.Store
	Close() error
}

// testLease renews often, and outlasts every test: on a slow machine no lease expires and no node becomes suspect.
func testLease() lease.Params {
	return lease.Params{
		Lease: time.Hour, Renew: 20 * time.Millisecond, Watchdog: time.Minute,
		FreezeMargin: time.Minute, InFlight: 100 * time.Millisecond, ClockErrorPPM: 1000,
	}
}

// NewAgentAt creates an agent in a temporary directory whose path is short enough for unix sockets.
func NewAgentAt(t testing.TB) *agent.Agent {
	t.Helper()
	dir, err := os.MkdirTemp("", "sauh")
	testutil.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	p := nodeconfig.Paths{
		Config: filepath.Join(dir, "agent.json"), State: filepath.Join(dir, "state"), Run: filepath.Join(dir, "run"),
		CgroupRoot: filepath.Join(dir, "cg"),
	}
	testutil.Must(t,
		os.WriteFile(p.Config, []byte(`{"node":"n1","mgmt":"10.0.0.1","cluster":"10.0.1.1","bridge":"vmbr0"}`), 0o600))
	a, err := agent.New(t.Context(), agent.Options{
		Paths: p, Lease: testLease(), Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	})
	testutil.Must(t, err)
	a.Host.SetVersion("10.0.13", nil)
	a.Host.SetProbed(qemu.Accel{Name: qemu.TCG}, qemu.Host{}, nil)
	t.Cleanup(func() { a.Tasks.Stop(errors.New("the test ends")) })
	return a
}

func NewNode(t testing.TB) *Node {
	t.Helper()
	return newNodeOf(t, NewAgentAt(t))
}

func newNodeOf(t testing.TB, a *agent.Agent) *Node {
	t.Helper()
	c := mem.New()
	n := &Node{T: t, Agent: a, Store: NewStore(c), Cluster: c, Other: c.Open("n2"), Paths: a.Opts.Paths}
	n.Bootstrap(n.Store)
	return n
}

// Bootstrap makes the node the first member of a cluster with this store.
func (n *Node) Bootstrap(st membership.Store) {
	n.T.Helper()
	ca, err := certs.NewCA("test", time.Now())
	testutil.Must(n.T, err)
	n.CA = ca
	n.Member = NewTestMember(n.Agent, st, certs.Fingerprint(ca.Cert))
	// the other nodes are only records
	n.Member.Membership.Responds = func(context.Context, string) bool { return true }
	n.HoldLease()
	n.T.Cleanup(n.Close)
	testutil.Must(n.T, n.Member.Membership.Bootstrap(n.T.Context(), n.Member.Cluster,
		model.Node{Name: "n1", ID: 1, Votes: 1, Mgmt: "10.0.0.1", Cluster: "10.0.1.1"}, ca))
	n.StartCache()
}

// HoldLease makes the node's components read the lease through n.Lease, so that a test can override it.
func (n *Node) HoldLease() {
	m := n.Member
	n.Lease = &HeldLease{Real: m.Liveness}
	m.Protector.Lease, m.Worker.Lease, m.MigrationTarget.Lease, m.Failovers.Lease = n.Lease, n.Lease, n.Lease, n.Lease
}

// StartCache starts the node's store cache, and makes the node a member.
func (n *Node) StartCache() {
	n.Member.Routines.Go(func() { n.Member.Cache.Run(n.Member.Ctx) })
	<-n.Member.Cache.Loaded()
	n.Agent.Current.Store(n.Member)
}

func NewTestMember(a *agent.Agent, st membership.Store, fingerprint string) *agent.Member {
	m := agent.NewMember(agent.Identity{
		Name: "n1", Cluster: model.Cluster{Name: "test", UUID: uuid.New().String()}, CAFingerprint: fingerprint,
	}, a.Log)
	m.Wire(a, st, a.Opts.Lease)
	// The machine's own network stays as it is.
	m.GuestNetworks.Set = func(context.Context, vnet.Spec) map[string]error { return nil }
	return m
}

// Close ends the membership, and is also called at the test's end.
func (n *Node) Close() {
	if !n.Closed {
		n.Closed = true
		n.Agent.Tasks.Stop(errors.New("the test ends"))
		n.Member.Close()
		_ = n.Other.Close()
	}
}

// Put writes a key unconditionally, and waits until the store cache has it.
func (n *Node) Put(key, value string) int64 {
	n.T.Helper()
	rev := PutKey(n.T, n.Other, key, value)
	n.Sync()
	return rev
}

func PutKey(t testing.TB, st store.Store, key, value string) int64 {
	t.Helper()
	kv, err := st.Get(t.Context(), key, store.Linearizable)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		t.Fatal(err)
	}
	txn := store.Txn{
		If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Put(key, []byte(value))},
	}
	// without this record, the file would not count as a container's
	if node, id, ok := model.ParseGuestConfigKey(key); ok && model.KindOfKey(key) == model.CT {
		number := model.VMIDPrefix + id.String()
		if _, err := st.Get(t.Context(), number, store.Linearizable); errors.Is(err, store.ErrNotFound) {
			txn.If = append(txn.If, store.Cond{Key: number})
			txn.Then = append(txn.Then, store.Put(number, model.CT.VMIDRecord(node)))
		}
	}
	rev, err := st.Txn(t.Context(), txn)
	testutil.Must(t, err)
	return rev
}

func (n *Node) Delete(key string) {
	n.T.Helper()
	kv, err := n.Other.Get(n.T.Context(), key, store.Linearizable)
	testutil.Must(n.T, err)
	_, err = n.Other.Txn(n.T.Context(), store.Txn{
		If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(key)},
	})
	testutil.Must(n.T, err)
	n.Sync()
}

// Sync waits until the store cache is up to date.
func (n *Node) Sync() {
	n.T.Helper()
	_, want, err := n.Other.List(n.T.Context(), "none/", store.Linearizable)
	testutil.Must(n.T, err)
	testutil.Eventually(n.T, "the store cache is current", func() bool {
		return n.Member.Cache.Snapshot().Revision() >= want
	})
}

// Get returns a key's value, "" if there is none.
func (n *Node) Get(key string) string {
	n.T.Helper()
	kv, err := n.Other.Get(n.T.Context(), key, store.Linearizable)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		n.T.Fatal(err)
	}
	return string(kv.Value)
}

// dump is the store's content, without the audit trail, and its members.
type dump struct {
	Keys    map[string]string
	Members []etcd.Member
}

func (n *Node) Dump() dump {
	n.T.Helper()
	kvs, _, err := n.Other.List(n.T.Context(), "", store.Linearizable)
	testutil.Must(n.T, err)
	d := dump{Keys: map[string]string{}}
	for _, kv := range kvs {
		if !strings.HasPrefix(kv.Key, audit.Prefix) {
			d.Keys[kv.Key] = string(kv.Value)
		}
	}
	d.Members, err = n.Store.Members(n.T.Context())
	testutil.Must(n.T, err)
	return d
}

// Storage adds a directory storage, and returns its temporary directory.
func (n *Node) Storage(name, more string) (dir string) {
	n.T.Helper()
	dir = n.T.TempDir()
	n.Put(state.StorageCfgKey, n.Get(state.StorageCfgKey)+"dir: "+name+"\n\tpath "+dir+"\n\tcontent images\n"+more+"\n")
	return dir
}

// SetEpoch gives the node a lease that lasts for the test, in the given epoch (the counter that rises each time a node
// is fenced).
func (n *Node) SetEpoch(epoch uint64) {
	*n.Lease = HeldLease{epoch: epoch, held: true, Real: n.Member.Liveness}
}

// HeldLease passes the node's real lease through until a test overrides it.
type HeldLease struct {
	Real  guest.Lease
	epoch uint64
	held  bool
}

// Valid implements guest.Lease.
func (l *HeldLease) Valid() (uint64, bool) {
	if l.held {
		return l.epoch, true
	}
	return l.Real.Valid()
}

// AddRunning marks the guest as running on this node until the returned function is called.
func (n *Node) AddRunning(id model.VMID) (ended func()) {
	n.Member.Processes.Set(id, qemuvm.NewVM(&qemu.Process{}, false, n.Member.Log).Entry)
	ended = func() {
		n.Member.Processes.Set(id, nil)
	}
	n.T.Cleanup(ended)
	return ended
}

// FakeCgroup writes a file into a plain directory that stands in for a guest's cgroup, and returns its path.
func (n *Node) FakeCgroup(id, name, text string) string {
	n.T.Helper()
	dir := n.Paths.CgroupOf(id)
	testutil.Must(n.T, os.MkdirAll(dir, 0o700))
	testutil.Must(n.T, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	n.T.Cleanup(func() { _ = os.RemoveAll(dir) })
	return filepath.Join(dir, name)
}

// GuardCall is a request to the guard, the daemon that freezes HA-managed guests when the node's lease expires.
type GuardCall struct {
	Op         string       `json:"op"`
	Epoch      uint64       `json:"epoch"`
	DeadlineNS int64        `json:"deadline_ns"`
	Group      *lease.Group `json:"group"`
	Name       string       `json:"name"`
}

// fakeGuard speaks the guard's protocol and records the requests, but enforces nothing.
type fakeGuard struct {
	mu       sync.Mutex
	requests []GuardCall             // all except status requests
	respond  func(c GuardCall) error // nil accepts every request
	status   guard.Status
}

// StartGuard serves the node's guard socket.
func (n *Node) StartGuard() *fakeGuard {
	n.T.Helper()
	g := &fakeGuard{}
	ln, err := net.Listen("unix", n.Paths.GuardSocket())
	testutil.Must(n.T, err)
	var wg sync.WaitGroup
	n.T.Cleanup(func() { n.Close(); ln.Close(); wg.Wait() })
	wg.Go(func() {
		for {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { defer conn.Close(); g.serve(conn) })
		}
	})
	return g
}

func (g *fakeGuard) serve(conn net.Conn) {
	in, out := bufio.NewScanner(conn), json.NewEncoder(conn)
	for in.Scan() {
		var c GuardCall
		if json.Unmarshal(in.Bytes(), &c) != nil {
			return
		}
		if out.Encode(g.handle(c)) != nil {
			return
		}
	}
}

func (g *fakeGuard) handle(c GuardCall) any {
	type response struct {
		OK     bool          `json:"ok"`
		Error  string        `json:"error,omitempty"`
		Kind   string        `json:"kind,omitempty"`
		Status *guard.Status `json:"status,omitempty"`
	}
	g.mu.Lock()
	respond, status := g.respond, g.status
	if c.Op != "status" {
		g.requests = append(g.requests, c)
	}
	g.mu.Unlock()
	if respond != nil {
		if err := respond(c); err != nil {
			return response{Error: err.Error(), Kind: model.KindOf(err)}
		}
	}
	if c.Op == "status" {
		return response{OK: true, Status: &status}
	}
	return response{OK: true}
}

func (g *fakeGuard) SetHandler(f func(GuardCall) error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.respond = f
}

// SetGroups sets the groups, that is, the cgroups of HA-managed guests, in the guard's status.
func (g *fakeGuard) SetGroups(groups ...lease.GroupStatus) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.status.Groups = groups
}

func (g *fakeGuard) Calls(ops ...string) []GuardCall {
	g.mu.Lock()
	defer g.mu.Unlock()
	var out []GuardCall
	for _, c := range g.requests {
		for _, op := range ops {
			if c.Op == op {
				out = append(out, c)
			}
		}
	}
	return out
}

// WaitForTasks waits for all tasks.
func (n *Node) WaitForTasks() {
	n.T.Helper()
	list, err := n.Agent.Tasks.ListTasks(n.T.Context())
	testutil.Must(n.T, err)
	for _, t := range list {
		_ = n.Agent.Tasks.Wait(n.T.Context(), t.UPID) // the task's result does not matter
	}
}

// RenewLease keeps renewing the node's lease until the test ends.
func (n *Node) RenewLease() {
	ctx, cancel := context.WithCancel(n.Member.Ctx)
	var wg sync.WaitGroup
	wg.Go(func() { n.Member.Liveness.Run(ctx) })
	n.T.Cleanup(func() { cancel(); wg.Wait() })
}

func (n *Node) Live() model.Live {
	n.T.Helper()
	var l model.Live
	if v := n.Get(model.LivePrefix + "n1"); v != "" {
		testutil.Must(n.T, json.Unmarshal([]byte(v), &l))
	}
	return l
}

// Fence fences the node as another node's HA manager would, despite concurrent renewals.
func (n *Node) Fence() model.Live {
	n.T.Helper()
	key := model.LivePrefix + "n1"
	for {
		kv, err := n.Other.Get(n.T.Context(), key, store.Linearizable)
		testutil.Must(n.T, err)
		var l model.Live
		testutil.Must(n.T, json.Unmarshal(kv.Value, &l))
		fenced := lease.Fence(l, "n2")
		_, err = n.Other.Txn(n.T.Context(), store.Txn{
			If:   []store.Cond{{Key: key, Revision: kv.ModRevision}},
			Then: []store.Op{store.Put(key, state.MustJSON(fenced))},
		})
		if !errors.Is(err, store.ErrConflict) {
			testutil.Must(n.T, err)
			return fenced
		}
	}
}

// Peers returns a peer client of the node that uses these TLS settings.
func (n *Node) Peers(config *tls.Config) *peer.Client {
	return peer.New(peer.Deps{
		Node: "n1", Log: n.Agent.Log, Cache: n.Member.Cache, Roster: n.Member.Roster, TLS: config,
	})
}

// UpdateMember implements membership.Store. Tests with this store never change addresses.
func (s *Store) UpdateMember(context.Context, string, []string) error { return errors.ErrUnsupported }
