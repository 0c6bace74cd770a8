package update

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/mem"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/testutil"
)

// cluster is three update services on one store, with fake machines that record each action.
type cluster struct {
	t     *testing.T
	store store.Store
	cache *storecache.Cache
	admin *Service // n1's service, so the order is n2, n3, n1

	mu       sync.Mutex
	machines map[string]*machine
	events   []string
	noout    bool
	posted   []string
	obstacle string
	// noOfflineTimeout makes the nodes give up on an offline one at once.
	noOfflineTimeout bool
	rebooting        []*machine
	// before is called before each action, with "n2 drain" for example. An error makes the action fail.
	before func(ctx context.Context, action string) error
}

type machine struct {
	*cluster
	name                        string
	boots                       int
	off, maintenance, installed bool
	needsReboot                 bool
	guests                      []model.VMID
	stuck                       bool
	relocated                   []model.VMID
	stop                        func()
}

func newCluster(t *testing.T) *cluster {
	st := mem.New().Open("n1")
	c := &cluster{t: t, store: st, cache: storecache.New(st, slog.New(slog.DiscardHandler), func([]store.Event) {})}
	c.machines, c.before = map[string]*machine{}, func(context.Context, string) error { return nil }
	var wg sync.WaitGroup
	wg.Go(func() { c.cache.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	for i, name := range []string{"n1", "n2", "n3"} {
		c.machines[name] = &machine{cluster: c, name: name, guests: []model.VMID{model.VMID(101 + i)}}
		testutil.Must(t, state.EditRecord(t.Context(), st, "add a node", model.NodePrefix+
			name, func([]byte) ([]byte, error) {
			return state.MustJSON(model.Node{Name: name, ID: i + 1}), nil
		}))
	}
	testutil.Must(t, state.AwaitCached(t.Context(), st, c.cache, model.NodePrefix+"n3"))
	c.admin = c.machines["n1"].service(nil)
	for _, m := range c.machines {
		m.start()
		t.Cleanup(func() { m.powerOff() })
	}
	return c
}

func (c *cluster) locked(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (m *machine) service(tasks *task.List) *Service {
	return New(Deps{
		Node: m.name, BootID: fmt.Sprint("boot", m.boots), Log: slog.New(slog.DiscardHandler), Store: m.store,
		Cache: m.cache,
		Tasks: tasks, Machine: m, Noout: m,
		Online: func(node string) (on bool) { m.locked(func() { on = !m.machines[node].off }); return on },
		Post: func(_ context.Context, n notify.Notification) error {
			m.locked(func() { m.posted = append(m.posted, n.Title) })
			return nil
		},
		Timing: Timing{
			Poll: time.Millisecond, HealthTimeout: time.Hour, OfflineTimeout: func(string) (limit time.Duration) {
				m.locked(func() {
					limit = map[bool]time.Duration{false: time.Hour, true: time.Millisecond}[m.noOfflineTimeout]
				})
				return limit
			},
		},
	})
}

// start runs the agent of the present boot.
func (m *machine) start() {
	tasks := testutil.Value(task.Open(context.Background(), m.t.TempDir(), func() string { return m.name },
		slog.New(slog.DiscardHandler)))(m.t)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	m.locked(func() {
		s := m.service(tasks)
		wg.Go(func() { s.Run(ctx) })
		m.off, m.stop = false, func() { cancel(); wg.Wait(); tasks.Stop(context.Canceled) }
	})
}

func (m *machine) stopAgent() {
	var stop func()
	m.locked(func() { stop = m.stop })
	stop()
}

func (m *machine) powerOff() {
	m.stopAgent()
	m.locked(func() { m.off, m.needsReboot, m.boots = true, false, m.boots+1 })
}

func (m *machine) do(ctx context.Context, action string, f func()) error {
	var before func(context.Context, string) error
	m.locked(func() { before = m.before })
	if err := before(ctx, m.name+" "+action); err != nil {
		return err
	}
	m.locked(func() {
		for _, other := range m.machines {
			if other != m && action != "download" && (other.off || other.maintenance) && action != "return" {
				m.t.Errorf("%s %s while %s is not in service", m.name, action, other.name)
			}
		}
		f()
		m.events = append(m.events, m.name+" "+action)
	})
	return nil
}

func (m *machine) Inspect(_ context.Context, node string, packages bool) (p rollout.NodePlan, _ error) {
	m.locked(func() {
		m := m.machines[node]
		if packages && !m.installed {
			p.Packages = []string{"qemu"}
		}
		if m.needsReboot {
			p.Reboot = "a kernel"
		}
		if m.stuck || len(m.relocated) > 0 && len(m.guests) > 0 {
			p.Guests = []rollout.GuestPlan{{VMID: m.guests[0], Action: rollout.Stays}}
		}
	})
	return p, nil
}

func (m *machine) Obstacle(ctx context.Context, _ bool) (why string) {
	var before func(context.Context, string) error
	m.locked(func() { before = m.before })
	if m.boots > 0 && before(ctx, m.name+" verify") != nil {
		return "interrupted"
	}
	m.locked(func() {
		why = m.obstacle
		for _, other := range m.machines {
			if other.off {
				why = offline(other.name)
			}
		}
	})
	return why
}

func (m *machine) Apt(ctx context.Context, _ string, install bool, _ Logf) error {
	if !install {
		return m.do(ctx, "download", func() {})
	}
	return m.do(ctx, "upgrade", func() { m.installed, m.needsReboot = true, true })
}

func (m *machine) Running() (guests []model.VMID, maintenance bool) {
	m.locked(func() { guests, maintenance = m.guests, m.maintenance })
	return guests, maintenance
}

func (m *machine) Relocated() (ids []model.VMID) {
	m.locked(func() { ids = m.relocated })
	return ids
}

func (m *machine) CancelReboot(ctx context.Context) error { return m.do(ctx, "cancel", func() {}) }

func (m *machine) Drain(ctx context.Context) (err error) {
	failure := m.do(ctx, "drain", func() {
		if m.maintenance = true; m.stuck {
			err = guestsRemainError{errors.New("a guest remains")}
		} else {
			m.guests = nil
		}
	})
	return errors.Join(failure, err)
}

func (m *machine) Reboot(ctx context.Context) error {
	return m.do(ctx, "reboot", func() { m.rebooting = append(m.rebooting, m) })
}

func (m *machine) Return(ctx context.Context, n rollout.NodeUpdate, _ Logf) error {
	return m.do(ctx, "return", func() { m.guests, m.maintenance = n.Guests, n.Maintenance })
}

func (m *machine) NeedsNoout(context.Context) (needed bool, _ error) {
	m.locked(func() { needed = !m.noout })
	return needed, nil
}

func (m *machine) SetNoout(_ context.Context, set bool) error {
	m.locked(func() { m.noout = set })
	return nil
}

// await carries out the pending reboots until ok accepts the state of the update.
func (c *cluster) await(what string, ok func(rollout.Update) bool) (u rollout.Update) {
	c.t.Helper()
	testutil.Eventually(c.t, what, func() bool {
		var rebooting []*machine
		c.locked(func() { rebooting, c.rebooting = c.rebooting, nil })
		for _, m := range rebooting {
			m.powerOff()
			m.start()
		}
		u = c.admin.LastUpdate()
		return ok(u)
	})
	return u
}

// awaitEnd waits until the update is in a final state, and Ceph's noout flag is cleared.
func (c *cluster) awaitEnd(want string) rollout.Update {
	c.t.Helper()
	u := c.await("the update ends", func(u rollout.Update) bool { return u.State != rollout.Running && !u.Noout })
	if u.State != want {
		c.t.Fatalf("the update is %+v, want it %s", u, want)
	}
	return u
}

func (c *cluster) history() (events string) {
	c.locked(func() { events = strings.Join(c.events, ", ") })
	return events
}

func (c *cluster) mustBeUpdated() {
	c.t.Helper()
	c.locked(func() {
		for _, m := range c.machines {
			if !m.installed || m.needsReboot || m.maintenance || len(m.guests) != 1 || c.noout {
				c.t.Errorf("%s: installed %t, reboot needed %t, maintenance %t, guests %v, noout %t; after %q",
					m.name, m.installed, m.needsReboot, m.maintenance, m.guests, c.noout, c.events)
			}
		}
	})
}

// holdAt blocks the first such action until its agent stops, and returns a function that waits for that.
func (c *cluster) holdAt(action string) (reached func()) {
	var once sync.Once
	at := make(chan struct{})
	c.locked(func() {
		c.before = func(ctx context.Context, now string) (err error) {
			if now == action {
				once.Do(func() {
					close(at)
					<-ctx.Done()
					err = ctx.Err()
				})
			}
			return err
		}
	})
	return func() {
		c.await("the update reaches "+action, func(rollout.Update) bool {
			select {
			case <-at:
				return true
			default:
				return false
			}
		})
	}
}

func (c *cluster) start(o rollout.UpdateOptions) {
	c.t.Helper()
	testutil.Must(c.t, c.admin.StartUpdate(c.t.Context(), o))
}

func TestNodesAreUpdatedInTurn(t *testing.T) {
	c := newCluster(t)
	c.machines["n3"].installed = true
	c.start(rollout.UpdateOptions{})
	c.awaitEnd(rollout.Done)
	const want = "n2 download, n2 drain, n2 upgrade, n2 reboot, n2 return, n3 download, " +
		"n1 download, n1 drain, n1 upgrade, n1 reboot, n1 return"
	if got := c.history(); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
	c.mustBeUpdated()
}

func TestEachStepSurvivesAnAgentRestartAndStopsAtAPowerLoss(t *testing.T) {
	for _, step := range []string{"download", "drain", "upgrade", "reboot", "verify", "return"} {
		for _, fault := range []string{"restart", "power cut"} {
			t.Run(step+"/"+fault, func(t *testing.T) {
				c := newCluster(t)
				m, reached := c.machines["n2"], c.holdAt("n2 "+step)
				c.start(rollout.UpdateOptions{})
				reached()
				if m.stopAgent(); fault == "power cut" {
					m.powerOff()
				}
				m.start()
				if fault == "power cut" && step != "reboot" { // during that step, a power loss counts as the reboot
					u := c.awaitEnd(rollout.Failed)
					if !strings.Contains(u.Error, "n2, step "+step+": the node has restarted") ||
						strings.Contains(c.history(), "n3") {
						t.Errorf("the error is %q, after %s", u.Error, c.history())
					}
					testutil.Must(t, c.admin.ResumeUpdate(t.Context(), false))
				}
				c.awaitEnd(rollout.Done)
				c.mustBeUpdated()
			})
		}
	}
}

func TestAFailureStopsTheUpdateAndIsReported(t *testing.T) {
	for _, step := range []string{"download", "drain", "upgrade", "reboot", "return"} {
		c := newCluster(t)
		c.locked(func() {
			c.before = func(_ context.Context, action string) error {
				return map[string]error{"n2 " + step: errors.New("broken")}[action]
			}
		})
		c.start(rollout.UpdateOptions{})
		if u := c.awaitEnd(rollout.Failed); u.Error != "node n2, step "+step+": broken" ||
			strings.Contains(c.history(), "n3") {
			t.Errorf("the error is %q, after %s", u.Error, c.history())
		}
		testutil.Eventually(t, "one notification", func() (ok bool) {
			c.locked(func() { ok = slices.Equal(c.posted, []string{"Cluster update failed"}) && !c.noout })
			return ok
		})
		testutil.WantErrorWith(t, c.admin.StartUpdate(t.Context(), rollout.UpdateOptions{}), model.ErrConflict,
			"resume")
		testutil.Must(t, c.admin.CancelUpdate(t.Context()))
		c.awaitEnd(rollout.Canceled)
	}
}

func TestUpdateFailsIfARebootedNodeStaysOff(t *testing.T) {
	c := newCluster(t)
	reached := c.holdAt("n2 reboot")
	c.start(rollout.UpdateOptions{})
	reached()
	c.machines["n2"].powerOff()
	c.locked(func() { c.noOfflineTimeout = true })
	if u := c.awaitEnd(rollout.Failed); !strings.Contains(u.Error, "has not come back") {
		t.Errorf("the error is %q", u.Error)
	}
	c.locked(func() { c.noOfflineTimeout = false })
	testutil.WantErrorWith(t, c.admin.ResumeUpdate(t.Context(), false), model.ErrUnavailable, "n2 is offline")
	c.machines["n2"].start()
	testutil.Must(t, c.admin.ResumeUpdate(t.Context(), false))
	c.awaitEnd(rollout.Done)
	c.mustBeUpdated()
}

func TestNoNodeRebootsWhileTheClusterIsUnhealthy(t *testing.T) {
	c := newCluster(t)
	c.locked(func() {
		c.before = func(_ context.Context, action string) error {
			if action == "n2 upgrade" {
				c.locked(func() { c.obstacle = "Ceph is degraded" })
			}
			return nil
		}
	})
	c.start(rollout.UpdateOptions{})
	c.await("n2 waits", func(u rollout.Update) bool { return u.Nodes[0].Waiting == "Ceph is degraded" })
	testutil.Must(t, c.admin.CancelUpdate(t.Context()))
	if c.awaitEnd(rollout.Canceled); strings.Contains(c.history(), "reboot") {
		t.Errorf("the history is %s", c.history())
	}
}

func TestAGuestIsShutDownOnlyWithConsent(t *testing.T) {
	c := newCluster(t)
	c.machines["n2"].stuck = true
	testutil.WantErrorWith(t, c.admin.StartUpdate(t.Context(), rollout.UpdateOptions{}), model.ErrUnavailable,
		"102 on n2 cannot migrate")
	c.locked(func() { // a guest that is not in the plan
		c.before = func(_ context.Context, action string) error {
			c.locked(func() { c.machines["n3"].stuck = c.machines["n3"].stuck || action == "n3 download" })
			return nil
		}
	})
	c.start(rollout.UpdateOptions{Shutdown: true})
	if u := c.awaitEnd(rollout.Failed); u.Error != "node n3, step drain: a guest remains" {
		t.Errorf("the error is %q", u.Error)
	}
	testutil.Must(t, c.admin.ResumeUpdate(t.Context(), true))
	c.awaitEnd(rollout.Done)
	c.mustBeUpdated()
}

func TestHADoesNotRestartAVMWithoutConsent(t *testing.T) {
	c := newCluster(t)
	c.locked(func() {
		c.before = func(_ context.Context, action string) error {
			if action == "n2 download" {
				c.locked(func() { c.machines["n2"].relocated, c.machines["n3"].stuck = []model.VMID{102}, true })
			}
			return nil
		}
	})
	c.start(rollout.UpdateOptions{})
	if u := c.awaitEnd(rollout.Failed); !strings.Contains(u.Error, "HA would restart it") ||
		c.history() != "n2 download" {
		t.Errorf("the error is %q, after %s", u.Error, c.history())
	}
	testutil.Must(t, c.admin.ResumeUpdate(t.Context(), true))
	if u := c.awaitEnd(rollout.Failed); u.Error != "node n3, step drain: a guest remains" { // the consent was for n2
		t.Errorf("the error is %q", u.Error)
	}
}

func TestANodeThatDoesNotShutDownCancelsItsReboot(t *testing.T) {
	c := newCluster(t)
	c.start(rollout.UpdateOptions{RebootOnly: true})
	testutil.Eventually(t, "n2 begins to reboot", func() bool { return strings.HasSuffix(c.history(), "n2 reboot") })
	c.locked(func() { c.noOfflineTimeout, c.rebooting = true, nil })
	if u := c.awaitEnd(rollout.Failed); !strings.Contains(u.Error, "has not shut down") ||
		!strings.HasSuffix(c.history(), "n2 cancel") {
		t.Errorf("the error is %q, after %s", u.Error, c.history())
	}
}

func TestNodeCountsAsOnlineOnlyIfItRenewsItsLease(t *testing.T) {
	c := newCluster(t)
	renew := func(node string, live model.Live) {
		testutil.Must(t, state.EditRecord(t.Context(), c.store, "renew", model.LivePrefix+
			node, func([]byte) ([]byte, error) {
			return state.MustJSON(live), nil
		}))
	}
	for _, n3 := range []struct {
		renews, fenced bool
		want           string
	}{{true, false, ""}, {false, false, offline("n3")}, {true, true, offline("n3")}} {
		polls := uint64(0)
		renew("n2", model.Live{})
		renew("n3", model.Live{})
		n := &Node{d: NodeDeps{Node: "n1", Store: c.store, Cache: c.cache, Online: func(string) bool {
			polls++
			if renew("n2", model.Live{Seq: polls}); n3.renews {
				renew("n3", model.Live{Seq: polls, Fenced: n3.fenced})
			}
			return polls < 3
		}}}
		if got := n.awaitRenewals(t.Context()); got != n3.want {
			t.Errorf("%+v: got %q", n3, got)
		}
	}
}

func TestRunningBackupDelaysNodeUpdate(t *testing.T) {
	tasks := testutil.Value(task.Open(t.Context(), t.TempDir(), func() string { return "n1" },
		slog.New(slog.DiscardHandler)))(t)
	defer tasks.Stop(context.Canceled)
	n, end := &Node{d: NodeDeps{Node: "n1", Tasks: tasks}}, make(chan struct{})
	upid := testutil.Value(tasks.Start(t.Context(), "vzdump", "", func(
		context.Context, *task.Task,
	) error {
		<-end
		return nil
	}))(t)
	during := n.diskCopyObstacle(t.Context())
	close(end)
	testutil.Must(t, tasks.Wait(t.Context(), upid))
	if after := n.diskCopyObstacle(t.Context()); !strings.Contains(during, "vzdump is running on n1") || after != "" {
		t.Errorf("during the backup: %q; after it: %q", during, after)
	}
}
