// Package rollout describes a rolling update of a cluster: its plan, its record in the store, and how that record
// changes. It has no I/O; agent/admin/update executes it.
//
// There is no coordinator. The first node in the record that is not done carries out its own steps and records each
// one, so the update survives the reboot of any node, and two nodes never work at once. Start reading with [Update].
package rollout

import (
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// Key is the store key of the latest [Update].
const Key = "update/run"

// UpdateOptions are the user's choices.
type UpdateOptions struct {
	// RebootOnly reboots every node, and installs nothing.
	RebootOnly bool `json:"reboot_only,omitempty"`
	// Shutdown allows a reboot to shut down the guests that cannot migrate. They are started again afterwards.
	Shutdown bool `json:"shutdown,omitempty"`
}

// The values of GuestPlan.Action: what an update does with a running guest.
const (
	Live    = "live"     // it migrates away and back
	Restart = "restart"  // a container restarts on another node, and later again on its original node
	Stays   = "shutdown" // it cannot migrate, so a reboot shuts it down
)

// GuestPlan is a running guest in a plan.
type GuestPlan struct {
	VMID   model.VMID `json:"vmid"`
	Name   string     `json:"name,omitempty"`
	Action string     `json:"action"`
	Reason string     `json:"reason,omitempty"`
}

// NodePlan is what an update would do on one node.
type NodePlan struct {
	Node string `json:"node"`
	// Packages lists the upgradable packages, according to the node's package lists.
	Packages []string `json:"packages"`
	// Reboot says why the node already needs a reboot, or is "".
	Reboot string `json:"reboot,omitempty"`
	// StaleGuests means that running guests still use a QEMU or LXC binary that has since been upgraded.
	StaleGuests bool        `json:"stale_guests,omitempty"`
	Guests      []GuestPlan `json:"guests"`
	// Obstacle says why the node cannot go down now, or is "".
	Obstacle string `json:"obstacle,omitempty"`
}

// Needed reports whether the update has anything to do on the node.
func (p NodePlan) Needed(o UpdateOptions) bool {
	return o.RebootOnly || len(p.Packages) > 0 || p.Reboot != "" || p.StaleGuests
}

// Staying lists the guests that cannot migrate, and so stay on the node.
func (p NodePlan) Staying() (ids []model.VMID) {
	for _, g := range p.Guests {
		if g.Action == Stays {
			ids = append(ids, g.VMID)
		}
	}
	return ids
}

// UpdatePlan is what an update would do, in order.
type UpdatePlan struct {
	Nodes []NodePlan `json:"nodes"`
	// Blockers say why it cannot start.
	Blockers []string `json:"blockers"`
}

// NewPlan collects the blockers of the nodes' plans.
func NewPlan(nodes []NodePlan, o UpdateOptions) UpdatePlan {
	p := UpdatePlan{Nodes: nodes, Blockers: []string{}}
	for _, n := range nodes {
		if n.Obstacle != "" && !slices.Contains(p.Blockers, n.Obstacle) {
			p.Blockers = append(p.Blockers, n.Obstacle)
		}
	}
	for _, n := range nodes {
		for _, id := range n.Staying() {
			if n.Needed(o) && !o.Shutdown {
				p.Blockers = append(p.Blockers,
					fmt.Sprintf("guest %s on %s cannot migrate; stop it, or allow a shutdown", id, n.Node))
			}
		}
	}
	return p
}

// The steps of a node, in order.
const (
	Pending  = "pending"
	Download = "download" // before the drain, so that an unreachable mirror disturbs no guest
	Drain    = "drain"
	Upgrade  = "upgrade"
	Reboot   = "reboot"
	Verify   = "verify" // waits for quorum, Ceph and replicas
	Return   = "return" // brings the guests back
	Done     = "done"   // also a state
)

// The states of an update, besides [Done].
const (
	Running  = "running"
	Failed   = "failed"
	Canceled = "canceled"
)

// NodeUpdate is one node's progress.
type NodeUpdate struct {
	Node string `json:"node"`
	Step string `json:"step"`
	// Waiting says what the node waits for, or is "".
	Waiting string `json:"waiting,omitempty"`
	// UPID is the node's latest task, which has the log.
	UPID string `json:"upid,omitempty"`
	// Job names the APT job that was started to install the packages.
	Job string `json:"job,omitempty"`
	// BootID is that of the boot in which the step began.
	BootID   string `json:"boot_id,omitempty"`
	Packages int    `json:"packages,omitempty"`
	Rebooted bool   `json:"rebooted,omitempty"`
	// Drained is set from the first drain on. Maintenance says whether the node was in maintenance mode before it.
	Drained     bool `json:"drained,omitempty"`
	Maintenance bool `json:"maintenance,omitempty"`
	// Guests lists the guests that ran on the node before the drain. Staying lists those that cannot migrate, and that
	// the user allows to be shut down.
	Guests  []model.VMID `json:"guests,omitempty"`
	Staying []model.VMID `json:"staying,omitempty"`
}

// Update is the record of an update. The zero value means that there has been none.
type Update struct {
	UpdateOptions
	// Attempt is a unique ID of the update's start or latest resumption. A task of another attempt must not change the
	// record.
	Attempt string       `json:"attempt,omitempty"`
	User    string       `json:"user,omitempty"`
	Started int64        `json:"started,omitempty"` // Unix seconds
	State   string       `json:"state"`
	Error   string       `json:"error,omitempty"`
	Nodes   []NodeUpdate `json:"nodes"`
	// Canceling means that the user has canceled the update. It ends when the current node is done, or has to wait.
	Canceling bool `json:"canceling,omitempty"`
	// Noout means that the update has set Ceph's flag noout, which is cleared when it is no longer running.
	Noout bool `json:"noout,omitempty"`
}

// Current returns the node whose turn it is, or nil.
func (u *Update) Current() *NodeUpdate {
	if i := slices.IndexFunc(u.Nodes, func(n NodeUpdate) bool { return n.Step != Done }); i >= 0 {
		return &u.Nodes[i]
	}
	return nil
}

// CheckStart returns why no new update can replace u.
func (u *Update) CheckStart() error {
	switch u.State {
	case Running:
		return model.Errorf(model.ErrBusy, "an update is running; see 'sauh cluster update status'")
	case Failed:
		return model.Errorf(model.ErrConflict, "the last update has failed (%s); run 'sauh cluster update resume' or "+
			"'sauh cluster update cancel'", u.Error)
	}
	return nil
}

// Begin returns a running update for a plan. If u has failed, it is resumed: its nodes keep their progress, and
// [UpdateOptions.Shutdown] applies only to the node at which it stopped.
func (u *Update) Begin(p UpdatePlan, o UpdateOptions, attempt, user string, now time.Time) Update {
	next := Update{UpdateOptions: o, Attempt: attempt, User: user, Started: now.Unix(), State: Running, Noout: u.Noout}
	planned := func(node string) int {
		return slices.IndexFunc(p.Nodes, func(n NodePlan) bool { return n.Node == node })
	}
	if u.State == Failed {
		next.Started = u.Started
		next.Nodes = slices.DeleteFunc(slices.Clone(u.Nodes), func(n NodeUpdate) bool { return planned(n.Node) < 0 })
	} else {
		for _, n := range p.Nodes {
			next.Nodes = append(next.Nodes, NodeUpdate{Node: n.Node, Step: Pending})
		}
	}
	for i := range next.Nodes {
		n := &next.Nodes[i]
		if n.Waiting = ""; n.Step != Reboot { // in that step, BootID shows whether the reboot has happened
			n.BootID = ""
		}
		plan, resumed := p.Nodes[planned(n.Node)], u.State == Failed
		if o.Shutdown && (resumed && n == next.Current() || !resumed && plan.Needed(o)) {
			n.Staying = Union(n.Staying, plan.Staying())
			for _, g := range plan.Guests {
				if n.Drained { // the drain left this guest behind, whatever the plan expects
					n.Staying = Union(n.Staying, []model.VMID{g.VMID})
				}
			}
		}
	}
	if next.Current() == nil {
		next.State = Done
	}
	return next
}

// Union returns the IDs that are in either list, sorted and without duplicates.
func Union(a, b []model.VMID) []model.VMID {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// Advance moves the current node to a step, and ends the update if nothing is left to do.
func (u *Update) Advance(step string) {
	n := u.Current()
	n.Step, n.Waiting = step, ""
	switch {
	case u.Current() == nil:
		u.State = Done
	case step == Done && u.Canceling:
		u.State = Canceled
	}
}

// Fail stops the update at its current node.
func (u *Update) Fail(why string) {
	n := u.Current()
	u.State, u.Error, n.Waiting = Failed, fmt.Sprintf("node %s, step %s: %s", n.Node, n.Step, why), ""
}

// Cancel abandons a failed update, or lets a running one end early.
func (u *Update) Cancel() error {
	switch u.State {
	case Running:
		if u.Canceling = true; u.Current().Step == Pending {
			u.State = Canceled
		}
	case Failed:
		u.State = Canceled
	default:
		return model.Errorf(model.ErrNotFound, "no update is running or has failed")
	}
	return nil
}

// OfflineLimit is how long the current node may be offline before the others stop the update.
func OfflineLimit(step string) time.Duration {
	if step == Reboot {
		return 30 * time.Minute // some servers test their memory for a long time
	}
	return 5 * time.Minute // an upgrade restarts the agent
}
