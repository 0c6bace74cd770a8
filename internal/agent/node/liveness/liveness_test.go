package liveness

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/lease"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/guard"
	"sauh.dev/sauh/internal/testutil"
)

const liveKey = model.LivePrefix + "n1"

// node is n1's Liveness, with an in-memory store and a fake guard (the node's self-fencing daemon) that records its
// calls.
type node struct {
	t          *testing.T
	l          *Liveness
	g          *fakeGuard
	st         *hookedStore
	cluster    *mem.Cluster
	other      *mem.Store // another node's view of the same store
	woken      chan struct{}
	firstEpoch uint64
}

// hookedStore calls a test's hook before each transaction.
type hookedStore struct {
	*mem.Store
	mu     sync.Mutex
	before func() // guarded by mu
}

func (s *hookedStore) Txn(ctx context.Context, t store.Txn) (int64, error) {
	s.mu.Lock()
	before := s.before
	s.mu.Unlock()
	if before != nil {
		before()
	}
	return s.Store.Txn(ctx, t)
}

// guardCall is a request to the guard that changes something.
type guardCall struct {
	op       string
	epoch    uint64
	deadline time.Duration
	name     string
}

type fakeGuard struct {
	mu       sync.Mutex
	received []guardCall             // all except status requests
	handler  func(c guardCall) error // nil accepts everything
	status   guard.Status
}

func (g *fakeGuard) call(c guardCall) error {
	g.mu.Lock()
	handler := g.handler
	if c.op != "status" {
		g.received = append(g.received, c)
	}
	g.mu.Unlock()
	if handler != nil {
		return handler(c)
	}
	return nil
}

func (g *fakeGuard) Renew(_ context.Context, epoch uint64, deadline time.Duration) error {
	return g.call(guardCall{op: "renew", epoch: epoch, deadline: deadline})
}

func (g *fakeGuard) Protect(_ context.Context, x lease.Group) error {
	return g.call(guardCall{op: "protect", name: x.Name})
}

func (g *fakeGuard) Unprotect(_ context.Context, name string) error {
	return g.call(guardCall{op: "unprotect", name: name})
}

func (g *fakeGuard) Fence(_ context.Context, epoch uint64) error {
	return g.call(guardCall{op: "fence", epoch: epoch})
}

func (g *fakeGuard) Status(context.Context) (guard.Status, error) {
	g.mu.Lock()
	s := g.status
	g.mu.Unlock()
	return s, g.call(guardCall{op: "status"})
}

func (g *fakeGuard) setHandler(f func(guardCall) error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.handler = f
}

func (g *fakeGuard) setGroups(groups ...lease.GroupStatus) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.status.Groups = groups
}

func (g *fakeGuard) calls(op string) []guardCall {
	g.mu.Lock()
	defer g.mu.Unlock()
	var out []guardCall
	for _, c := range g.received {
		if c.op == op {
			out = append(out, c)
		}
	}
	return out
}

// shortLease returns lease timings with renewals that a test can wait for.
func shortLease() lease.Params {
	return lease.Params{
		Lease: 4 * time.Second, Renew: 20 * time.Millisecond, Watchdog: 2 * time.Second,
		FreezeMargin: time.Second, InFlight: 100 * time.Millisecond, ClockErrorPPM: 1000,
	}
}

func newNode(t *testing.T) *node {
	t.Helper()
	c, boot := mem.New(), time.Now().Add(-time.Hour)
	n := &node{
		t: t, g: &fakeGuard{}, st: &hookedStore{Store: c.Open("n1")}, cluster: c, other: c.Open("n2"),
		woken: make(chan struct{}, 1),
	}
	t.Cleanup(func() { _ = n.st.Close(); _ = n.other.Close() })
	n.l = New(Config{
		Node: "n1", BootID: "boot", Params: shortLease(), Store: n.st, Guard: n.g,
		Clock:      func() time.Duration { return time.Since(boot) },
		FirstEpoch: func() uint64 { return n.firstEpoch }, Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
		Changed: func() {
			select {
			case n.woken <- struct{}{}:
			default:
			}
		},
	})
	return n
}

func (n *node) get(key string) string {
	n.t.Helper()
	kv, err := n.other.Get(n.t.Context(), key, store.Linearizable)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		n.t.Fatal(err)
	}
	return string(kv.Value)
}

