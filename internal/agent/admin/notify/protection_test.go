package notify_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"sauh.dev/sauh/internal/agent/admin/notify"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
)

// watchVerdict runs two nodes in simulated time, with one HA-managed guest on n1. verdict says whether HA could recover
// that guest. The target's program does not exist, so each notification stays in the queue.
func watchVerdict(t *testing.T, verdict string) (c *cluster, route func(), queued func() int, checks *atomic.Int64) {
	c, checks = &cluster{t: t, mem: mem.New()}, new(atomic.Int64)
	st := c.mem.Open("test")
	t.Cleanup(func() { _ = st.Close() })
	c.store = st
	c.findings.Store(new([]doctor.Finding))
	c.put(state.HAResourcesKey, "vm: 100\n")
	var n *node
	for _, name := range []string{"n1", "n2"} {
		n = c.node(name)
		n.Timing, n.Sendmail = notify.DefaultTiming(), "/nonexistent/sendmail"
		n.Check = func(context.Context) (api.HACheck, error) {
			checks.Add(1)
			return api.HACheck{
				Guests: []api.HAProtection{{SID: "vm:100", VMID: 100, Node: "n1", Verdict: verdict}},
			}, nil
		}
		n.start()
	}
	route = func() { n.add(core.TypeMatcher, "all", "target", "mail-to-root") }
	return c, route, func() int { return n.NotificationStatus().Targets[0].Queued }, checks
}

func TestHAProtectionIsCheckedByOneNodeIfATargetExists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, route, queued, checks := watchVerdict(t, api.HAUnprotected)
		time.Sleep(time.Minute)
		if checks.Load() != 0 {
			t.Errorf("%d evaluations without a target", checks.Load())
		}
		route()
		time.Sleep(time.Minute - time.Millisecond) // just before a tick
		if queued() != 1 {
			t.Errorf("%d notifications within a minute, want 1", queued())
		}
		checks.Store(0) // at first, both nodes may have tried to become the sender
		time.Sleep(time.Minute)
		if checks.Load() != 4 {
			t.Errorf("%d evaluations in a minute, want 4", checks.Load())
		}
	})
}

func TestPlannedOperationsDeferHAProtectionNotification(t *testing.T) {
	const status = model.HAStatusPrefix + "vm:100"
	syncing := model.ReplicationState{Synchronous: model.SyncState{Status: model.SyncSyncing}}
	shutdown := func(boot string) ha.NodeMode { return ha.NodeMode{Shutdown: ha.NodeShutdown, BootID: boot} }
	for name, tt := range map[string]struct {
		key      string
		value    any
		verdict  string
		deferred bool
	}{
		"a reboot": {
			model.LivePrefix + "n2", model.Live{BootID: "b", CleanShutdown: true}, api.HAUnprotected, true,
		},
		"a shutdown":          {model.HANodePrefix + "n2", shutdown("b"), api.HAUnprotected, true},
		"an earlier shutdown": {model.HANodePrefix + "n2", shutdown("a"), api.HAUnprotected, false},
		"maintenance": {
			model.HARequestPrefix + "n2", ha.NodeRequest{Maintenance: true}, api.HAUnprotected, true,
		},
		"another node's drain": {model.HARequestPrefix + "n2", ha.NodeRequest{Maintenance: true}, api.HADown, false},
		"a migration":          {model.IntentPrefix + "100", model.Intent{}, api.HAUnprotected, true},
		"a resync":             {model.ReplicationPrefix + "100-0", syncing, api.HAUnprotected, true},
		"a start":              {status, ha.Status{State: ha.StatusStarting}, api.HADown, true},
		"a failed start":       {status, ha.Status{State: ha.StatusStarting, Failures: 1}, api.HADown, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, route, queued, _ := watchVerdict(t, tt.verdict)
				c.put(model.LivePrefix+"n2", model.Live{BootID: "b"})
				c.put(tt.key, tt.value)
				route()
				time.Sleep(time.Minute)
				if deferred := queued() == 0; deferred != tt.deferred {
					t.Errorf("%d notifications after a minute", queued())
				}
				time.Sleep(10 * time.Minute)
				if queued() != 1 {
					t.Errorf("%d notifications in the end, want 1", queued())
				}
			})
		})
	}
}
