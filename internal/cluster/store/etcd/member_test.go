package etcd

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// join adds a member to a running cluster in the same steps as a joining node.
func (c *testCluster) join(t *testing.T) *Server {
	t.Helper()
	cfg := c.config(t, len(c.configs))
	urls := PeerURLs(cfg.Addresses, cfg.PeerPort)
	first := c.servers[0]
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	var id string
	changeMembers(t, "add a learner", func() (err error) {
		id, err = first.AddLearner(ctx, cfg.Name, urls)
		return err
	})
	again, err := first.AddLearner(ctx, cfg.Name, urls)
	if err != nil || again != id {
		t.Errorf("second AddLearner: %q, error %v; want %q", again, err, id)
	}
	members, err := first.Members(ctx)
	if err != nil {
		t.Fatal(err)
	}
	cfg.Existing, cfg.Initial = true, InitialMembers(members, cfg.Name, urls)
	s, err := Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	s.timeout = hangTimeout
	c.configs, c.servers = append(c.configs, cfg), append(c.servers, s)
	if s.MemberID() != id {
		t.Errorf("the new member has the id %s, want %s", s.MemberID(), id)
	}
	for range 2 { // it is idempotent
		changeMembers(t, "promote the learner", func() error { return first.Promote(ctx, id) })
	}
	return s
}

func names(t *testing.T, s *Server) string {
	t.Helper()
	members, err := s.Members(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, m := range members {
		name := m.Name
		if m.Learner {
			name += " learner"
		}
		out = append(out, name)
	}
	return strings.Join(out, ", ")
}

func TestMembersCanBeAddedAndRemoved(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	testutil.Eventually(t, "a leader", c.servers[0].Quorate)
	start := time.Now()
	for range 2 {
		s := c.join(t)
		t.Logf("%s joined %v after the start", s.name, time.Since(start).Round(time.Millisecond))
		testutil.Eventually(t, "a write by the new member", func() bool {
			_, err := s.Txn(t.Context(), store.Txn{
				If: []store.Cond{{Key: "by/" + s.name}}, Then: []store.Op{store.Put("by/"+s.name, nil)},
			})
			return err == nil
		})
	}
	testutil.Eventually(t, "three voters", func() bool { return names(t, c.servers[2]) == "n1, n2, n3" })
	if _, err := c.servers[0].AddLearner(t.Context(), "n2", []string{
		"https://127.0.0.9:2380",
	}); !errors.Is(err, model.ErrExists) {
		t.Errorf("AddLearner with a duplicate name: error %v, want ErrExists", err)
	}
	if _, err := c.servers[0].AddLearner(t.Context(), "n4",
		PeerURLs(c.configs[1].Addresses, 0)); !errors.Is(err, model.ErrExists) {
		t.Errorf("AddLearner with a duplicate address: error %v, want ErrExists", err)
	}

	watch := c.servers[2].Watch(t.Context(), "", 0)
	id := c.servers[2].MemberID()
	for range 2 { // idempotent
		changeMembers(t, "remove n3", func() error { return c.servers[0].RemoveMember(t.Context(), id) })
	}
	select {
	case <-c.servers[2].Done():
	case <-time.After(hangTimeout):
		t.Fatal("the removed member does not stop")
	}
	if err := c.servers[2].Err(); !errors.Is(err, ErrRemoved) {
		t.Errorf("Err: %v, want ErrRemoved", err)
	}
	var end error
	for b := range watch {
		end = b.Err
	}
	if !errors.Is(end, store.ErrClosed) {
		t.Errorf("its watch ended with %v, want ErrClosed", end)
	}
	if _, err := c.servers[2].Get(t.Context(), "by/n2", store.Local); !errors.Is(err, store.ErrClosed) {
		t.Errorf("Get on it: error %v, want ErrClosed", err)
	}
	testutil.Eventually(t, "two voters", func() bool { return names(t, c.servers[0]) == "n1, n2" })
}

func TestAMemberKeepsItsDataAndIdentityOverARestart(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	testutil.Eventually(t, "a write", func() bool {
		_, err := c.servers[0].Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: "k"}}, Then: []store.Op{store.Put("k", []byte("v"))},
		})
		return err == nil
	})
	id := c.servers[0].MemberID()
	c.stop(t, 0)
	c.configs[0].Initial = nil // not needed any more
	c.start(t, 0)
	kv, err := c.servers[0].Get(t.Context(), "k", store.Local)
	if err != nil || string(kv.Value) != "v" || c.servers[0].MemberID() != id {
		t.Errorf("after the restart: value %q, error %v, member %s; want v and %s",
			kv.Value, err, c.servers[0].MemberID(), id)
	}
	// The slots that the previous process wrote must not block a write.
	testutil.Eventually(t, "a write after the restart", func() bool {
		_, err := c.servers[0].Txn(t.Context(), store.Txn{
			If: []store.Cond{{Key: "k2"}}, Then: []store.Op{store.Put("k2", nil)},
		})
		return err == nil
	})
	size := int64(0)
	err = filepath.WalkDir(c.configs[0].DataDir, func(_ string, d os.DirEntry, err error) error {
		if info, e := d.Info(); e == nil && !d.IsDir() {
			size += info.Size()
		}
		return err
	})
	t.Logf("a small member takes %d MiB of disk (error %v)", size>>20, err)
	if size > 64<<20 {
		t.Errorf("a small member takes %d MiB of disk, want at most 64", size>>20)
	}
}

