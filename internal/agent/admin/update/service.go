// Package update updates and reboots the nodes of a cluster one at a time. Package core/rollout describes the record of
// an update in the store.
//
// Invariant: a node is drained, upgraded or rebooted only in its turn, and only right after a check that the cluster
// stays healthy without it. Start reading with [Service.Run].
package update

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/rollout"
)

// Logf adds a line to a task's log.
type Logf = func(format string, args ...any)

// Machine has the operations that an update performs on this node. All methods are safe to repeat.
type Machine interface {
	// Inspect returns the update plan of any node. If packages is set, it also queries APT for available upgrades.
	Inspect(ctx context.Context, node string, packages bool) (rollout.NodePlan, error)
	// Obstacle returns the reason why this node must not be taken out of service now, or "". active is set during the
	// update, as opposed to its planning. Obstacle then also retries failed replication jobs, waits for a lease renewal
	// by each node, and reports tasks that copy disks.
	Obstacle(ctx context.Context, active bool) string
	// Apt downloads or installs the upgrades. If the APT run named job has already started, Apt waits for it instead of
	// starting another.
	Apt(ctx context.Context, job string, install bool, logf Logf) error
	// Running lists the running guests, and reports whether the node is in maintenance mode.
	Running() (guests []model.VMID, maintenance bool)
	// Relocated lists the running VMs that HA would restart on another node if this one were drained.
	Relocated() []model.VMID
	// Drain moves the guests to other nodes. It fails if a guest remains.
	Drain(ctx context.Context) error
	// Reboot returns when the node has begun to shut down.
	Reboot(ctx context.Context) error
	// CancelReboot stops a shutdown that is still waiting for guests.
	CancelReboot(ctx context.Context) error
	// Return undoes the drain, and starts the guests that the reboot has shut down.
	Return(ctx context.Context, n rollout.NodeUpdate, logf Logf) error
}

// Noout controls Ceph's noout flag, which keeps Ceph from rebalancing while a node reboots.
type Noout interface {
	// NeedsNoout reports whether this node runs OSDs and the flag is not set yet.
	NeedsNoout(ctx context.Context) (bool, error)
	SetNoout(ctx context.Context, set bool) error
}

// Timing has the intervals and timeouts.
type Timing struct {
	Poll time.Duration
	// HealthTimeout is how long a node waits for the cluster to become healthy.
	HealthTimeout  time.Duration
	OfflineTimeout func(step string) time.Duration
}

// DefaultTiming allows Ceph an hour to catch up after a reboot.
func DefaultTiming() Timing { return Timing{time.Second, time.Hour, rollout.OfflineLimit} }

// Deps are the dependencies of [Service].
type Deps struct {
	Node, BootID string
	Log          *slog.Logger
	Store        store.Store
	Cache        *storecache.Cache
	Tasks        *task.List
	Online       func(node string) bool
	Post         func(context.Context, notify.Notification) error
	Machine      Machine
	Noout        Noout
	Timing       Timing
}

// Service implements api.ClusterUpdates.
type Service struct{ d Deps }

// New returns a [Service]. It starts nothing.
func New(d Deps) *Service { return &Service{d} }

func decode(data []byte) (u rollout.Update) {
	if json.Unmarshal(data, &u) != nil || u.State == rollout.Running && u.Current() == nil {
		u = rollout.Update{} // there is none, or it is damaged
	}
	if u.Nodes == nil {
		u.Nodes = []rollout.NodeUpdate{}
	}
	return u
}

// LastUpdate implements api.ClusterUpdates.
func (s *Service) LastUpdate() rollout.Update {
	kv, _ := s.d.Cache.Snapshot().Get(rollout.Key)
	u := decode(kv.Value)
	if n := u.Current(); u.State == rollout.Running && !s.d.Online(n.Node) {
		n.Waiting = "node " + n.Node + " is offline"
	}
	return u
}

// inspectTimeout allows for APT and Ceph on a slow node.
const inspectTimeout = 90 * time.Second

