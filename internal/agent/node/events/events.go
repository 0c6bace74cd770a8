// Package events keeps the cluster's recent changes for clients that follow them through the API.
//
// Events are derived from the store cache, so all nodes report the same events with the same revisions. This is not a
// durable log: only a few thousand events are kept, in memory, and clients read an object's current state from its own
// route.
//
// Invariants: the store watch never waits for a client. A revision's events are reported completely or not at all.
//
// Start reading at [Journal.Observe].
package events

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// retained is the minimum number of events kept, enough for each guest of a large cluster to migrate once.
const retained = 4096

// Journal implements api.Events. It is safe for concurrent use.
type Journal struct {
	done    <-chan struct{}
	current atomic.Pointer[state]

	// Only Observe accesses the following fields.
	listed   bool                    // the initial list of all keys, which yields no events, has been processed
	owners   map[model.VMID]string   // the node of each guest
	types    map[model.VMID]string   // "lxc" for each container
	stopped  map[string][]model.VMID // the stopped guests of each node
	liveness map[string]model.Live   // the record by which each node renews its lease, without Seq
}

// state is immutable once it is published.
type state struct {
	events   []api.Event // later states append into the spare capacity
	from, at int64       // events is complete for the revisions in (from, at]
	next     chan struct{}
}

// New returns an empty journal. [Journal.Done] returns the channel done.
func New(done <-chan struct{}) *Journal {
	j := &Journal{
		done: done, owners: map[model.VMID]string{}, types: map[model.VMID]string{},
		stopped: map[string][]model.VMID{}, liveness: map[string]model.Live{},
	}
	j.current.Store(&state{next: make(chan struct{})})
	return j
}

// Since implements api.Events.
func (j *Journal) Since(revision int64) (events []api.Event, now int64, lost bool) {
	s := j.current.Load()
	first, _ := slices.BinarySearchFunc(s.events, revision+1, func(e api.Event, r int64) int {
		return cmp.Compare(e.Revision, r)
	})
	return s.events[first:len(s.events):len(s.events)], s.at, revision < s.from
}

// Next implements api.Events.
func (j *Journal) Next() <-chan struct{} { return j.current.Load().next }

// Done implements api.Events.
func (j *Journal) Done() <-chan struct{} { return j.done }

// Observe consumes a batch from the store cache: first all keys, then each change. Calls must not overlap.
func (j *Journal) Observe(at time.Time, batch []store.Event) {
	old := j.current.Load()
	batch = slices.Clone(batch)
	// After a reload of the store cache, the events are in key order.
	slices.SortStableFunc(batch, func(a, b store.Event) int { return cmp.Compare(a.ModRevision, b.ModRevision) })
	next := *old
	var added []api.Event
	for _, e := range batch {
		next.at = max(next.at, e.ModRevision)
		for _, one := range j.translate(e, batch) {
			one.Revision, one.Time = next.at, at.Unix()
			added = append(added, one)
		}
	}
	if !j.listed {
		j.listed, next.from = true, next.at
		j.current.Store(&next)
		return
	}
	if len(added) == 0 {
		j.current.Store(&next)
		return
	}
	next.add(added)
	next.next = make(chan struct{})
	j.current.Store(&next)
	close(old.next)
}

// add appends into spare capacity, which no reader sees. If there is none, it drops the oldest revisions.
func (s *state) add(added []api.Event) {
	if len(s.events)+len(added) > cap(s.events) {
		drop := max(0, len(s.events)-retained)
		for drop > 0 && drop < len(s.events) && s.events[drop].Revision == s.events[drop-1].Revision {
			drop++
		}
		if drop > 0 {
			s.from = s.events[drop-1].Revision
		}
		s.events = append(make([]api.Event, 0, 2*retained+len(added)), s.events[drop:]...)
	}
	s.events = append(s.events, added...)
}