func (n *node) delete(key string) {
	n.t.Helper()
	kv, err := n.other.Get(n.t.Context(), key, store.Linearizable)
	must(n.t, err)
	_, err = n.other.Txn(n.t.Context(), store.Txn{
		If: []store.Cond{{Key: key, Revision: kv.ModRevision}}, Then: []store.Op{store.Delete(key)},
	})
	must(n.t, err)
}

// observe delivers a liveness record of n2 to the node. "" is a deletion.
func (n *node) observe(rev int64, value string) {
	n.l.Observe([]store.Event{
		{Key: model.LivePrefix + "n2", Value: []byte(value), ModRevision: rev, Deleted: value == ""},
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// run renews the node's record until stop is called or the test ends.
func (n *node) run() (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(n.t.Context()))
	var wg sync.WaitGroup
	wg.Go(func() { n.l.Run(ctx) })
	stop = func() { cancel(); wg.Wait() }
	n.t.Cleanup(stop)
	return stop
}

func (n *node) live() model.Live {
	n.t.Helper()
	var l model.Live
	if v := n.get(liveKey); v != "" {
		must(n.t, json.Unmarshal([]byte(v), &l))
	}
	return l
}

func TestARenewalReachesTheGuardAndMakesTheLeaseValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		g := n.g
		before := n.l.Clock()
		n.run()
		testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
		testutil.Eventually(t, "the lease is renewed", func() bool { return len(g.calls("renew")) > 3 })
		last := time.Duration(0)
		for _, c := range g.calls("renew") {
			d := c.deadline
			if d < before+shortLease().Lease || d > n.l.Clock()+shortLease().Lease || d <= last ||
				c.epoch != n.live().Epoch {
				t.Errorf("the guard got epoch %d and deadline %v, previously %v", c.epoch, d, last)
			}
			last = d
		}
		select {
		case <-n.woken:
		default:
			t.Error("the HA worker was not notified that the lease is valid")
		}
		if l := n.live(); l.BootID != "boot" || l.Fenced || l.Seq == 0 {
			t.Errorf("the record is %+v", l)
		}
	})
}

// A node whose guard does not respond could not stop its guests when the lease expires.
func TestANodeWithoutAGuardDoesNotCountAsAlive(t *testing.T) {
	t.Run("no guard", func(t *testing.T) {
		n := newNode(t)
		n.l.Guard = guard.New(filepath.Join(t.TempDir(), "none"))
		if ev := n.l.writeIfGuardResponds(t.Context(), model.Live{BootID: "b"}, 0); ev != (lease.Unknown{}) {
			t.Errorf("the write returned %#v", ev)
		}
		if v := n.get(liveKey); v != "" {
			t.Errorf("the record was written: %s", v)
		}
	})
	t.Run("guard hangs", func(t *testing.T) {
		n := newNode(t)
		socket := filepath.Join(t.TempDir(), "s")
		n.l.Guard = guard.New(socket)
		ln, err := net.Listen("unix", socket) // the kernel accepts connections, but nothing responds
		must(t, err)
		defer ln.Close()
		if ev := n.l.writeIfGuardResponds(t.Context(), model.Live{BootID: "b"}, 0); ev != (lease.Unknown{}) {
			t.Errorf("the write returned %#v", ev)
		}
		if v := n.get(liveKey); v != "" {
			t.Errorf("the record was written: %s", v)
		}
	})
	t.Run("guard stops responding", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t)
			g := n.g
			n.run()
			testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
			called := make(chan struct{}, 1)
			g.setHandler(func(guardCall) error {
				select {
				case called <- struct{}{}:
				default:
				}
				return errors.New("guard failed")
			})
			<-called
			<-called // a write that was in progress at the first failure has finished
			rev := n.cluster.Revision()
			for range 5 {
				<-called
			}
			if got := n.cluster.Revision(); got != rev {
				t.Error("the record was renewed anyway")
			}
			g.setHandler(nil)
			testutil.Eventually(t, "renewals resume when the guard responds again", func() bool {
				return n.cluster.Revision() > rev
			})
		})
	})
}

func TestLeaseRejectedByGuardIsInvalid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		g := n.g
		g.setHandler(func(c guardCall) error {
			if c.op == "renew" {
				return model.Errorf(model.ErrConflict, "epoch 0 is over")
			}
			return nil
		})
		n.run()
		testutil.Eventually(t, "the guard refused some renewals", func() bool { return len(g.calls("renew")) > 3 })
		if _, ok := n.l.Valid(); ok {
			t.Error("the lease is valid although the guard has not accepted it")
		}
		g.setHandler(nil)
		testutil.Eventually(t, "the lease is valid once the guard accepts it", func() bool {
			_, ok := n.l.Valid()
			return ok
		})
	})
}