// PlanUpdate implements api.ClusterUpdates. This node comes last, so that the user's connection lasts longest.
func (s *Service) PlanUpdate(ctx context.Context, o rollout.UpdateOptions) rollout.UpdatePlan {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	var names []string
	for _, n := range (state.Roster{Cache: s.d.Cache}).Nodes() {
		if n.Name != s.d.Node {
			names = append(names, n.Name)
		}
	}
	names = append(names, s.d.Node)
	nodes := make([]rollout.NodePlan, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() {
			p, err := rollout.NodePlan{Obstacle: offline(name)}, error(nil)
			if s.d.Online(name) {
				p, err = s.d.Machine.Inspect(ctx, name, !o.RebootOnly)
			}
			if err != nil {
				p.Obstacle = fmt.Sprintf("node %s cannot plan its update: %v", name, err)
			}
			p.Node, p.Packages, p.Guests = name, append([]string{}, p.Packages...),
				append([]rollout.GuestPlan{}, p.Guests...)
			nodes[i] = p
		})
	}
	wg.Wait()
	return rollout.NewPlan(nodes, o)
}

func offline(node string) string {
	return "node " + node + " is offline; start it, or remove it from the cluster"
}

// StartUpdate implements api.ClusterUpdates.
func (s *Service) StartUpdate(ctx context.Context, o rollout.UpdateOptions) error {
	if err := new(s.LastUpdate()).CheckStart(); err != nil {
		return err
	}
	plan := s.PlanUpdate(ctx, o)
	if len(plan.Blockers) > 0 {
		return model.Errorf(model.ErrUnavailable, "the update cannot start: %s", strings.Join(plan.Blockers, "; "))
	}
	_, err := s.edit(ctx, func(u *rollout.Update) error {
		if err := u.CheckStart(); err != nil {
			return err
		}
		*u = u.Begin(plan, o, rand.Text(), api.UserOf(ctx), time.Now())
		return nil
	})
	return err
}

// ResumeUpdate implements api.ClusterUpdates. It does not refuse an unhealthy cluster, because the steps wait for it.
func (s *Service) ResumeUpdate(ctx context.Context, shutdown bool) error {
	// skip the package query: APT may be the cause of the failure
	plan := s.PlanUpdate(ctx, rollout.UpdateOptions{RebootOnly: true})
	_, err := s.edit(ctx, func(u *rollout.Update) error {
		if u.State != rollout.Failed {
			return model.Errorf(model.ErrNotFound, "no update has failed; see 'sauh cluster update status'")
		}
		o := u.UpdateOptions
		o.Shutdown = shutdown // guests whose shutdown was allowed in an earlier attempt may still be shut down
		*u = u.Begin(plan, o, rand.Text(), api.UserOf(ctx), time.Now())
		if n := u.Current(); n != nil && !s.d.Online(n.Node) {
			return model.Errorf(model.ErrUnavailable, "%s", offline(n.Node))
		}
		return nil
	})
	return err
}

// CancelUpdate implements api.ClusterUpdates.
func (s *Service) CancelUpdate(ctx context.Context) error {
	_, err := s.edit(ctx, (*rollout.Update).Cancel)
	return err
}

// edit changes the record and returns the result. It reports an update that has just failed or finished.
func (s *Service) edit(ctx context.Context, f func(*rollout.Update) error) (u rollout.Update, err error) {
	var before string
	err = state.EditRecord(ctx, s.d.Store, "record the cluster update", rollout.Key, func(old []byte) ([]byte, error) {
		u = decode(old)
		before = u.State
		err := f(&u)
		return state.MustJSON(u), err
	})
	if err != nil {
		return u, err
	}
	if before == rollout.Running && slices.Contains([]string{rollout.Failed, rollout.Done}, u.State) {
		s.notifyResult(ctx, u)
	}
	return u, state.AwaitCached(ctx, s.d.Store, s.d.Cache, rollout.Key)
}

func (s *Service) notifyResult(ctx context.Context, u rollout.Update) {
	n := notify.Notification{
		Severity: notify.Info, Title: "Cluster update finished",
		Message: fmt.Sprintf("All %d nodes are done.", len(u.Nodes)),
		Fields:  map[string]string{notify.FieldType: notify.ClusterUpdate, notify.FieldHostname: s.d.Node},
	}
	if u.State == rollout.Failed {
		n.Severity, n.Title, n.Fields[notify.FieldHostname] = notify.Error, "Cluster update failed", u.Current().Node
		n.Message = u.Error + "\n\nNo further node is touched. Correct the cause, and run 'sauh cluster update resume'."
	}
	if err := s.d.Post(ctx, n); err != nil {
		s.d.Log.Warn("cannot report the end of the cluster update", "err", err)
	}
}
