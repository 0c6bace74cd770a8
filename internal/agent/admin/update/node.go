package update

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/cluster/hostinfo"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/ha/maintenance"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/drain"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/rollout"
	"sauh.dev/sauh/internal/host/wait"
)

// NodeDeps are the dependencies of [Node].
type NodeDeps struct {
	Node   string
	Store  store.Store
	Cache  *storecache.Cache
	Tasks  *task.List
	Peers  *peer.Client
	Online func(node string) bool
	// QEMU returns hostinfo.ErrUndecided until the node knows whether it has KVM.
	QEMU      func(context.Context) error
	Processes *guest.Table
	System    *nodesystem.System
	Drain     *maintenance.Drain
	Nodes     api.HANodes
	// Assessment returns the HA manager's view of the cluster. Managed returns a test for HA-managed guests.
	Assessment   func() ha.Assessment
	Managed      func() (func(model.VMID) bool, error)
	Checks       api.MigrationChecks
	Migrate      func(context.Context, model.VMID, api.MigrateRequest) (upid string, err error)
	Power        api.Power
	Replications api.Replications
	Ceph         api.Ceph
	CephDaemons  api.CephDaemons
}

// Node implements [Machine] and [Noout] with the agent's components.
type Node struct {
	d NodeDeps

	mu sync.Mutex
	// retried has the time at which each replication job of this node was last retried. Guarded by mu.
	retried map[string]time.Time
}

// Paths of the requests between nodes.
const inspectPath, migratePath, taskPath, replicaPath = "update/inspect", "update/migrate", "update/task",
	"update/replica"

// NewNode returns a [Node], and serves the requests of the other nodes.
func NewNode(d NodeDeps) *Node {
	n := &Node{d: d, retried: map[string]time.Time{}}
	d.Peers.Handle("peer/"+inspectPath, func(ctx context.Context, _ string, packages bool) (rollout.NodePlan, error) {
		return n.Inspect(ctx, d.Node, packages)
	})
	d.Peers.Handle("peer/"+migratePath, n.migrateToCaller)
	d.Peers.Handle("peer/"+taskPath, func(ctx context.Context, _, upid string) (model.Task, error) {
		return d.Tasks.Task(ctx, upid)
	})
	d.Peers.Handle("peer/"+replicaPath, n.checkReplica)
	return n
}

func (n *Node) roster() state.Roster { return state.Roster{Cache: n.d.Cache} }

func (n *Node) guests() state.Guests { return state.Guests{Node: n.d.Node, Cache: n.d.Cache} }

// Inspect implements [Machine].
func (n *Node) Inspect(ctx context.Context, node string, packages bool) (p rollout.NodePlan, err error) {
	if node != n.d.Node {
		return n.d.Peers.Call[rollout.NodePlan](ctx, node, inspectPath, packages)
	}
	if packages {
		list, err := n.d.System.Updates(ctx)
		if err != nil {
			return p, err
		}
		for _, pkg := range list {
			p.Packages = append(p.Packages, pkg.Package)
		}
	}
	p.Reboot, p.StaleGuests = n.d.System.Outdated()
	running, _ := n.Running()
	for _, id := range running {
		p.Guests = append(p.Guests, n.planGuest(ctx, id))
	}
	if p.Obstacle = n.Obstacle(ctx, false); n.d.System.AptRunning() {
		p.Obstacle = "APT is still running on " + node + " for an earlier update; wait for it"
	}
	return p, nil
}

