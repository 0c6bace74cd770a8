package readdress_test

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/admin/readdress"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/ceph"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// environment is the state that n1, one of two nodes, depends on and changes.
type environment struct {
	Assigned, Certified, Forgotten, Redirected []string
	URLs                                       map[string][]string
	Restarts                                   int

	unreachable, offline, noQuorum, cephClients bool
	tasks                                       []model.Task
}

type node struct {
	store.Store
	*readdress.Service
	t     *testing.T
	paths nodeconfig.Paths
	cache *storecache.Cache
	stop  func()

	mu sync.Mutex
	w  environment
}

func newNode(t *testing.T) *node {
	dir := t.TempDir()
	n := &node{Store: mem.New().Open("n1"), t: t, stop: func() {}}
	n.paths = nodeconfig.Paths{State: dir, Config: filepath.Join(dir, "agent.json")}
	self := model.Node{Name: "n1", Mgmt: "10.0.1.1", Cluster: "10.0.2.1"}
	n.w = environment{
		Assigned: self.Addresses(), URLs: map[string][]string{"n1": etcd.PeerURLs(self.Addresses(), 0), "n2": nil},
	}
	n.put(model.NodePrefix+"n1", state.MustJSON(self))
	n.put(model.NodePrefix+"n2",
		state.MustJSON(model.Node{Name: "n2", Mgmt: "10.0.1.2", Cluster: "10.0.2.2", Aliases: "10.0.1.20"}))
	n.configure("10.0.1.1", -time.Hour)
	testutil.Must(t, nodeconfig.SaveJSON(n.paths.Membership(), nodeconfig.Membership{Node: self}))
	n.cache = storecache.New(n.Store, slog.New(slog.DiscardHandler), func([]store.Event) {})
	go n.cache.Run(t.Context())
	<-n.cache.Loaded()
	t.Cleanup(func() { n.stop() })
	n.start()
	return n
}

// configure writes agent.json, dated relative to member.json.
func (n *node) configure(mgmt string, age time.Duration) {
	text := `{"node": "n1", "mgmt": "` + mgmt + `", "cluster": "10.0.2.1", "bridge": "vmbr7"}`
	testutil.Must(n.t, os.WriteFile(n.paths.Config, []byte(text), 0o600))
	info, err := os.Stat(n.paths.Config)
	testutil.Must(n.t, err)
	testutil.Must(n.t, os.Chtimes(n.paths.Config, time.Time{}, info.ModTime().Add(age)))
}

func (n *node) put(key string, value []byte) {
	_, err := n.Txn(n.t.Context(), store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, value)}})
	testutil.Must(n.t, err)
	synctest.Wait()
}

// editEnv changes the environment, and returns a copy of it.
func (n *node) editEnv(change func(w *environment)) environment {
	n.mu.Lock()
	defer n.mu.Unlock()
	change(&n.w)
	return n.w
}

func (n *node) env() environment { return n.editEnv(func(*environment) {}) }

// start runs the service as a restarted agent would, until it has nothing left to do.
func (n *node) start() {
	n.stop()
	n.Service = readdress.New(readdress.Deps{
		Node: "n1", Paths: n.paths, Log: slog.New(slog.DiscardHandler), Store: n, Cache: n.cache, Machine: n,
		Online:  func(string) bool { return !n.env().offline },
		Tasks:   func(context.Context) ([]model.Task, error) { return n.env().tasks, nil },
		Certify: func(a []string) error { n.editEnv(func(w *environment) { w.Certified = a }); return nil },
		Redirect: func(_ string, a []string) error {
			n.editEnv(func(w *environment) { w.Redirected = a })
			return nil
		},
		CephClients: func(time.Time) bool { return n.env().cephClients },
		Restart:     func() { n.editEnv(func(w *environment) { w.Restarts++ }) },
	})
	ctx, cancel := context.WithCancel(n.t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { n.Run(ctx) })
	n.stop = func() { cancel(); wg.Wait() }
	time.Sleep(time.Minute)
}

func (n *node) Quorate() bool         { return !n.env().noQuorum }
func (n *node) Has(a netip.Addr) bool { return slices.Contains(n.env().Assigned, a.String()) }

