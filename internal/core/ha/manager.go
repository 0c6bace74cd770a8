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
	seen          time.Duration // when view arrived
	ready         bool          // a view has arrived
	tracker       actionTracker
	next          time.Duration // the last wake, 0 for none
	wasActive     bool          // this is the active manager
	since         time.Duration // when it became active
	fenceProgress map[string]*fenceProgress
	waits         map[model.VMID]wait
	moveAttempts  map[model.VMID]moveAttempts
	sentBack      map[model.VMID]string // see sendBack
	balancer      place.Balancer
	storageLosses map[storageLoss]lossState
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
		sentBack: make(map[model.VMID]string),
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
		s.view, s.seen, s.ready = ev, now, true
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
		return s, s.wakeAgain(0) // the effect arrives with a view
	case FenceResult:
		s.tracker.done(ActionDone{Action: ev.Action})
		next, proved := s.onFenceResult(now, ev)
		if proved {
			return s, s.requestView(now)
		}
		return s, s.wakeAgain(next)
	case ActionFailed:
		retry := s.tracker.failed(now, ev, s.p)
		s.fenceFailed(now, ev)
		return s, s.wakeAgain(retry)
	}
	actions := s.decide(now)
	s.next = 0
	if n := len(actions); n > 0 {
		if w, ok := actions[n-1].(Wake); ok {
			s.next = w.At
		}
	}
	return s, actions
}

// requestView asks for a fresh view at once. The previous view must not be used: if this agent has been paused since
// then, all nodes would appear dead.
func (s *State) requestView(now time.Duration) []Action {
	s.next = max(now, 1)
	return s.wakeAgain(0)
}

// wakeAgain repeats the last wake, or requests an earlier one.
func (s *State) wakeAgain(at time.Duration) []Action {
	if at > 0 && (s.next == 0 || at < s.next) {
		s.next = at
	}
	if s.next == 0 || !s.ready {
		return nil
	}
	return []Action{Wake{s.next}}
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
		s.since = now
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
	// moves counts the guests that are moving to or from each node. moving has the SIDs of those that were moving when
	// the evaluation began. infoWrites counts the purely informative statuses written.
	moves        map[string]int
	moving       map[string]bool
	infoWrites   int
	place        *placement          // nil until it is needed
	replicaCache map[string][]string // cache of replicaStorages; nil until it is needed
}

// selfUsable reports whether this node is registered, and is neither fenced nor shut down.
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
	d.clearIntents()
	d.countMoves()
	plan := d.plan()
	d.queryFenceDevices(plan)
	for _, name := range d.names {
		if n := d.nodes[name]; n.takeover && !n.Live.Fenced {
			d.fenceNode(n, plan.lost[name], plan.blockedGuest[name])
		}
	}
	for _, g := range plan.fenced {
		d.recoverGuest(g)
	}
	for _, g := range plan.stuck {
		d.reportRecovery(g)
	}
	for _, g := range plan.disabled {
		d.disable(g)
	}
	d.services()
	d.recordOutages()
}

// wakeAtRearm requests a wake for when a timed disarm ends, because no store event signals that.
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

// wakeIn requests a wake after wait.
func (d *decision) wakeIn(wait time.Duration) { d.out.wake(d.now + wait) }