func TestLeaseIsInvalidWithinFreezeMarginOfDeadline(t *testing.T) {
	n := newNode(t)
	l := n.l
	for _, c := range []struct {
		left time.Duration
		want bool
	}{{time.Hour, true}, {shortLease().FreezeMargin - time.Millisecond, false}, {-time.Second, false}} {
		l.mu.Lock()
		l.epoch, l.deadline = 7, n.l.Clock()+c.left
		l.mu.Unlock()
		if epoch, ok := l.Valid(); ok != c.want || epoch != 7 {
			t.Errorf("%v before the deadline: epoch %d, valid %t", c.left, epoch, ok)
		}
	}
}

func TestLeaseRecordIsNotWrittenWhilePaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.l.Pause()
		if ev := n.l.write(t.Context(), model.Live{BootID: "b"}, 0); ev != (lease.Unknown{}) || n.get(liveKey) != "" {
			t.Errorf("while paused: %#v, record %q", ev, n.get(liveKey))
		}
		n.l.Resume()
		ev := n.l.write(t.Context(), model.Live{BootID: "b"}, 0)
		if c, ok := ev.(lease.Committed); !ok || c.Revision != n.cluster.Revision() {
			t.Errorf("after the pause: %#v", ev)
		}
		if ev := n.l.write(t.Context(), model.Live{BootID: "c"}, 0); ev != (lease.Conflict{}) {
			t.Errorf("another boot's record is overwritten: %#v", ev)
		}
		n.st.SetQuorum(false)
		if ev := n.l.write(t.Context(), model.Live{BootID: "c"}, 5); ev != (lease.Unknown{}) {
			t.Errorf("without a quorum: %#v", ev)
		}
	})
}

// No renewal may race with the transaction that removes the node.
func TestPauseWaitsForAnInFlightWrite(t *testing.T) {
	n := newNode(t)
	inside, proceed := make(chan struct{}), make(chan struct{})
	n.st.before = func() { close(inside); <-proceed }
	var wg sync.WaitGroup
	wg.Go(func() { n.l.write(t.Context(), model.Live{BootID: "b"}, 0) })
	<-inside
	written := make(chan bool)
	wg.Go(func() { n.l.Pause(); written <- n.get(liveKey) != "" })
	close(proceed)
	if !<-written {
		t.Error("pause returned before the write finished")
	}
	wg.Wait()
}

// fence fences the node as another node's manager would, retrying if it renews concurrently.
func (n *node) fence() model.Live {
	n.t.Helper()
	for {
		kv, err := n.other.Get(n.t.Context(), liveKey, store.Linearizable)
		must(n.t, err)
		var l model.Live
		must(n.t, json.Unmarshal(kv.Value, &l))
		cut := lease.Fence(l, "n2")
		value, err := json.Marshal(cut)
		must(n.t, err)
		_, err = n.other.Txn(n.t.Context(), store.Txn{
			If: []store.Cond{{Key: liveKey, Revision: kv.ModRevision}}, Then: []store.Op{store.Put(liveKey, value)},
		})
		if !errors.Is(err, store.ErrConflict) {
			must(n.t, err)
			return cut
		}
	}
}

func TestAFencedNodeRegistersAgainOnlyWhenItsGuestsAreDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		g := n.g
		n.run()
		testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
		dead := make(chan struct{})
		g.setHandler(func(c guardCall) error {
			if c.op == "fence" {
				select {
				case <-dead:
				default:
					return errors.New("a guest does not exit")
				}
			}
			return nil
		})
		cut := n.fence()
		testutil.Eventually(t, "the kill request is retried", func() bool { return len(g.calls("fence")) > 1 })
		if c := g.calls("fence")[0]; c.epoch != cut.Epoch {
			t.Errorf("the guard kills guests older than epoch %d, want %d", c.epoch, cut.Epoch)
		}
		if _, ok := n.l.Valid(); ok {
			t.Error("a fenced node has a valid lease")
		}
		if diff := cmp.Diff(cut, n.live()); diff != "" {
			t.Errorf("the record changed while guests were running:\n%s", diff)
		}
		close(dead)
		testutil.Eventually(t, "the node registers again", func() bool { _, ok := n.l.Valid(); return ok })
		if l := n.live(); l.Fenced || l.Epoch != cut.Epoch {
			t.Errorf("the node registered as %+v", l)
		}
		if epoch, _ := n.l.Valid(); epoch != cut.Epoch {
			t.Errorf("the lease has epoch %d, want %d", epoch, cut.Epoch)
		}
	})
}