func (n *node) Reaches(context.Context, netip.Addr, netip.Addr) bool { return !n.env().unreachable }

func (n *node) Forget(_ context.Context, a netip.Addr) error {
	n.editEnv(func(w *environment) { w.Forgotten = append(w.Forgotten, a.String()) })
	return nil
}

func (n *node) Members(context.Context) (all []etcd.Member, _ error) {
	n.editEnv(func(w *environment) {
		for name, urls := range w.URLs {
			all = append(all, etcd.Member{ID: name, Name: name, PeerURLs: urls})
		}
	})
	return all, nil
}

func (n *node) UpdateMember(_ context.Context, id string, urls []string) error {
	n.editEnv(func(w *environment) { w.URLs[id] = urls })
	return nil
}

func (n *node) assign(addresses ...string) {
	n.editEnv(func(w *environment) { w.Assigned = addresses })
}

// wantRecord compares a node's management address, cluster address and aliases (its former or announced addresses),
// after a pause.
func (n *node) wantRecord(name, want string) {
	n.t.Helper()
	time.Sleep(time.Minute)
	r, err := state.Roster{Cache: n.cache}.Node(name)
	if got := strings.TrimSpace(r.Mgmt + " " + r.Cluster + " " + r.Aliases); got != want || err != nil {
		n.t.Errorf("record of %s: got %q and %v, want %q", name, got, err, want)
	}
}

func TestAddressChangeIsFullyAppliedAfterAgentRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, r := newNode(t), api.AddressChange{Mgmt: "10.0.1.11"}
		n.assign("10.0.1.1", "10.0.2.1", "10.0.1.11")
		_, err := n.ChangeAddresses(t.Context(), r)
		testutil.Must(t, err)
		n.wantRecord("n1", "10.0.1.1 10.0.2.1 10.0.1.11")
		n.start()
		_, err = n.ChangeAddresses(t.Context(), r) // a repetition does not restart the agent again
		testutil.Must(t, err)
		n.wantRecord("n1", "10.0.1.11 10.0.2.1 10.0.1.1")
		w := n.env()
		got := []any{w.Restarts, w.Certified, w.Forgotten, w.URLs["n1"]}
		want := []any{
			1,
			[]string{"10.0.2.1", "10.0.1.11"},
			[]string{"10.0.1.1"},
			[]string{"https://10.0.1.11:2380", "https://10.0.2.1:2380"},
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
		if cfg, err := nodeconfig.LoadConfig(n.paths.Config); err != nil || cfg.Mgmt != r.Mgmt ||
			cfg.Bridge != "vmbr7" {
			t.Errorf("agent.json: got %+v and %v", cfg, err)
		}

		n.editEnv(func(w *environment) { w.Assigned, w.cephClients = []string{"10.0.1.11", "10.0.2.1"}, true })
		n.wantRecord("n1", "10.0.1.11 10.0.2.1 10.0.1.1") // Ceph blocklist fencing still needs the old address
		n.editEnv(func(w *environment) { w.cephClients = false })
		n.wantRecord("n1", "10.0.1.11 10.0.2.1")
	})
}

func TestOldAddressIsDroppedIfAnotherNodeRecordsTheChangeFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		moved := state.MustJSON(model.Node{Name: "n1", Mgmt: "10.0.1.1", Cluster: "10.0.2.1", Aliases: "10.0.1.99"})
		testutil.Must(t, state.EditRecord(t.Context(), n, "move", model.NodePrefix+"n1",
			func([]byte) ([]byte, error) { return moved, nil }))
		n.wantRecord("n1", "10.0.1.1 10.0.2.1")
		if got := n.env().Forgotten; !slices.Contains(got, "10.0.1.99") {
			t.Errorf("forgot %q", got)
		}
	})
}

