package ha

import (
	"fmt"
	"time"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/place"
)

// State is the manager's state machine. Every agent has one; all but the active one only watch the active manager.
// Everything important is in the store, so a new manager can decide from its first view. The zero value is not usable;
// see [New].
type State struct {
	self          string
	p             Params
	view          View
	viewArrivedAt time.Duration // when view arrived
	ready         bool          // a view has arrived
	tracker       actionTracker
	// time of the last requested Wake (the timer for the next evaluation), 0 for none
	nextWake                  time.Duration
	wasActive                 bool          // this was the active manager at the last evaluation
	activeSince               time.Duration // when it became active
	fenceProgress             map[string]*fenceProgress
	waits                     map[model.VMID]wait
	moveAttempts              map[model.VMID]moveAttempts
	returnedToMaintenanceNode map[model.VMID]string // see returnToMaintenanceNode
	balancer                  place.Balancer
	storageLosses             map[storageLoss]lossState
}

// moveAttempts counts this manager's requests to move a guest off node, and has the time of the last one.
type moveAttempts struct {
	node  string
	times int
	at    time.Duration
}

// wait records when this manager first saw the record that started a backoff.
type wait struct {
	revision int64
	since    time.Duration
}

// New returns the manager for the node self.
func New(self string, p Params) State {
	return State{
		self: self, p: p, tracker: newActionTracker(), fenceProgress: make(map[string]*fenceProgress),
		waits: make(map[model.VMID]wait), moveAttempts: make(map[model.VMID]moveAttempts),
		returnedToMaintenanceNode: make(map[model.VMID]string),
	}
}

// Active reports whether this node's manager is the active one, according to the last view.
func (s State) Active() bool {
	return s.ready && s.view.ManagerRevision != 0 && s.view.Manager.Node == s.self
}

// Step applies an event at now and returns the actions to execute. All calls must use the same clock. Step consumes s:
// only the returned state may be used afterwards. The maps of a View must not be modified after the call.
func (s State) Step(now time.Duration, ev Event) (State, []Action) {
	switch ev := ev.(type) {
	case View:
		s.view, s.viewArrivedAt, s.ready = ev, now, true
		s.tracker.caughtUp(ev.Revision)
		s.trackLiveness(now)
	case ActionDone:
		s.tracker.done(ev)
		switch a := ev.Action.(type) {
		case TakeManager:
			if ev.Revision > s.view.Revision {
				s.view.Manager, s.view.ManagerRevision = a.Manager, ev.Revision
			}
			return s, s.requestView(now)
		case TriggerFence:
			s.onTriggered(a)
		}
		return s, s.rearmTimer(0) // the action's effect shows in a later view
	case FenceResult:
		s.tracker.done(ActionDone{Action: ev.Action})
		next, fenceConfirmed := s.onFenceResult(now, ev)
		if fenceConfirmed {
			return s, s.requestView(now)
		}
		return s, s.rearmTimer(next)
	case ActionFailed:
		retry := s.tracker.failed(now, ev, s.p)
		s.fenceFailed(now, ev)
		return s, s.rearmTimer(retry)
	}
	actions := s.decide(now)
	s.nextWake = 0
	if n := len(actions); n > 0 {
		if w, ok := actions[n-1].(Wake); ok {
			s.nextWake = w.At
		}
	}
	return s, actions
}

// requestView asks for a fresh view at once. The previous view must not be used: if this agent has been paused since
// then, all nodes would appear dead.
func (s *State) requestView(now time.Duration) []Action {
	s.nextWake = max(now, 1)
	return s.rearmTimer(0)
}

// rearmTimer repeats the last Wake action, or requests an earlier one if at is not 0. A Step that returns no Wake would
// cancel the timer.
func (s *State) rearmTimer(at time.Duration) []Action {
	if at > 0 && (s.nextWake == 0 || at < s.nextWake) {
		s.nextWake = at
	}
	if s.nextWake == 0 || !s.ready {
		return nil
	}
	return []Action{Wake{s.nextWake}}
}

// decide evaluates the whole view and returns the actions that are not already pending.
func (s *State) decide(now time.Duration) []Action {
	if !s.ready {
		return nil
	}
	if !s.view.Quorate || !s.view.LeaseValid {
		return []Action{Wake{now + s.p.NoQuorumPoll}}
	}
	s.tracker.expire(now, s.p)
	d := decision{State: s, now: now, out: outbox{actionTracker: s.tracker, now: now}}
	d.assessNodes()
	if !d.selfUsable() {
		return []Action{Wake{now + s.p.NoQuorumPoll}}
	}
	active := s.Active()
	if active && !s.wasActive {
		s.activeSince = now
	}
	s.wasActive = active
	if active {
		d.manage()
	} else {
		d.watchManager()
	}
	return d.out.actions()
}

