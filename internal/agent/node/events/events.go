// Package events remembers what changed last in the cluster, for those who follow it over the API.
//
// It is made of what a node's copy of the store sees, so all nodes tell the same, by the same revisions. It is no log: a few thousand changes
// are kept, in memory, and what a thing is like now its own route tells.
//
// Invariants: whoever follows the store never waits for those who follow the events; a revision is told as a whole or not at all.
//
// Start reading with [Journal.Observe].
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

// kept is how many events are remembered at least: as many as if each guest of a large cluster moved once.
const kept = 4096

// Journal implements api.Events. It is safe for concurrent use.
type Journal struct {
	done <-chan struct{}
	now  atomic.Pointer[state]

	// What Observe alone reads and changes.
	listed bool                    // the first list was seen, which is no change
	owners map[model.VMID]string   // the node of each guest
	types  map[model.VMID]string   // "lxc" for each container
	idle   map[string][]model.VMID // by node, its guests that do not run
	lives  map[string]model.Live   // by node, without the number of its renewal
}

// state does not change any more once it is published.
type state struct {
	events   []api.Event // what is behind their end belongs to later states
	from, at int64       // the revisions after which, and up to which, events has all
	next     chan struct{}
}

// New returns a journal that ends with done.
func New(done <-chan struct{}) *Journal {
	j := &Journal{
		done: done, owners: map[model.VMID]string{}, types: map[model.VMID]string{},
		idle: map[string][]model.VMID{}, lives: map[string]model.Live{},
	}
	j.now.Store(&state{next: make(chan struct{})})
	return j
}

// Since implements api.Events.
func (j *Journal) Since(revision int64) (events []api.Event, now int64, lost bool) {
	s := j.now.Load()
	first, _ := slices.BinarySearchFunc(s.events, revision+1, func(e api.Event, r int64) int { return cmp.Compare(e.Revision, r) })
	return s.events[first:len(s.events):len(s.events)], s.at, revision < s.from
}

// Next implements api.Events.
func (j *Journal) Next() <-chan struct{} { return j.now.Load().next }

// Done implements api.Events.
func (j *Journal) Done() <-chan struct{} { return j.done }

// Observe takes what the mirror sees: first everything that there is, then each change. Its calls follow one another.
func (j *Journal) Observe(at time.Time, batch []store.Event) {
	old := j.now.Load()
	batch = slices.Clone(batch)
	slices.SortStableFunc(batch, func(a, b store.Event) int { return cmp.Compare(a.ModRevision, b.ModRevision) }) // they are in another order after a watch broke off
	next := *old
	var told []api.Event
	for _, e := range batch {
		next.at = max(next.at, e.ModRevision)
		for _, one := range j.read(e, batch) {
			one.Revision, one.Time = next.at, at.Unix()
			told = append(told, one)
		}
	}
	if !j.listed {
		j.listed, next.from = true, next.at
		j.now.Store(&next)
		return
	}
	if len(told) == 0 {
		j.now.Store(&next)
		return
	}
	next.add(told)
	next.next = make(chan struct{})
	j.now.Store(&next)
	close(old.next)
}

// add appends in a place that no reader looks at, and forgets the oldest when there is none.
func (s *state) add(told []api.Event) {
	if len(s.events)+len(told) > cap(s.events) {
		drop := max(0, len(s.events)-kept)
		for drop > 0 && drop < len(s.events) && s.events[drop].Revision == s.events[drop-1].Revision {
			drop++
		}
		if drop > 0 {
			s.from = s.events[drop-1].Revision
		}
		s.events = append(make([]api.Event, 0, 2*kept+len(told)), s.events[drop:]...)
	}
	s.events = append(s.events, told...)
}

// read says what one change of the store means to people, and notes what the next one is compared with.
func (j *Journal) read(e store.Event, batch []store.Event) []api.Event {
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
		return j.states(err == nil, id)
	}
	if name, ok := strings.CutPrefix(e.Key, model.HAIdlePrefix); ok {
		return j.rests(name, e)
	}
	if name, ok := strings.CutPrefix(e.Key, model.LivePrefix); ok {
		return j.lived(name, e)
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

// tasks are what a node told last of its own.
func tasks(node string, e store.Event) (out []api.Event) {
	var news []model.TaskNews
	_ = json.Unmarshal(e.Value, &news) // what cannot be read names none
	for _, t := range news {
		change := "started"
		if t.Ended {
			change = "ended"
		}
		out = append(out, api.Event{Kind: api.EventTask, ID: t.UPID, Change: change, Node: node, Status: t.ExitStatus})
	}
	return out
}

// guest: a file that is deleted under one node and made under another is a guest that moved.
func (j *Journal) guest(kind model.GuestKind, node string, id model.VMID, change string, batch []store.Event) []api.Event {
	was := j.owners[id]
	switch {
	case change == "deleted" && (was != node || isMade(id, node, batch)):
		return nil // it is elsewhere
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

// isMade reports whether a guest's file is made under another node in the same batch.
func isMade(id model.VMID, but string, batch []store.Event) bool {
	return slices.ContainsFunc(batch, func(e store.Event) bool {
		node, other, ok := model.ParseGuestConfigKey(e.Key)
		return ok && other == id && node != but && !e.Deleted
	})
}

// states are those of guests that are there.
func (j *Journal) states(changed bool, ids ...model.VMID) (out []api.Event) {
	for _, id := range ids {
		if node := j.owners[id]; node != "" && changed {
			out = append(out, api.Event{Kind: api.EventGuest, ID: id.String(), Change: "state", Node: node, Type: j.types[id]})
		}
	}
	return out
}

// rests compares which guests of a node do not run with before.
func (j *Journal) rests(node string, e store.Event) []api.Event {
	var now ha.NodeIdle
	_ = json.Unmarshal(e.Value, &now) // what cannot be read, or was deleted, names none
	before := j.idle[node]
	j.idle[node] = now.Guests
	count := make(map[model.VMID]int, len(now.Guests))
	both := slices.Concat(before, now.Guests)
	for _, id := range both {
		count[id]++
	}
	differ := slices.DeleteFunc(both, func(id model.VMID) bool { return count[id] > 1 })
	return j.states(true, differ...)
}

// lived passes over renewals, which come every second.
func (j *Journal) lived(node string, e store.Event) []api.Event {
	var now model.Live
	_ = json.Unmarshal(e.Value, &now) // what cannot be read, or was deleted, is another life
	now.Seq = 0
	if j.lives[node] == now {
		return nil
	}
	j.lives[node] = now
	return []api.Event{{Kind: api.EventNode, ID: node, Change: "state"}}
}