func TestARefusedChangeLeavesTheNodeAsItWas(t *testing.T) {
	monitors := func(addresses ...string) func(*node) {
		return func(n *node) {
			text := "mon_host ="
			for _, a := range addresses {
				text += " " + ceph.MonAddress(netip.MustParseAddr(a))
			}
			n.put(model.ConfigPrefix+"ceph.conf", []byte(text+"\n"))
		}
	}
	for want, c := range map[string]struct {
		mgmt    string
		prepare func(*node)
	}{
		"specify a new":            {},
		"without a prefix length":  {mgmt: "10.0.1.11/24"},
		"use a unicast address":    {mgmt: "127.0.0.2"},
		"is an address of node n2": {mgmt: "::ffff:10.0.2.2"},
		"still uses its former":    {mgmt: "10.0.1.20"},
		"no interface of node n1":  {mgmt: "10.0.1.12"},
		"sauh ceph mon destroy":    {"10.0.1.11", monitors("10.0.1.1", "10.0.1.2")},
		"--keep-old":               {"10.0.1.11", monitors("10.0.1.1")},
		"is running tasks (qmigrate)": {"10.0.1.11", func(n *node) {
			n.editEnv(func(w *environment) { w.tasks = []model.Task{{Type: "qmigrate"}} })
		}},
		"n2 does not answer": {"10.0.1.11", func(n *node) { n.editEnv(func(w *environment) { w.unreachable = true }) }},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			n.assign("10.0.1.1", "10.0.2.1", "10.0.1.11")
			if c.prepare != nil {
				c.prepare(n)
			}
			_, err := n.ChangeAddresses(t.Context(), api.AddressChange{Mgmt: c.mgmt})
			n.assign("10.0.1.1", "10.0.2.1")
			n.wantRecord("n1", "10.0.1.1 10.0.2.1")
			ms, _ := nodeconfig.LoadMembership(n.paths.Membership())
			if err == nil || !strings.Contains(err.Error(), want) || n.env().Restarts != 0 ||
				ms.Node.Mgmt != "10.0.1.1" {
				t.Errorf("got %v and %+v, want %q", err, ms.Node, want)
			}
			if want == "--keep-old" {
				n.assign("10.0.1.1", "10.0.2.1", "10.0.1.11")
				_, err := n.ChangeAddresses(t.Context(), api.AddressChange{Mgmt: c.mgmt, KeepOld: true})
				testutil.Must(t, err)
			}
		})
	}
}

func TestAnEditedAddressIsAdoptedOnlyWhenItReplacesTheOldOne(t *testing.T) {
	for _, c := range []struct {
		assigned []string
		age      time.Duration
		want     string
	}{
		{[]string{"10.0.1.11"}, time.Hour, "10.0.1.11"},
		{[]string{"10.0.1.11"}, -time.Hour, "10.0.1.1"}, // it joined with another address, whose link is down
		{[]string{"10.0.1.1", "10.0.1.11"}, time.Hour, "10.0.1.1"},
		{nil, time.Hour, "10.0.1.1"},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			n.editEnv(func(w *environment) { w.Assigned, w.unreachable = append(c.assigned, "10.0.2.1"), true })
			n.configure("10.0.1.11", c.age)
			n.start()
			n.start()
			n.wantRecord("n1", c.want+" 10.0.2.1")
		})
	}
}

func TestAddressChangeOfOfflineNodeIsRecordedOnceQuorumReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, r := newNode(t), api.AddressChange{Mgmt: "10.8.1.2", Cluster: "10.8.2.2"}
		if _, err := n.RecordMove(t.Context(), "n2", r); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("an online node: got %v", err)
		}
		n.editEnv(func(w *environment) { w.offline, w.noQuorum = true, true })
		got, err := n.RecordMove(t.Context(), "n2", r)
		if err != nil || !got.LocalOnly || len(n.env().Redirected) != 2 || len(n.Moved()) != 2 {
			t.Errorf("without quorum: got %+v, %v, %v, %v", got, err, n.env().Redirected, n.Moved())
		}
		n.wantRecord("n2", "10.0.1.2 10.0.2.2 10.0.1.20")
		n.editEnv(func(w *environment) { w.noQuorum = false })
		_, err = n.RecordMove(t.Context(), "n2", r)
		testutil.Must(t, err)
		n.wantRecord("n2", "10.8.1.2 10.8.2.2 10.0.1.2 10.0.1.20 10.0.2.2")
		if urls := n.env().URLs["n2"]; !slices.Contains(urls, "https://10.8.2.2:2380") {
			t.Errorf("peer URLs of n2: %v", urls)
		}
	})
}