func (n *Node) planGuest(ctx context.Context, id model.VMID) rollout.GuestPlan {
	g, _ := n.guests().Owner(id) // CheckMigration reports a guest without a configuration
	p := rollout.GuestPlan{VMID: id, Action: rollout.Live}
	if g.Config != nil {
		p.Name = g.Config.Name()
	}
	check, err := n.d.Checks.CheckMigration(ctx, id, "", "")
	var reasons []string
	for _, issue := range check.Blockers {
		if issue.Code != api.IssueGuest { // a lock is temporary
			reasons = append(reasons, issue.Message)
		}
	}
	if len(reasons) == 0 && !slices.ContainsFunc(check.Targets, func(t api.MigrationTarget) bool {
		return len(t.Reasons) == 0
	}) {
		for _, t := range check.Targets {
			reasons = append(reasons, t.Node+": "+t.Reasons[0].Message)
		}
	}
	if err != nil {
		reasons = []string{err.Error()}
	}
	switch why, whyNoLiveMigration := cmp.Or(strings.Join(reasons, "; "), n.d.Drain.StayReason(id)),
		n.d.Assessment().NoLive(id); {
	case whyNoLiveMigration != "":
		p.Action, p.Reason = rollout.Stays, "HA restarts it on another node: "+whyNoLiveMigration
	case why != "":
		p.Action, p.Reason = rollout.Stays, why
	case g.Kind() == model.CT:
		p.Action = rollout.Restart
	case len(check.LocalDisks) > 0:
		p.Reason = "its local disks are copied, unless they are replicated"
	}
	return p
}

// Apt implements [Machine].
func (n *Node) Apt(ctx context.Context, job string, install bool, logf Logf) error {
	return n.d.System.Upgrade(ctx, job, install, logf)
}

// Running implements [Machine]. A witness (a node that only votes) counts as being in maintenance mode, because it
// never gets guests.
func (n *Node) Running() ([]model.VMID, bool) {
	// A record that cannot be decoded counts as no request for maintenance mode.
	request, _ := storecache.Get[ha.NodeRequest](n.d.Cache.Snapshot(), model.HARequestPrefix+n.d.Node)
	return slices.Sorted(maps.Keys(n.d.Processes.List())), request.Value.Maintenance || n.roster().IsWitness(n.d.Node)
}

// Relocated implements [Machine].
func (n *Node) Relocated() []model.VMID {
	running, _ := n.Running()
	assessment := n.d.Assessment()
	return slices.DeleteFunc(running, func(id model.VMID) bool { return assessment.NoLive(id) == "" })
}

// Drain implements [Machine].
func (n *Node) Drain(ctx context.Context) error {
	if n.roster().IsWitness(n.d.Node) {
		return nil
	}
	upid, err := n.d.Drain.DrainGuests(ctx, api.DrainOptions(drain.DefaultBudget()))
	if err == nil {
		err = n.d.Tasks.Wait(ctx, upid)
	}
	if maintenance.OnlyGuestsRemain(err) {
		return guestsRemainError{err}
	}
	return err
}

// errGuestsRemain matches the error of [Machine.Drain] if the only problem is that guests remain on the node.
var errGuestsRemain = errors.New("guests remain")

type guestsRemainError struct{ error }

func (guestsRemainError) Is(target error) bool { return target == errGuestsRemain }

// Reboot implements [Machine].
func (n *Node) Reboot(ctx context.Context) error { return n.d.Nodes.ShutdownNode(ctx, true) }

// CancelReboot implements [Machine].
func (n *Node) CancelReboot(ctx context.Context) error {
	tasks, err := n.d.Tasks.ListTasks(ctx)
	if i := slices.IndexFunc(tasks, func(t model.Task) bool { return t.End == 0 && t.Type == "nodereboot" }); i >= 0 {
		return n.d.Tasks.CancelTask(ctx, tasks[i].UPID)
	}
	return err
}

const (
	// returnPoll is the interval at which a guest's return is checked.
	returnPoll = 500 * time.Millisecond
	// haTimeout is how long HA may take to migrate a guest before the guest counts as staying where it is.
	haTimeout = 15 * time.Second
	// busyTimeout is how long the return waits for a lock on a guest, such as a backup's, or for its node.
	busyTimeout = time.Hour
)

