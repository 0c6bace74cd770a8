package notify_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/testutil"
)

// cluster is a set of notification services on one store in memory.
type cluster struct {
	t     *testing.T
	mem   *mem.Cluster
	store store.Store
	hook  *notifytest.Webhook
	url   string

	nodes     sync.Map // by name: *node
	noQuorum  atomic.Bool
	findings  atomic.Pointer[[]doctor.Finding]
	alarm     atomic.Bool
	examined  atomic.Int64
	relayed   atomic.Int64
	sentinels int
}

type node struct {
	*notify.Service
	t       *testing.T
	running atomic.Bool
	stop    func()
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t, mem: mem.New(), hook: new(notifytest.Webhook)}
	st, server := c.mem.Open("test"), httptest.NewServer(c.hook)
	t.Cleanup(func() { server.Close(); _ = st.Close() })
	c.store, c.url = st, server.URL
	c.findings.Store(new([]doctor.Finding))
	return c
}

func (c *cluster) put(key string, value any) {
	c.t.Helper()
	testutil.Must(c.t, state.EditRecord(c.t.Context(), c.store, "put", key, func([]byte) ([]byte, error) {
		if text, ok := value.(string); ok {
			return []byte(text), nil
		}
		return state.MustJSON(value), nil
	}))
}

// node creates a member whose loop does not run yet.
func (c *cluster) node(name string) *node {
	c.put(model.NodePrefix+name, model.Node{Name: name})
	log := slog.New(slog.NewTextHandler(c.t.Output(), nil))
	m := storecache.New(c.store, log, nil)
	var wg sync.WaitGroup
	wg.Go(func() { m.Run(c.t.Context()) })
	c.t.Cleanup(wg.Wait)
	<-m.Loaded()
	n := &node{t: c.t, Service: notify.New(notify.Deps{
		Node: name, Cluster: "demo", Log: log, Store: c.store, Cache: m, Peers: c,
		Quorate: func() bool { return !c.noQuorum.Load() },
		Online:  func(name string) bool { return c.running(name) != nil },
		Users: func() (*access.Database, error) {
			config, _ := access.Parse([]byte("user:root@pam:1:0:::root@example.com:::\nuser:joe@pve:1:0::::::\n"))
			return &access.Database{Config: config}, nil
		},
		Alarms: func(context.Context) ([]api.HAAlarm, error) {
			if c.alarm.Load() {
				return []api.HAAlarm{{SID: "vm:100", Text: "seen at " + time.Now().String()}}, nil
			}
			return nil, nil
		},
		Examine: func(context.Context) (api.Examination, error) {
			defer c.examined.Add(1)
			return api.Examination{Findings: *c.findings.Load()}, nil
		},
		Timing: notify.Timing{
			Poll: 5 * time.Millisecond, Send: time.Hour, Doctor: 10 * time.Millisecond, Outage: time.Hour,
		},
	})}
	c.nodes.Store(name, n)
	return n
}

func (c *cluster) running(name string) *node {
	if n, ok := c.nodes.Load(name); ok && n.(*node).running.Load() {
		return n.(*node)
	}
	return nil
}

func (c *cluster) Deliver(ctx context.Context, name string, d notify.Delivery) (notify.Result, error) {
	if n := c.running(name); n != nil {
		c.relayed.Add(1)
		return n.Deliver(ctx, d), nil
	}
	return notify.Result{}, errors.New("offline")
}

func (c *cluster) ReportsOutage(_ context.Context, name string) (bool, error) {
	n := c.running(name)
	return n != nil && n.ReportsOutage(), nil
}

func (n *node) start() *node {
	ctx, cancel := context.WithCancel(n.t.Context())
	var wg sync.WaitGroup
	n.running.Store(true)
	wg.Go(func() { n.Run(ctx) })
	n.stop = func() { cancel(); wg.Wait(); n.running.Store(false) }
	n.t.Cleanup(n.stop)
	return n
}