func TestMemberListensOnOwnAddressesAndRequiresCACertificate(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	cfg := c.configs[0]
	if ls := len(c.servers[0].etcd.Clients); ls != 0 {
		t.Errorf("%d client listeners, want none", ls)
	}
	otherCA, err := certs.NewCA("strangers", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	untrusted, err := otherCA.Issue("n9", cfg.Addresses, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	trusted, err := c.ca.Issue("n9", cfg.Addresses, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	for name, tc := range map[string]struct {
		pair certs.Pair
		ok   bool
	}{"from the cluster CA": {trusted, true}, "from another CA": {untrusted, false}} {
		for _, a := range cfg.Addresses {
			if ok := responds(t, a, certs.Client(tc.pair, c.ca.Cert, nil)); ok != tc.ok {
				t.Errorf("certificate %s at %s: accepted %v, want %v", name, a, ok, tc.ok)
			}
		}
	}
	if conn, err := net.Dial("tcp", net.JoinHostPort(c.net+".9", "2380")); err == nil {
		_ = conn.Close()
		t.Error("the member listens on an address that it was not given")
	}
}

// responds reports whether the member at address responds to an HTTP request.
func responds(t *testing.T, address string, cfg *tls.Config) bool {
	t.Helper()
	d := tls.Dialer{Config: cfg}
	conn, err := d.DialContext(t.Context(), "tcp", net.JoinHostPort(address, "2380"))
	if err != nil {
		return false
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(hangTimeout))
	if _, err := conn.Write([]byte("GET /version HTTP/1.0\r\n\r\n")); err != nil {
		return false
	}
	n, err := conn.Read(make([]byte, 16))
	return err == nil && n > 0
}

func TestBadConfigurationsAreRefused(t *testing.T) {
	c := newCluster(t, 1)
	for name, change := range map[string]func(*Config){
		"no name":           func(c *Config) { c.Name = "" },
		"no directory":      func(c *Config) { c.DataDir = "" },
		"no address":        func(c *Config) { c.Addresses = nil },
		"not among initial": func(c *Config) { c.Initial = map[string][]string{"n9": {"https://127.0.0.1:2380"}} },
	} {
		cfg := c.configs[0]
		change(&cfg)
		if _, err := Start(t.Context(), cfg); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%s: error %v, want ErrInvalid", name, err)
		}
	}
}

func TestInitialMembersIncludesUnstartedMembers(t *testing.T) {
	got := InitialMembers([]Member{
		{ID: "1", Name: "n1", PeerURLs: []string{"https://a:1", "https://b:1"}},
		{ID: "2", PeerURLs: []string{"https://b:3", "https://a:3"}},
		{ID: "3", PeerURLs: []string{"https://a:2"}},
	}, "n3", []string{"https://a:3", "https://b:3"})
	want := map[string][]string{
		"n1": {"https://a:1", "https://b:1"}, "n3": {"https://a:3", "https://b:3"}, "member-3": {"https://a:2"},
	}
	if d := cmp.Diff(want, got); d != "" {
		t.Errorf("InitialMembers (-want +got):\n%s", d)
	}
}

func TestALateDuplicateIsNotAppliedAgain(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	s := c.servers[0]
	testutil.Eventually(t, "a leader", s.Quorate)
	// Resend every attempt later, like a network that delivers duplicates.
	var mu sync.Mutex
	var sent []Attempt
	plain := s.commit
	s.commit = commitFunc(func(ctx context.Context, tx Attempt) (Outcome, error) {
		mu.Lock()
		sent = append(sent, tx)
		mu.Unlock()
		return plain(ctx, tx)
	})
	key := "intent/100"
	create := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, nil)}}
	revision, err := s.Txn(t.Context(), create)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Txn(t.Context(), store.Txn{
		If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Delete(key)},
	}); err != nil {
		t.Fatal(err)
	}
	for _, tx := range slices.Clone(sent) {
		resp, err := s.Attempt(t.Context(), tx)
		if err != nil || resp.Succeeded {
			t.Errorf("a duplicate was applied (error %v)", err)
		}
	}
	if _, err := s.Get(t.Context(), key, store.Linearizable); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("Get: error %v, want ErrNotFound: the duplicate brought the key back", err)
	}
}