// decision is one evaluation of the view.
type decision struct {
	*State
	now   time.Duration
	out   outbox
	nodes map[string]*node
	names []string // of nodes, in the view's order
	// moves counts the guests that are moving to or from each node. moving has the SIDs (resource IDs, such as vm:100)
	// of those that were moving when the evaluation began. infoWrites counts the purely informative statuses written.
	moves        map[string]int
	moving       map[string]bool
	infoWrites   int
	place        *placement          // nil until it is needed
	replicaCache map[string][]string // cache of replicaStorages; nil until it is needed
}

// selfUsable reports whether this node has a liveness record (its lease record in the store), and is neither fenced nor
// shut down.
func (d *decision) selfUsable() bool {
	n := d.nodes[d.self]
	return n != nil && n.LiveRevision != 0 && !n.Live.Fenced && !n.Live.CleanShutdown
}

// watchManager takes over as manager if the current one is gone.
func (d *decision) watchManager() {
	why, at := d.managerGone()
	if why == "" {
		d.out.wake(at)
		return
	}
	d.out.add(TakeManager{
		IfRevision: d.view.ManagerRevision,
		Manager:    model.Manager{Node: d.self, Term: d.view.Manager.Term + 1},
		Reason:     why,
	})
}

// managerGone returns why the manager must be replaced, or else when to check again.
func (d *decision) managerGone() (why string, at time.Duration) {
	name := d.view.Manager.Node
	m := d.nodes[name]
	switch {
	case d.view.ManagerRevision == 0:
		return "the cluster has no manager", 0
	case m == nil || m.LiveRevision == 0:
		return name + ", the previous manager, is not a cluster member", 0
	case m.Live.Fenced:
		return name + ", the previous manager, is fenced", 0
	case m.Live.CleanShutdown:
		return name + ", the previous manager, has stopped", 0
	case m.sinceRenewal >= d.p.Suspect:
		return fmt.Sprintf("%s, the previous manager, has been unresponsive for %s",
			name, m.sinceRenewal.Round(100*time.Millisecond)), 0
	default:
		return "", d.now + d.p.Suspect - m.sinceRenewal
	}
}

// manage makes the active manager's decisions.
func (d *decision) manage() {
	d.wakeAtRearm()
	d.abortFencedMigrations()
	d.countMoves()
	plan := d.plan()
	d.queryFenceDevices(plan)
	for _, name := range d.names {
		if n := d.nodes[name]; n.takeover && !n.Live.Fenced {
			d.fenceNode(n, plan.awaitingFence[name], plan.blockedGuest[name])
		}
	}
	for _, g := range plan.readyToRecover {
		d.recoverGuest(g)
	}
	for _, g := range plan.unrecoverable {
		d.reportRecovery(g)
	}
	for _, g := range plan.disabled {
		d.markDisabled(g)
	}
	d.services()
	d.recordOutages()
}

// wakeAtRearm sets the timer for when a temporary disarming of HA ends, because no store event signals that.
func (d *decision) wakeAtRearm() {
	d.wakeAtDisarmEnd(d.view.Mode.Disarm, d.view.Mode.Until)
	for _, n := range d.nodes {
		d.wakeAtDisarmEnd(n.Request.Disarm, n.Request.Until)
	}
}

func (d *decision) wakeAtDisarmEnd(how Disarm, until int64) {
	if left := endsIn(how, until, d.view.Unix); left > 0 {
		d.wakeIn(left)
	}
}

// setStatus writes a guest's status unless it is unchanged, and consumes the command of the given revision.
func (d *decision) setStatus(g Guest, st Status, command int64) {
	old := d.view.Statuses[g.VMID]
	if old.Equivalent(st) && command == 0 {
		return
	}
	d.out.add(SetStatus{
		VMID: g.VMID, Kind: g.Kind, IfRevision: old.Revision, Command: command,
		Status: st.after(old.Status, d.self, d.view.Unix),
	})
}

// statusPending reports whether a write of the guest's status is pending.
func (d *decision) statusPending(g Guest) bool {
	return d.tracker.pending(SetStatus{VMID: g.VMID, Kind: g.Kind}.Key()) != nil
}

// wakeIn requests another evaluation after wait.
func (d *decision) wakeIn(wait time.Duration) { d.out.wake(d.now + wait) }