func b64(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

func pair(name, value string) string {
	return core.Pair{Name: name, Value: value, HasValue: true}.String()
}

func entry(typ, name string, settings ...string) core.Entry {
	e := core.Entry{Type: typ, Name: name, Values: map[string][]string{}}
	for s := range slices.Chunk(settings, 2) {
		e.Values[s[0]] = append(e.Values[s[0]], s[1])
	}
	return e
}

func (n *node) edit(change func(*core.Config) error) {
	n.t.Helper()
	testutil.Must(n.t, n.EditNotifications(n.t.Context(), "", change))
}

func (n *node) add(typ, name string, settings ...string) {
	n.t.Helper()
	n.edit(func(c *core.Config) error { return c.Add(entry(typ, name, settings...)) })
}

// configure routes everything to the cluster's webhook, and waits until a node has become the sender, the one that
// delivers notifications.
func (c *cluster) configure(n *node) {
	n.add(core.TypeWebhook, "hook", "method", "post", "url", c.url, "body", b64("{{ title }}"))
	n.add(core.TypeMatcher, "all", "target", "hook")
	testutil.Eventually(c.t, "there is a sender", func() bool { return n.NotificationStatus().Sender != "" })
}

func (c *cluster) failReplication(job string) {
	c.put(model.ReplicationPrefix+job, model.ReplicationState{Source: "n1", Failures: 1, Error: "no space"})
}

func (c *cluster) titles() (titles []string) {
	for _, r := range c.hook.Requests() {
		titles = append(titles, strings.TrimPrefix(r.Body, "[demo] "))
	}
	return titles
}

// expect waits for these notifications, and then sends a sentinel notification through the queue to show that no others
// follow.
func (c *cluster) expect(n *node, want ...string) {
	c.t.Helper()
	isMarker := func(title string) bool { return strings.Contains(title, "job 999-") }
	received := func() []string { return slices.Sorted(slices.Values(slices.DeleteFunc(c.titles(), isMarker))) }
	testutil.Eventually(c.t, "the notifications arrive", func() bool { return len(received()) >= len(want) })
	c.sentinels++
	marker := fmt.Sprintf("999-%d", c.sentinels)
	c.failReplication(marker)
	testutil.Eventually(c.t, "the marker arrives", func() bool {
		return slices.Contains(c.titles(), "Replication job "+marker+" failed")
	})
	testutil.Must(c.t, state.AwaitCached(c.t.Context(), c.store, n.Cache, notify.StateKey))
	testutil.Eventually(c.t, "the marker is recorded", func() bool {
		return n.NotificationStatus().Targets[0].Queued == 0
	})
	if slices.Sort(want); !slices.Equal(received(), want) {
		c.t.Fatalf("got %q, want %q", received(), want)
	}
}

func (c *cluster) awaitDoctor() {
	runs := c.examined.Load()
	testutil.Eventually(c.t, "doctor runs", func() bool { return c.examined.Load() > runs+3 })
}

func TestEachEventIsSentOnceWhicheverNodesRestart(t *testing.T) {
	c := newCluster(t)
	history := ha.Failovers{{Node: "before", FencedMS: 1}}
	c.put(ha.FailoversKey, history)
	nodes := []*node{c.node("n1").start(), c.node("n2").start(), c.node("n3").start()}
	c.configure(nodes[0])

	c.put(ha.FailoversKey, append(history, ha.Failover{
		Node: "n4", FencedMS: 2, Guests: []ha.Recovery{{VMID: 100, To: "n1", Outcome: ha.OutcomeStarted}},
	}))
	c.failReplication("100-0")
	c.alarm.Store(true)
	c.findings.Store(&[]doctor.Finding{
		{Code: doctor.GuardDown, Severity: doctor.Error, Nodes: []string{"n2"}, Summary: "Down."},
	})
	want := []string{
		"Node n4 was fenced", "Failover of guest 100 from node n4", "Replication job 100-0 failed",
		"Guest 100 ran on two nodes at the same time", "n2: Down.",
	}
	c.expect(nodes[0], want...)
	for i, n := range nodes {
		n.stop()
		other := nodes[(i+1)%len(nodes)]
		testutil.Eventually(t, "another node sends", func() bool { return other.NotificationStatus().Sender != n.Node })
		n.start()
		c.awaitDoctor()
		c.expect(other, want...)
	}
}

func TestNotifierIsIdleWithoutAMatcher(t *testing.T) {
	c := newCluster(t)
	c.alarm.Store(true)
	n := c.node("n1")
	var polls atomic.Int64
	n.Quorate = func() bool { polls.Add(1); return true }
	idle := func() bool {
		kvs, _, err := c.store.List(t.Context(), "notify/", store.Linearizable)
		return err == nil && len(kvs) == 0
	}
	n.start()
	testutil.Eventually(t, "the loop runs", func() bool { return polls.Load() > 10 })
	if !idle() || c.examined.Load() > 0 {
		t.Error("the service works without a configuration")
	}
	c.configure(n)
	n.edit(func(config *core.Config) error { return config.Remove(core.TypeMatcher, "all") })
	testutil.Eventually(t, "the records are deleted", idle)
}

func TestFailingTargetIsReportedAndNextSenderDeliversItsQueue(t *testing.T) {
	c := newCluster(t)
	n1 := c.node("n1").start()
	c.configure(n1)
	n2 := c.node("n2").start()
	c.hook.Refuse(func(notifytest.Request) int { return http.StatusServiceUnavailable })
	var want []string
	for i := range core.FailingAfter { // a new notification ends the pause
		c.failReplication(fmt.Sprintf("100-%d", i))
		want = append(want, fmt.Sprintf("Replication job 100-%d failed", i))
		testutil.Eventually(t, "the attempt fails", func() bool {
			target := n2.NotificationStatus().Targets[0]
			return target.Failures > i && target.Queued > i
		})
	}
	st := n2.NotificationStatus()
	if problems := st.Complaints(); st.Targets[0].State != api.TargetFailing || len(problems) != 1 ||
		!strings.Contains(problems[0].Text, "target hook: the server responded with status 503") ||
		c.relayed.Load() == 0 {
		t.Errorf("got %+v and %+v after %d attempts from another node", st, problems, c.relayed.Load())
	}
	n1.stop()
	c.hook.Refuse(nil)
	testutil.Must(t, n2.TestTarget(t.Context(), "hook"))
	c.expect(n2, append(want, "Test notification")...)
	if st := n2.NotificationStatus(); st.Sender != "n2" || st.Targets[0].State != api.TargetOK ||
		st.Complaints() != nil {
		t.Errorf("got %+v", st)
	}
}

func TestUnresponsiveTargetOrRejectedNotificationBlocksNothingElse(t *testing.T) {
	c := newCluster(t)
	n := c.node("n1").start()
	c.configure(n)
	n.add(core.TypeWebhook, "silent", "method", "post", "url", "http://127.0.0.1:"+unresponsiveServer(t))
	n.add(core.TypeMatcher, "too", "target", "silent")
	c.hook.Refuse(func(r notifytest.Request) int {
		return map[bool]int{true: http.StatusBadRequest}[strings.Contains(r.Body, "100-0")]
	})
	c.failReplication("100-0")
	testutil.Eventually(t, "it is rejected", func() bool { return n.NotificationStatus().Targets[0].Failures > 0 })
	c.failReplication("100-1")
	testutil.Eventually(t, "the next one arrives", func() bool {
		return slices.Contains(c.titles(), "Replication job 100-1 failed")
	})
}

func TestOneNodeReportsTheLossOfQuorum(t *testing.T) {
	c := newCluster(t)
	n1, n2, n3 := c.node("n1"), c.node("n2"), c.node("n3")
	n2.Timing.Outage, n3.Timing.Outage = 0, 0
	c.configure(n2.start())
	c.noQuorum.Store(true)
	n1.Timing.Outage = 0
	n1.start() // it never had quorum
	const title = "n2: The cluster has no quorum"
	testutil.Eventually(t, "n2 reports", func() bool { return len(c.titles()) > 0 })

	var polls atomic.Int64
	n3.Quorate = func() bool { return polls.Add(1) < 3 }
	testutil.Must(t, state.AwaitCached(t.Context(), c.store, n3.Cache, notify.StateKey))
	n3.start()
	testutil.Eventually(t, "n3 has been without quorum", func() bool { return polls.Load() > 20 })
	if got := c.titles(); len(got) != 1 || !strings.HasPrefix(got[0], title) || !n3.ReportsOutage() {
		t.Errorf("got %q, want only %q", got, title)
	}
}

// fullStore refuses writes while full is set.
type fullStore struct {
	store.Store
	full atomic.Bool
}

func (s *fullStore) Txn(ctx context.Context, txn store.Txn) (int64, error) {
	if s.full.Load() {
		return 0, errors.New("database space exceeded")
	}
	return s.Store.Txn(ctx, txn)
}

func TestAStoreThatRefusesWritesIsReportedOnceAndEventsFollowLater(t *testing.T) {
	c := newCluster(t)
	n, st := c.node("n1"), &fullStore{Store: c.store}
	n.Store, n.Timing.Outage = st, 0
	c.configure(n.start())
	st.full.Store(true)
	c.failReplication("100-0")
	testutil.Eventually(t, "the outage is reported", func() bool { return len(c.titles()) > 0 })
	st.full.Store(false)
	c.expect(n, "n1: The configuration store refuses changes.", "Replication job 100-0 failed")
}

func TestEventsWaitWhileTheConfigurationIsDamaged(t *testing.T) {
	c := newCluster(t)
	n := c.node("n1").start()
	c.configure(n)
	good, _ := n.Cache.Snapshot().Get(notify.ConfigKey)
	c.put(notify.ConfigKey, "not a section")
	c.put(ha.FailoversKey, ha.Failovers{{Node: "n4", FencedMS: 2}})
	testutil.Eventually(t, "doctor reports the file", func() bool {
		return len(n.NotificationStatus().Complaints()) == 1
	})
	testutil.Must(t, notify.ValidateFile(n.Cache.Snapshot(), notify.ConfigKey, good.Value))
	c.put(notify.ConfigKey, string(good.Value))
	c.expect(n, "Node n4 was fenced")
	if notify.ValidateFile(n.Cache.Snapshot(), notify.ConfigKey, []byte("matcher: all\n\ttarget gone\n")) == nil {
		t.Error("a matcher with an unknown target is accepted")
	}
}

func TestANotificationThatAnotherNodePostsIsSentOnce(t *testing.T) {
	c := newCluster(t)
	sender, other := c.node("n1").start(), c.node("n2")
	n := core.Notification{Severity: core.Info, Title: "unrouted"} // Post adds the time
	testutil.Must(t, other.Post(t.Context(), n))
	c.configure(sender)
	testutil.Must(t, state.AwaitCached(t.Context(), c.store, other.Cache, notify.ConfigKey))
	n.Title = "backup successful"
	testutil.Eventually(t, "the notification is queued", func() bool { return other.Post(t.Context(), n) == nil })
	c.expect(sender, n.Title)
}
