package notify

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	core "sauh.dev/sauh/internal/core/notify"
	"sauh.dev/sauh/internal/core/pveconf"
)

const (
	storeTimeout = 10 * time.Second
	// doctorTimeout exceeds the time that `sauh doctor`, the cluster's diagnostic check, waits for a node.
	doctorTimeout = time.Minute
)

// loop is the state of [Service.Run]. Only its goroutine uses the fields.
type loop struct {
	*Service
	wg sync.WaitGroup
	// finished receives the results of background work, as functions that the loop calls.
	finished chan func()

	// sending has the targets with an attempt that is running or not recorded yet.
	sending  map[string]bool
	attempts []core.Attempt
	// senderSeen is when the sender was last online.
	senderSeen time.Time

	doctorRunning bool
	lastDoctorRun time.Time    // when doctor last ran; zero while this node is not the sender
	doctorRuns    int          // since this node became the sender
	doctorReport  *core.Report // the report of doctor's last run, until it is recorded

	lastVerdictCheck time.Time // when the HA verdict was last due
	plannedOps       core.Planned

	outage outage
}

// Run does this node's part until ctx is done. It publishes the node's alarms about guests that ran twice, replaces a
// failed sender (the one node that delivers notifications), and delivers notifications while this node is the sender.
func (s *Service) Run(ctx context.Context) {
	l := &loop{Service: s, finished: make(chan func()), sending: map[string]bool{}, senderSeen: time.Now()}
	l.plannedOps = core.Planned{}
	defer l.wg.Wait()
	tick := time.NewTicker(s.Timing.Poll)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case apply := <-l.finished:
			apply()
		case <-tick.C:
		}
		if err := l.step(ctx, time.Now()); err != nil {
			s.Log.Debug("notification state not written; retrying", "err", err)
		}
	}
}

// background runs work in a goroutine, and then the function that it returns in the loop.
func (l *loop) background(ctx context.Context, work func() (apply func())) {
	l.wg.Go(func() {
		apply := work()
		select {
		case l.finished <- apply:
		case <-ctx.Done():
		}
	})
}

func (l *loop) step(ctx context.Context, now time.Time) error {
	snap := l.Cache.Snapshot()
	c := l.configuration(snap)
	if !l.Quorate() {
		l.senderSeen = now
		l.reportOutage(ctx, c, now, nil)
		return nil
	}
	err := l.stepWithQuorum(ctx, snap, c, now)
	if err == nil || errors.Is(err, store.ErrConflict) {
		l.endOutage()
	} else {
		l.reportOutage(ctx, c, now, err)
	}
	return err
}

// stepWithQuorum is the part of a step that needs quorum.
func (l *loop) stepWithQuorum(ctx context.Context, snap storecache.Snapshot, c configuration, now time.Time) error {
	if c.err != nil {
		return nil // doctor reports the error, and new events are sent once the file is corrected
	}
	if err := l.publishAlarms(ctx, snap, len(c.inUse) > 0); err != nil {
		return err
	}
	record, parseErr := storecache.Get[core.State](snap, StateKey)
	switch sender := record.Value.Sender; {
	case len(c.inUse) == 0:
		l.resignAsSender(now)
		return l.write(ctx, snap, StateKey, nil)
	case sender == l.Node:
	case sender != "" && l.isUp(snap, sender):
		l.resignAsSender(now)
		l.trackPlannedOperations(snap, now)
		return nil
	case sender != "" && now.Sub(l.senderSeen) < l.Timing.Takeover:
		return nil
	}
	next := record.Value.Clone()
	next.Sender = l.Node
	if record.Revision == 0 || parseErr != nil {
		for _, r := range haReports(snap, now) {
			next.Ignore(r) // they happened before notifications were configured
		}
	}
	l.update(ctx, next, snap, c, now)
	if err := l.write(ctx, snap, StateKey, state.MustJSON(next)); err != nil {
		return err
	}
	l.doctorReport = nil
	l.forgetAttempts()
	l.runDoctorIfDue(ctx, next, now)
	for _, target := range c.inUse {
		if waiting := next.Waiting(target); len(waiting) > 0 && next.Due(target, now) && !l.sending[target] {
			l.sending[target] = true
			via := l.deliveryNode(snap, next.Targets[target].Failures)
			l.background(ctx, func() func() {
				a := l.attempt(ctx, via, target, waiting)
				return func() { l.attempts = append(l.attempts, a) }
			})
		}
	}
	return nil
}