// Return implements [Machine].
func (n *Node) Return(ctx context.Context, u rollout.NodeUpdate, logf Logf) error {
	for errors.Is(n.d.QEMU(ctx), hostinfo.ErrUndecided) && ctx.Err() == nil { // until then, the node refuses guests
		wait.Sleep(ctx, returnPoll)
	}
	// u.Maintenance means that the node was in maintenance mode before the update, and so stays in it.
	if !u.Maintenance {
		if err := n.d.Nodes.Maintenance(ctx, n.d.Node, false); err != nil {
			return err
		}
	}
	managed, err := n.d.Managed()
	if err != nil {
		return err
	}
	var haManaged []model.VMID
	for _, id := range u.Guests {
		g, ownerErr := n.guests().Owner(id)
		switch {
		case ownerErr != nil:
		// Staying lists the guests that could not migrate, so the reboot has shut them down.
		case g.Node == n.d.Node && !managed(id) && u.Rebooted && slices.Contains(u.Staying, id):
			err = n.start(ctx, id, logf)
		case g.Node == n.d.Node || u.Maintenance:
		case managed(id):
			haManaged = append(haManaged, id)
		default:
			err = n.migrateBack(ctx, id, logf)
		}
		if err != nil {
			return fmt.Errorf("guest %s: %w", id, err)
		}
	}
	return n.awaitFailback(ctx, haManaged, logf)
}

// retryWhileBusy repeats f while it fails with model.ErrBusy, for up to busyTimeout.
func retryWhileBusy(ctx context.Context, f func() error) error {
	for began := time.Now(); ; wait.Sleep(ctx, returnPoll) {
		if err := f(); !errors.Is(err, model.ErrBusy) || time.Since(began) > busyTimeout || ctx.Err() != nil {
			return err
		}
	}
}

func (n *Node) start(ctx context.Context, id model.VMID, logf Logf) error {
	logf("starting guest %s, which the reboot has shut down", id)
	return retryWhileBusy(ctx, func() error {
		if n.d.Processes.Get(id) != nil {
			return nil
		}
		upid, err := n.d.Power.Start(ctx, id, api.PowerRequest{})
		if err == nil {
			err = n.d.Tasks.Wait(ctx, upid)
		}
		if n.d.Processes.Get(id) != nil { // it may have been started by its onboot option
			return nil
		}
		return err
	})
}

// migrateToCaller starts the migration of a guest to the requesting node, which ran the guest before its update.
func (n *Node) migrateToCaller(ctx context.Context, to string, id model.VMID) (upid string, err error) {
	running, container := n.d.Processes.Get(id) != nil, n.guests().Kind(id) == model.CT
	return n.d.Migrate(ctx, id, api.MigrateRequest{
		Target: to, Online: running && !container, Restart: running && container,
	})
}

func (n *Node) migrateBack(ctx context.Context, id model.VMID, logf Logf) error {
	logf("migrating guest %s back", id)
	return retryWhileBusy(ctx, func() error {
		g, err := n.guests().Owner(id)
		if err != nil || g.Node == n.d.Node {
			return nil // it was deleted, or has arrived
		}
		upid, err := n.d.Peers.Call[string](ctx, g.Node, migratePath, id)
		var t model.Task
		for ; err == nil && t.End == 0; wait.Sleep(ctx, returnPoll) {
			t, err = n.d.Peers.Call[model.Task](ctx, g.Node, taskPath, upid)
		}
		if err == nil && model.TaskFailed(t.ExitStatus) {
			return fmt.Errorf("its migration from %s has failed: %s", g.Node, t.ExitStatus)
		}
		return err
	})
}

// awaitFailback waits while HA migrates the given HA-managed guests back to this node.
func (n *Node) awaitFailback(ctx context.Context, ids []model.VMID, logf Logf) error {
	for lastProgress := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, returnPoll) {
		assessment := n.d.Assessment()
		ids = slices.DeleteFunc(ids, func(id model.VMID) bool {
			g, err := n.guests().Owner(id)
			if slices.Contains(assessment.Departing(g.Node), id) {
				lastProgress = time.Now()
			}
			return err != nil || g.Node == n.d.Node && n.d.Processes.Get(id) != nil
		})
		if len(ids) == 0 || time.Since(lastProgress) > haTimeout {
			for _, id := range ids {
				logf("NOTE: HA has not brought guest %s back; see 'sauh ha explain %[1]s'", id)
			}
			return nil
		}
	}
	return ctx.Err()
}
