package voting_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/voting"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
	"sauh.dev/sauh/internal/cluster/store/hybrid"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// node is the store of an agent, with real etcd and TLS on a loopback address of its own.
type node struct {
	model.Node
	t       *testing.T
	dir     string
	ca      certs.Pair
	pair    certs.Pair
	initial map[string][]string
	hasRun  bool

	slowdown int

	*hybrid.Store
	ctx               context.Context
	wg                sync.WaitGroup
	stop, stopControl func()

	partitioned     atomic.Bool  // its requests fail
	responsesToDrop atomic.Int32 // the number of responses to drop
}

// newCluster returns nodes of which the first is the only voter. It is running, and the others are not.
// slowdown multiplies the store's timeouts.
func newCluster(t *testing.T, size, slowdown int) []*node {
	ca, err := certs.NewCA("test", time.Now())
	testutil.Must(t, err)
	nodes := make([]*node, size)
	var records store.Txn
	for i := range nodes {
		addr := fmt.Sprintf("127.%d.%d.%d", 128+rand.IntN(64), rand.IntN(256), 1+rand.IntN(250))
		n := &node{t: t, dir: t.TempDir(), ca: ca, slowdown: slowdown, stop: func() {}}
		n.Node = model.Node{Name: fmt.Sprint("n", i+1), ID: i + 1, Mgmt: addr, Cluster: addr}
		n.pair, err = ca.Issue(n.Name, []string{addr}, time.Now())
		testutil.Must(t, err)
		testutil.Must(t, errors.Join(n.pair.Save(n.file("cert"), n.file("key")),
			sys.WriteFile(n.file("ca"), certs.EncodeCert(ca.Cert))))
		nodes[i] = n
		n.initial = map[string][]string{"n1": etcd.PeerURLs(nodes[0].Addresses(), 0)}
		if i == 0 {
			n.Votes = 1
		} else {
			testutil.Must(t, hybrid.MarkClient(n.file("etcd")))
		}
		records.If = append(records.If, store.Cond{Key: model.NodePrefix + n.Name})
		records.Then = append(records.Then, store.Put(model.NodePrefix+n.Name, state.MustJSON(n.Node)))
		t.Cleanup(func() { n.stop() })
	}
	nodes[0].start()
	testutil.Eventually(t, "the records are written", func() bool {
		_, err := nodes[0].Txn(t.Context(), records)
		return err == nil || errors.Is(err, store.ErrConflict)
	})
	return nodes
}

func (n *node) file(name string) string { return filepath.Join(n.dir, name) }

// faultyNetwork puts a node's faults in front of its directory.
type faultyNetwork struct {
	*voting.Directory
	n *node
}

func (f faultyNetwork) Post(ctx context.Context, node string, body io.Reader) (*http.Response, error) {
	text, err := io.ReadAll(body)
	if err != nil || f.n.partitioned.Load() {
		return nil, errors.New("no route to host")
	}
	resp, err := f.Directory.Post(ctx, node, bytes.NewReader(text))
	if err == nil && bytes.Contains(text, []byte(`"op":"attempt"`)) && f.n.responsesToDrop.Load() > 0 {
		f.n.responsesToDrop.Add(-1)
		<-ctx.Done()
		return nil, errors.Join(ctx.Err(), resp.Body.Close())
	}
	return resp, err
}

func (n *node) log() *slog.Logger {
	return slog.New(slog.NewTextHandler(n.t.Output(), nil)).With("node", n.Name)
}

// start opens the node's store and serves it to the others.
func (n *node) start() {
	n.t.Helper()
	ms := &nodeconfig.Membership{Node: n.Node, Initial: n.initial}
	dir := voting.NewDirectory(ms, n.file("nodes.json"), certs.Client(n.pair, n.ca.Cert, nil))
	st, err := hybrid.Open(n.t.Context(), hybrid.Config{
		Member: etcd.Config{
			Name: n.Name, DataDir: n.file("etcd"), Addresses: n.Addresses(), Token: "test", Initial: n.initial,
			TLS: etcd.TLSFiles{CA: n.file("ca"), Cert: n.file("cert"), Key: n.file("key")}, HasRun: n.hasRun,
			Logger:   n.log(),
			Slowdown: n.slowdown,
		},
		Network: faultyNetwork{dir, n}, Verify: dir.Verify,
	})
	testutil.Must(n.t, err)
	n.Store, n.hasRun = st, true
	mux := http.NewServeMux()
	mux.HandleFunc("POST /api2/json/sauh/peer/store", func(w http.ResponseWriter, r *http.Request) {
		if _, err := st.Get(r.Context(), model.NodePrefix+certs.PeerName(r.TLS), store.Local); err != nil {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		st.Serve(w, r, certs.PeerName(r.TLS))
	})
	mux.HandleFunc("POST /api2/json/sauh/standing", func(w http.ResponseWriter, r *http.Request) {
		var q voting.MembershipQuery
		var out peer.Response[voting.MembershipStatus]
		err := json.NewDecoder(r.Body).Decode(&q)
		if err == nil {
			out.Data, err = voting.CheckMembership(r.Context(), st, "", q)
		}
		if err != nil {
			out.Error = err.Error()
		}
		_ = json.NewEncoder(w).Encode(out)
	})
	ln, err := tls.Listen("tcp", net.JoinHostPort(n.Mgmt, peer.APIPort),
		certs.ServerOptionalClient(n.pair, n.ca.Cert, nil))
	testutil.Must(n.t, err)
	srv := &http.Server{
		Handler: mux, ReadHeaderTimeout: time.Minute, ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0),
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.ctx = ctx
	n.wg.Go(func() { _ = srv.Serve(ln) })
	m := n.cache()
	n.wg.Go(func() { dir.Follow(ctx, m, n.log()) })
	n.stop = sync.OnceFunc(func() {
		cancel()
		err := srv.Close()
		n.wg.Wait()
		testutil.Must(n.t, errors.Join(err, st.Close()))
		dir.Close()
	})
}

func (n *node) cache() *storecache.Cache {
	m, ctx := storecache.New(n.Store, slog.New(slog.DiscardHandler), nil), n.ctx
	n.wg.Go(func() { m.Run(ctx) })
	return m
}

// control runs the node's controller, for which the named nodes are offline.
func (n *node) control(offline func(node string) bool) {
	ctx, cancel := context.WithCancel(n.ctx)
	n.stopControl = cancel
	c := voting.New(voting.Deps{
		Node: n.Name, Log: n.log(), Store: n.Store, Cache: n.cache(), Every: 50 * time.Millisecond,
		ReplaceAfter: time.Second, Online: func(node string) bool { return !offline(node) },
	})
	n.wg.Go(func() { c.Run(ctx) })
}

// awaitVoters waits until both the store and the node records name these voters.
func (n *node) awaitVoters(want string) {
	n.t.Helper()
	testutil.Eventually(n.t, "the voters are "+want, func() bool {
		members, _ := n.Members(n.t.Context())
		kvs, _, _ := n.List(n.t.Context(), model.NodePrefix, store.Linearizable)
		var listed, recorded string
		for _, m := range members {
			if listed += m.Name; m.Learner {
				return false
			}
		}
		for _, kv := range kvs {
			var x model.Node
			if json.Unmarshal(kv.Value, &x) == nil && x.Votes > 0 && containsID(members, x.MemberID) {
				recorded += x.Name
			} else if x.Votes > 0 {
				return false
			}
		}
		return listed == want && recorded == want
	})
}

func containsID(members []etcd.Member, id string) bool {
	for _, m := range members {
		if m.ID == id {
			return true
		}
	}
	return false
}