func (l *loop) isUp(snap storecache.Snapshot, node string) bool {
	_, member := snap.Get(model.NodePrefix + node)
	return node == l.Node || member && l.Online(node)
}

// resignAsSender drops the state that only the sender needs. A delivery that was not recorded is repeated by the next
// sender.
func (l *loop) resignAsSender(now time.Time) {
	l.senderSeen, l.lastDoctorRun, l.doctorRuns, l.doctorReport = now, time.Time{}, 0, nil
	l.forgetAttempts()
}

func (l *loop) forgetAttempts() {
	for _, a := range l.attempts {
		delete(l.sending, a.Target)
	}
	l.attempts = nil
}

// update records the finished attempts and queues what is new.
func (l *loop) update(ctx context.Context, next *core.State, snap storecache.Snapshot, c configuration, now time.Time) {
	for _, a := range l.attempts {
		next.Record(a)
	}
	if revision := max(c.revisions[0], c.revisions[1]); revision != next.ConfigRevision {
		next.ConfigRevision = revision
		for _, target := range c.inUse {
			next.RetryNow(target)
		}
	}
	reports := append(haReports(snap, now),
		core.Replications(values[model.ReplicationState](snap, model.ReplicationPrefix), now),
		core.DoubleRuns(values[core.Alarms](snap, AlarmsPrefix), func(node string) bool {
			return l.isUp(snap, node)
		}, now),
	)
	reports = append(reports, l.protectionReports(ctx, snap, now)...)
	if l.doctorReport != nil {
		reports = append(reports, *l.doctorReport)
	}
	for _, r := range reports {
		for _, n := range next.Observe(r) {
			next.Enqueue(l.applyTemplates(n), l.Cluster, c.Route(n, time.Local))
		}
	}
	next.Prune(c.inUse, now)
}

func haReports(snap storecache.Snapshot, now time.Time) []core.Report {
	history, _ := storecache.Get[ha.Failovers](snap, ha.FailoversKey) // a damaged history has nothing to report
	name := func(id model.VMID) string {
		for kv := range snap.All(model.NodePrefix) {
			if g, ok := state.GuestOn(snap, kv.Key[len(model.NodePrefix):], id); ok {
				key := "name"
				if g.Kind() == model.CT {
					key = "hostname"
				}
				name, _ := g.Config.Get(key)
				return name
			}
		}
		return ""
	}
	return []core.Report{
		core.Fencings(history.Value, values[model.Live](snap, model.LivePrefix), now),
		core.Failovers(history.Value, name, now),
	}
}

// values returns the records below prefix that can be decoded.
func values[T any](snap storecache.Snapshot, prefix string) map[string]T {
	records, _ := storecache.List[T](snap, prefix) // the store cache logs those that cannot be decoded
	out := make(map[string]T, len(records))
	for key, r := range records {
		out[key] = r.Value
	}
	return out
}

// write stores value, or deletes the key if it is nil, unless the key has changed since snap. It writes nothing if the
// key has that value.
func (l *loop) write(ctx context.Context, snap storecache.Snapshot, key string, value []byte) error {
	old, exists := snap.Get(key)
	if exists == (value != nil) && bytes.Equal(old.Value, value) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	revision, err := l.Store.Txn(ctx, store.Txn{
		If:   []store.Cond{{Key: key, Revision: old.ModRevision}},
		Then: []store.Op{{Key: key, Value: value, Delete: value == nil}},
	})
	if err != nil {
		return fmt.Errorf("write %s: %w", key, err)
	}
	return l.Cache.Await(ctx, revision)
}