func TestNodeWithDeletedRecordKillsGuestsAndStopsRenewing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		g := n.g
		n.run()
		testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
		n.l.Pause()
		n.delete(liveKey)
		n.l.Resume()
		testutil.Eventually(t, "the guard gets a kill request", func() bool { return len(g.calls("fence")) > 0 })
		if c := g.calls("fence")[0]; c.epoch <= 0 {
			t.Errorf("the guard kills guests older than epoch %d", c.epoch)
		}
		if _, ok := n.l.Valid(); ok || n.get(liveKey) != "" {
			t.Errorf("the node registered again: %q", n.get(liveKey))
		}
	})
}

func TestOtherNodesRenewalsAreRecorded(t *testing.T) {
	n := newNode(t)
	var now time.Duration
	n.l.Clock = func() time.Duration { return now }
	if n.l.Online("n2") {
		t.Error("a node that was never seen is online")
	}
	n.observe(1, `{"boot_id":"b","epoch":3,"seq":1}`)
	now += shortLease().Renew
	if !n.l.Online("n2") {
		t.Error("a node whose renewal has just arrived is not online")
	}
	if v, unresponsiveFor := n.l.Verdict("n2"); v.TakeoverAllowed || v.Live.Epoch != 3 ||
		unresponsiveFor != shortLease().Renew {
		t.Errorf("verdict %+v after %v", v, unresponsiveFor)
	}
	now += shortLease().SuspectAfter()
	if n.l.Online("n2") {
		t.Error("a node that stopped renewing is online")
	}
	n.observe(2, `{"boot_id":"b","epoch":4,"seq":1,"fenced":true,"by":"n3"}`)
	if v, _ := n.l.Verdict("n2"); !v.TakeoverAllowed || n.l.Online("n2") {
		t.Errorf("verdict for a fenced node: %+v", v)
	}
	n.observe(3, `{"boot_id":`)
	if v, _ := n.l.Verdict("n2"); v.TakeoverAllowed {
		t.Errorf("an unreadable record: %+v", v)
	}
	n.observe(4, `{"boot_id":"b","epoch":4,"seq":2}`)
	n.observe(5, "")
	if n.l.Online("n2") {
		t.Error("a node whose record was deleted is online")
	}
}

// The epoch is the counter that rises each time a node is fenced. The guard may still have guests' cgroups from an
// earlier membership, and that membership's fence markers (like SBD's poison pills) may still be on the storages.
func TestTheFirstEpochIsAboveEveryEarlierOne(t *testing.T) {
	for name, known := range map[string]uint64{"the guard has no epoch": 0, "the guard has a later epoch": 1000} {
		t.Run(name, func(t *testing.T) {
			n := newNode(t)
			g := n.g
			g.mu.Lock()
			g.status.Epoch = known
			g.mu.Unlock()
			n.firstEpoch = 5
			n.run()
			testutil.Eventually(t, "the node registered", func() bool { return n.get(liveKey) != "" })
			if got, want := n.live().Epoch, max(known+1, 5); got != want {
				t.Errorf("the first epoch is %d, want %d", got, want)
			}
		})
	}
}

// A guard status that was requested before a group (a guest's cgroup) was registered, and arrives afterwards, lacks
// that group.
func TestStaleGuardStatusDoesNotOverwriteGroups(t *testing.T) {
	n := newNode(t)
	n.g.setGroups(lease.GroupStatus{Name: "101", State: lease.Running}, lease.GroupStatus{
		Name: "102", State: lease.Killing,
	})
	must(t, n.l.Refresh(t.Context()))
	if diff := cmp.Diff(map[string]bool{"101": true, "102": false}, n.l.Guarded()); diff != "" {
		t.Error(diff)
	}
	<-n.woken
	n.g.setHandler(func(c guardCall) error {
		if c.op == "status" {
			return n.l.Protect(t.Context(), lease.Group{Name: "100"})
		}
		return nil
	})
	must(t, n.l.Refresh(t.Context()))
	if diff := cmp.Diff(map[string]bool{"100": true, "101": true, "102": false}, n.l.Guarded()); diff != "" {
		t.Error(diff)
	}
	n.g.setHandler(nil)
	must(t, n.l.Unprotect(t.Context(), "101"))
	if diff := cmp.Diff(map[string]bool{"100": true, "102": false}, n.l.Guarded()); diff != "" {
		t.Error(diff)
	}
}

