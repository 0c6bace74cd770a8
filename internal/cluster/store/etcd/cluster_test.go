package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/testutil"
)

// hangTimeout ends a wait for something that never happens.
const hangTimeout = time.Minute

// testCluster is members on loopback addresses of their own, with mutual TLS.
type testCluster struct {
	ca              certs.Pair
	net             string // "127.a.b"
	configs         []Config
	servers         []*Server
	responsesToLose atomic.Int32
}

// newCluster creates the configurations of n members and starts none. Each member has two addresses.
func newCluster(t *testing.T, n int) *testCluster {
	t.Helper()
	ca, err := certs.NewCA("test", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	c := &testCluster{ca: ca, net: fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250))}
	initial := map[string][]string{}
	for i := range n {
		cfg := c.config(t, i)
		initial[cfg.Name] = PeerURLs(cfg.Addresses, cfg.PeerPort)
		c.configs = append(c.configs, cfg)
	}
	for i := range c.configs {
		c.configs[i].Initial = initial
	}
	c.servers = make([]*Server, n)
	t.Cleanup(func() { c.close(t) })
	return c
}

// config returns the configuration of member i as a cluster of its own.
func (c *testCluster) config(t *testing.T, i int) Config {
	t.Helper()
	name := fmt.Sprintf("n%d", i+1)
	addresses := []string{fmt.Sprintf("%s.%d", c.net, 10+i), fmt.Sprintf("%s.%d", c.net, 110+i)}
	dir := t.TempDir()
	cfg := Config{
		Name: name, DataDir: filepath.Join(dir, "etcd"), Addresses: addresses, Token: t.Name(),
		TLS:     writeCerts(t, c.ca, dir, name, addresses),
		Initial: map[string][]string{name: PeerURLs(addresses, 0)},
		Logger:  slog.New(slog.NewTextHandler(testWriter{t}, nil)),
	}
	return cfg
}

func writeCerts(t testing.TB, ca certs.Pair, dir, name string, addresses []string) TLSFiles {
	t.Helper()
	pair, err := ca.Issue(name, addresses, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	f := TLSFiles{
		CA: filepath.Join(dir, "ca.pem"), Cert: filepath.Join(dir, "node.pem"), Key: filepath.Join(dir, "node.key"),
	}
	if err := sys.WriteFile(f.CA, certs.EncodeCert(ca.Cert)); err != nil {
		t.Fatal(err)
	}
	if err := pair.Save(f.Cert, f.Key); err != nil {
		t.Fatal(err)
	}
	return f
}

// start starts the given members one at a time. New members that start together query each other, and wait a second for
// each address that already listens but does not respond yet.
func (c *testCluster) start(t *testing.T, members ...int) {
	t.Helper()
	for _, i := range members {
		s, err := Start(t.Context(), c.configs[i])
		if err != nil {
			t.Fatalf("start %s: %v", c.configs[i].Name, err)
		}
		s.timeout = hangTimeout
		c.servers[i] = s
	}
}

// stop closes the given members one at a time.
func (c *testCluster) stop(t *testing.T, members ...int) {
	t.Helper()
	for _, i := range members {
		if c.servers[i] == nil {
			continue
		}
		if err := c.servers[i].Close(); err != nil {
			t.Errorf("close %s: %v", c.configs[i].Name, err)
		}
		c.servers[i] = nil
	}
}

// close stops all members, the leader last. Otherwise it would wait 7 s for a stopping member to take over.
func (c *testCluster) close(t *testing.T) {
	var wg sync.WaitGroup
	var leader []int
	for i, s := range c.servers {
		if s != nil && s.Leader() == s.MemberID() {
			leader = append(leader, i)
			continue
		}
		wg.Go(func() { c.stop(t, i) })
	}
	wg.Wait()
	c.stop(t, leader...)
}

// enableResponseLoss wraps a server's commits so that responses can be lost.
func (c *testCluster) enableResponseLoss(s *Server) {
	s.commit = func(ctx context.Context, t Attempt) (Outcome, error) {
		resp, err := s.Attempt(ctx, t)
		if err == nil && c.responsesToLose.Load() > 0 {
			c.responsesToLose.Add(-1)
			<-ctx.Done()
			return Outcome{}, ctx.Err()
		}
		return resp, err
	}
}

func (c *testCluster) Stores() []store.Store {
	var out []store.Store
	for _, s := range c.servers {
		out = append(out, s)
	}
	return out
}

func (c *testCluster) SetQuorum(t *testing.T, ok bool) {
	if ok {
		c.start(t, 1, 2)
		c.servers[0].timeout = hangTimeout
		return
	}
	c.servers[0].timeout = totalTimeout
	c.stop(t, 1, 2)
}

func (c *testCluster) LoseNextAnswers(n int) { c.responsesToLose.Store(int32(n)) }

func (c *testCluster) Compact(t *testing.T, revision int64) {
	t.Helper()
	if _, err := c.servers[0].client.Compact(t.Context(), revision, clientv3.WithCompactPhysical()); err != nil {
		t.Fatalf("compact: %v", err)
	}
}

// changeMembers calls change until the cluster is in a state to accept it. On a busy machine the members may be in an
// election, or may not have been connected for long enough when RemoveMember stops waiting.
func changeMembers(t *testing.T, what string, change func() error) {
	t.Helper()
	testutil.Eventually(t, what, func() bool {
		start := time.Now()
		err := change()
		waited := errors.Is(err, model.ErrBusy) && time.Since(start) >= healthWait
		if err != nil && !waited && !errors.Is(err, model.ErrNoQuorum) {
			t.Fatalf("%s: %v", what, err)
		}
		return err == nil
	})
}

// testWriter sends etcd's warnings to the test's log while the test runs.
type testWriter struct{ t *testing.T }

func (w testWriter) Write(p []byte) (int, error) {
	if w.t.Context().Err() == nil {
		w.t.Logf("%s", p)
	}
	return len(p), nil
}

// Leader returns the member ID of the leader that this member knows, or "".
func (s *Server) Leader() string {
	lead := s.etcd.Server.Leader()
	if lead == 0 {
		return ""
	}
	return lead.String()
}