// publishAlarms copies this node's alarms to the store, where the sender finds them.
func (l *loop) publishAlarms(ctx context.Context, snap storecache.Snapshot, wanted bool) error {
	key := AlarmsPrefix + l.Node
	if !wanted {
		return l.write(ctx, snap, key, nil)
	}
	raised, err := l.Alarms(ctx)
	if err != nil {
		return err
	}
	if len(raised) == 0 {
		return l.write(ctx, snap, key, nil)
	}
	old, _ := storecache.Get[core.Alarms](snap, key) // a damaged record is replaced
	alarms := core.Alarms{}
	for _, a := range raised {
		if id, err := pveconf.ParseSID(a.SID); err == nil {
			// Keep the alarm's first text, because the evidence in it changes with every heartbeat.
			alarms[id] = cmp.Or(old.Value[id], a.Text)
		}
	}
	return l.write(ctx, snap, key, state.MustJSON(alarms))
}

// runDoctorIfDue starts a run of doctor if one is due.
func (l *loop) runDoctorIfDue(ctx context.Context, record *core.State, now time.Time) {
	if l.lastDoctorRun.IsZero() {
		l.lastDoctorRun = now
	}
	interval := l.Timing.Doctor
	if l.doctorRuns == 0 || record.Awaits(core.Doctor) {
		interval = l.Timing.Confirm
	}
	if l.doctorRunning || now.Sub(l.lastDoctorRun) < interval {
		return
	}
	l.doctorRunning = true
	l.background(ctx, func() func() {
		ctx, cancel := context.WithTimeout(ctx, doctorTimeout)
		defer cancel()
		e, err := l.Examine(ctx)
		return func() {
			l.doctorRunning, l.lastDoctorRun = false, time.Now()
			l.doctorRuns++
			if err != nil {
				l.Log.Warn("periodic health check failed", "err", err)
			} else if l.Quorate() { // otherwise the findings show only this side of a partition
				report := core.DoctorErrors(e.Findings, e.Nodes, l.Timing.Confirm, l.lastDoctorRun)
				l.doctorReport = &report
			}
		}
	})
}

// deliveryNode returns the node that makes the next attempt, given the number of failures. Every other retry goes
// through one of the other nodes, in case only this one cannot reach the target.
func (l *loop) deliveryNode(snap storecache.Snapshot, failures int) string {
	others := slices.DeleteFunc(members(snap), func(node string) bool { return node == l.Node || !l.Online(node) })
	if failures%2 == 0 || len(others) == 0 {
		return l.Node
	}
	return others[failures/2%len(others)]
}

func members(snap storecache.Snapshot) []string {
	return slices.Sorted(maps.Keys(values[model.Node](snap, model.NodePrefix)))
}

// attempt sends notifications to a target in order, until the target turns out to be unavailable.
func (s *Service) attempt(ctx context.Context, via, target string, waiting []core.Notification) core.Attempt {
	a := core.Attempt{Target: target}
	// Return after Timing.Send at the latest, so that progress is recorded and a new sender repeats few notifications.
	for began := time.Now(); len(waiting) > 0 && time.Since(began) < s.Timing.Send; waiting = waiting[1:] {
		n := waiting[0]
		result, node := s.deliverVia(ctx, via, Delivery{Target: target, Notification: n})
		if result.Sent {
			a.Delivered = append(a.Delivered, n.ID)
			s.Log.Info("notification sent", "target", target, "title", n.Title, "from", node)
		}
		if result.Error != "" {
			a.Error = fmt.Sprintf("%s (from node %s)", result.Error, node)
			s.Log.Warn("notification failed", "target", target, "title", n.Title, "from", node, "err", result.Error)
		}
		if !result.Sent && !result.Rejected {
			break
		}
	}
	a.At = time.Now()
	return a
}

func (s *Service) deliverVia(ctx context.Context, node string, d Delivery) (Result, string) {
	if node != s.Node {
		ctx, cancel := context.WithTimeout(ctx, s.Timing.Send+storeTimeout)
		defer cancel()
		if result, err := s.Peers.Deliver(ctx, node, d); err == nil {
			return result, node
		}
	}
	return s.Deliver(ctx, d), s.Node
}