// Callers keep using the guard's last confirmed state.
func TestLastGuardStatusIsKeptWhileItIsUnresponsive(t *testing.T) {
	n := newNode(t)
	if _, err := n.l.Status(); err == nil {
		t.Error("a guard that was never queried has a status")
	}
	n.g.status = guard.Status{Epoch: 3, Leased: true, LeftMS: 5000}
	n.g.setGroups(lease.GroupStatus{Name: "100", State: lease.Frozen})
	must(t, n.l.Refresh(t.Context()))
	errHung := errors.New("guard hangs")
	n.g.setHandler(func(guardCall) error { return errHung })
	if err := n.l.Refresh(t.Context()); !errors.Is(err, errHung) {
		t.Error(err)
	}
	s, err := n.l.Status()
	if !errors.Is(err, errHung) || s.Epoch != 3 || s.LeftMS > 5000 || !n.l.Guarded()["100"] {
		t.Errorf("%+v, %v, %v", s, err, n.l.Guarded())
	}
}

func TestLeaveIsRecordedAndEndsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.run()
		testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
		must(t, n.l.Leave(t.Context()))
		if live := n.live(); !live.CleanShutdown || live.Fenced {
			t.Errorf("the record is %+v", live)
		}
		if _, ok := n.l.Valid(); ok {
			t.Error("a node that left has a lease")
		}
		rev := n.cluster.Revision()
		<-time.After(10 * shortLease().Renew)
		if n.cluster.Revision() != rev {
			t.Error("the record of a node that left is renewed")
		}
		must(t, n.l.Leave(t.Context())) // idempotent
		n.l.Return()
		testutil.Eventually(t, "the node has a lease again", func() bool { _, ok := n.l.Valid(); return ok })
		if live := n.live(); live.CleanShutdown {
			t.Errorf("the record is %+v", live)
		}
	})
}

func TestLeaveHonorsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.run()
		testutil.Eventually(t, "the lease is valid", func() bool { _, ok := n.l.Valid(); return ok })
		n.st.SetQuorum(false)
		ctx, cancel := context.WithTimeout(t.Context(), 5*shortLease().Renew)
		defer cancel()
		if err := n.l.Leave(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		n.l.Return()
		n.st.SetQuorum(true)
		testutil.Eventually(t, "the node stays registered", func() bool {
			_, ok := n.l.Valid()
			return ok && !n.live().CleanShutdown
		})
	})
}

func TestFencingIsNotARenewal(t *testing.T) {
	n := newNode(t)
	var now time.Duration
	n.l.Clock = func() time.Duration { return now }
	if _, ok := n.l.Renewed("n2"); ok {
		t.Error("an unknown node has a renewal")
	}
	now = time.Second
	n.observe(1, `{"boot_id":"b","epoch":3,"seq":1}`)
	now = time.Minute
	n.observe(2, `{"boot_id":"b","epoch":4,"seq":1,"fenced":true,"by":"n3"}`)
	if at, ok := n.l.Renewed("n2"); !ok || at != time.Second {
		t.Errorf("renewed at %v, %v", at, ok)
	}
}

func TestInitialRecordDoesNotCountAsSeen(t *testing.T) {
	n := newNode(t)
	now := time.Second
	n.l.Clock = func() time.Duration { return now }
	n.observe(1, `{"boot_id":"b","epoch":3,"seq":1}`)
	if at, ok := n.l.LastSeen("n2"); ok {
		t.Errorf("a record of unknown age counts as a renewal at %v", at)
	}
	now = time.Minute
	n.observe(2, `{"boot_id":"b","epoch":3,"seq":2}`)
	now = time.Hour
	n.observe(3, `{"boot_id":"b","epoch":4,"seq":2,"fenced":true,"by":"n3"}`)
	if at, ok := n.l.LastSeen("n2"); !ok || at != time.Minute {
		t.Errorf("last seen at %v, %v", at, ok)
	}
}