func TestAbandonedAttemptCannotCommitAfterNextTransactionOfSlot(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	s := c.servers[0]
	testutil.Eventually(t, "a leader", s.Quorate)
	s.slots = make(chan *slot, 1)
	s.slots <- &slot{key: model.AppliedPrefix + "n1/0"}
	put := func(key string) store.Txn {
		return store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, nil)}}
	}
	var late atomic.Pointer[Attempt]
	plain := s.commit
	s.commit = commitFunc(func(ctx context.Context, tx Attempt) (Outcome, error) {
		late.Store(&tx)
		<-ctx.Done()
		return Outcome{}, ctx.Err()
	})
	s.timeout, s.leaderWait = totalTimeout, 0
	if _, err := s.Txn(t.Context(), put("a")); !errors.Is(err, store.ErrNoQuorum) {
		t.Fatalf("Txn: error %v, want ErrNoQuorum", err)
	}
	s.commit, s.timeout = plain, hangTimeout
	if _, err := s.Txn(t.Context(), put("b")); err != nil {
		t.Fatal(err)
	}
	if resp, err := s.Attempt(t.Context(), *late.Load()); err != nil || resp.Succeeded {
		t.Errorf("the late attempt was applied (error %v)", err)
	}
}

func TestAMemberJoinsAlthoughAnotherWasAddedSinceItGotTheMemberList(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	first := c.servers[0]
	testutil.Eventually(t, "a leader", first.Quorate)
	add := func(cfg Config) (id string) {
		changeMembers(t, "add "+cfg.Name, func() (err error) {
			id, err = first.AddLearner(t.Context(), cfg.Name, PeerURLs(cfg.Addresses, cfg.PeerPort))
			return err
		})
		return id
	}
	cfg := c.config(t, 1)
	id := add(cfg)
	members, err := first.Members(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	add(c.config(t, 2))
	cfg.Existing, cfg.Initial = true, InitialMembers(members, cfg.Name, PeerURLs(cfg.Addresses, cfg.PeerPort))
	s, err := Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	c.configs, c.servers = append(c.configs, cfg), append(c.servers, s)
	changeMembers(t, "promote the learner", func() error { return first.Promote(t.Context(), id) })
	if s.MemberID() != id {
		t.Errorf("the new member has the id %s, want %s", s.MemberID(), id)
	}
}

// The attempts of a client can go through different voters, so the first one can arrive last.
func TestADelayedAttemptIsNotCommittedAfterAConflictWasReported(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	s := c.servers[0]
	testutil.Eventually(t, "a leader", s.Quorate)
	key := "intent/100"
	create := store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Op{store.Put(key, nil)}}
	revision := testutil.Value(s.Txn(t.Context(), create))(t)
	var delayed atomic.Pointer[Attempt]
	s.commit = func(ctx context.Context, a Attempt) (Outcome, error) {
		if delayed.CompareAndSwap(nil, &a) {
			return Outcome{}, store.ErrNoQuorum
		}
		return s.Attempt(ctx, a)
	}
	if _, err := s.Txn(t.Context(), create); !errors.Is(err, store.ErrConflict) {
		t.Fatalf("Txn: error %v, want ErrConflict", err)
	}
	remove := store.Txn{If: []store.Cond{{Key: key, Revision: revision}}, Then: []store.Op{store.Delete(key)}}
	testutil.Value(s.Txn(t.Context(), remove))(t)
	if resp, err := s.Attempt(t.Context(), *delayed.Load()); err != nil || resp.Succeeded {
		t.Errorf("the delayed attempt was committed (error %v)", err)
	}
}

func TestConcurrentMembershipChangesAllSucceed(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1)
	c.start(t, 0)
	first := c.servers[0]
	testutil.Eventually(t, "a leader", first.Quorate)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	var wg sync.WaitGroup
	var configs []Config
	for i := range maxLearners {
		configs = append(configs, c.config(t, 1+i))
	}
	for _, cfg := range configs {
		wg.Go(func() {
			if _, err := first.AddLearner(ctx, cfg.Name, PeerURLs(cfg.Addresses, cfg.PeerPort)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if members := testutil.Value(first.Members(ctx))(t); len(members) != 1+maxLearners {
		t.Errorf("members: %v, want %d", members, 1+maxLearners)
	}
}