// translate converts a store change into API events, and updates the state that later changes are compared with.
func (j *Journal) translate(e store.Event, batch []store.Event) []api.Event {
	change := "changed"
	switch {
	case e.Deleted:
		change = "deleted"
	case e.CreateRevision == e.ModRevision:
		change = "created"
	}
	if node, id, ok := model.ParseGuestConfigKey(e.Key); ok {
		return j.guest(model.KindOfKey(e.Key), node, id, change, batch)
	}
	if path, ok := strings.CutPrefix(e.Key, model.ConfigPrefix); ok {
		return []api.Event{{Kind: api.EventConfig, ID: path, Change: change}}
	}
	if sid, ok := strings.CutPrefix(e.Key, model.HAStatusPrefix); ok {
		id, err := pveconf.ParseSID(sid)
		return j.stateEvents(err == nil, id)
	}
	if name, ok := strings.CutPrefix(e.Key, model.HAIdlePrefix); ok {
		return j.idleChanged(name, e)
	}
	if name, ok := strings.CutPrefix(e.Key, model.LivePrefix); ok {
		return j.livenessChanged(name, e)
	}
	if name, ok := strings.CutPrefix(e.Key, model.NodePrefix); ok {
		return []api.Event{{Kind: api.EventNode, ID: name, Change: change}}
	}
	for _, prefix := range []string{model.HARequestPrefix, model.HANodePrefix, model.HAHealthPrefix} {
		if name, ok := strings.CutPrefix(e.Key, prefix); ok {
			return []api.Event{{Kind: api.EventNode, ID: name, Change: "state"}}
		}
	}
	if id, ok := strings.CutPrefix(e.Key, model.ReplicationPrefix); ok {
		return []api.Event{{Kind: api.EventReplication, ID: id, Change: "state"}}
	}
	if node, ok := strings.CutPrefix(e.Key, model.TaskPrefix); ok {
		return tasks(node, e)
	}
	switch e.Key {
	case model.ManagerKey:
		return []api.Event{{Kind: api.EventHA, ID: "manager", Change: change}}
	case model.HAModeKey:
		return []api.Event{{Kind: api.EventHA, ID: "mode", Change: change}}
	}
	return nil
}

// tasks returns the events for a node's latest task updates.
func tasks(node string, e store.Event) (out []api.Event) {
	var updates []model.TaskEvent
	_ = json.Unmarshal(e.Value, &updates) // an invalid record yields no events
	for _, t := range updates {
		change := "started"
		if t.Ended {
			change = "ended"
		}
		out = append(out, api.Event{Kind: api.EventTask, ID: t.UPID, Change: change, Node: node, Status: t.ExitStatus})
	}
	return out
}

// guest returns the event for a change of a guest's configuration. A deletion under one node and a creation under
// another are reported as one move.
func (j *Journal) guest(
	kind model.GuestKind, node string, id model.VMID, change string, batch []store.Event,
) []api.Event {
	was := j.owners[id]
	switch {
	case change == "deleted" && (was != node || createdElsewhere(id, node, batch)):
		return nil // the guest has moved
	case change == "deleted":
		delete(j.owners, id)
	case was != "" && was != node:
		change = "moved"
		j.owners[id] = node
	default:
		j.owners[id] = node
	}
	event := api.Event{Kind: api.EventGuest, ID: id.String(), Change: change, Node: node}
	if kind == model.CT {
		event.Type = kind.Type()
	}
	if j.types[id] = event.Type; change == "deleted" {
		delete(j.types, id)
	}
	return []api.Event{event}
}

// createdElsewhere reports whether the batch writes the guest's configuration under another node.
func createdElsewhere(id model.VMID, except string, batch []store.Event) bool {
	return slices.ContainsFunc(batch, func(e store.Event) bool {
		node, other, ok := model.ParseGuestConfigKey(e.Key)
		return ok && other == id && node != except && !e.Deleted
	})
}

// stateEvents returns a state event for each existing guest in ids, if changed is set.
func (j *Journal) stateEvents(changed bool, ids ...model.VMID) (out []api.Event) {
	for _, id := range ids {
		if node := j.owners[id]; node != "" && changed {
			out = append(out, api.Event{
				Kind: api.EventGuest, ID: id.String(), Change: "state", Node: node, Type: j.types[id],
			})
		}
	}
	return out
}

// idleChanged returns events for the guests that entered or left a node's list of stopped guests.
func (j *Journal) idleChanged(node string, e store.Event) []api.Event {
	var now ha.NodeIdle
	_ = json.Unmarshal(e.Value, &now) // an invalid or deleted record lists no guests
	before := j.stopped[node]
	j.stopped[node] = now.Guests
	count := make(map[model.VMID]int, len(now.Guests))
	both := slices.Concat(before, now.Guests)
	for _, id := range both {
		count[id]++
	}
	differ := slices.DeleteFunc(both, func(id model.VMID) bool { return count[id] > 1 })
	return j.stateEvents(true, differ...)
}

// livenessChanged returns an event for a change of a liveness record, but not for the renewals that arrive every
// second.
func (j *Journal) livenessChanged(node string, e store.Event) []api.Event {
	var now model.Live
	_ = json.Unmarshal(e.Value, &now) // an invalid or deleted record counts as a change
	now.Seq = 0
	if j.liveness[node] == now {
		return nil
	}
	j.liveness[node] = now
	return []api.Event{{Kind: api.EventNode, ID: node, Change: "state"}}
}
