// Package remote is the store (the cluster's etcd) of a node that does not vote, and the service that voters provide to
// such nodes.
//
// A [Client] keeps a replica of all keys in memory. Every request to a voter names the revision of that replica, and
// every response carries the changes after it, so there is no stream to resume and any voter can answer any request.
//
// Invariant: the replica is the store at exactly one revision, and that revision never decreases. Start reading with
// [Client.Run] and [Service.Serve]; DESIGN.md of package store has the reasoning.
package remote

import (
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/cluster/store/etcd"
)

// Path is where a voter serves [Service], below the URL prefix of requests between nodes.
const Path = "store"

type operation string

const (
	opPoll    operation = "poll"    // wait for changes
	opSync    operation = "sync"    // linearizable read of the current revision
	opAttempt operation = "attempt" // one attempt of a transaction
	opMembers operation = "members"
	opAdd     operation = "add-learner"
	opPromote operation = "promote"
	opRemove  operation = "remove-member"
	opUpdate  operation = "update-member"
)

type request struct {
	Op operation `json:"op"`
	// After is the revision of the client's replica, 0 if it needs a snapshot.
	After   int64    `json:"after"`
	HoldMS  int64    `json:"hold_ms,omitempty"` // opPoll: how long routine changes may be held back
	Attempt *attempt `json:"attempt,omitempty"`
	Member  member   `json:"member,omitzero"`
}

type response struct {
	Kind  string `json:"kind,omitempty"` // of Error, see model.KindOf
	Error string `json:"error,omitempty"`

	Leader string `json:"leader,omitempty"`
	// Revision is where Changes end. They begin after request.After, unless Snapshot is set: then Snapshot is the
	// store at Revision, and Changes are the recent ones that led to it, beginning after Since.
	Revision int64    `json:"revision,omitempty"`
	Changes  []change `json:"changes,omitempty"`
	Snapshot []change `json:"snapshot,omitempty"`
	Since    int64    `json:"since,omitempty"`
	Full     bool     `json:"full,omitempty"` // Snapshot is set, even if empty

	// Current is a revision that includes the result of the request.
	Current int64    `json:"current,omitempty"`
	Outcome outcome  `json:"outcome,omitzero"`
	Members []member `json:"members,omitempty"`
}

// change is a store.Event. Keys are bytes because JSON strings cannot hold invalid UTF-8.
type change struct {
	Key     []byte `json:"k"`
	Value   []byte `json:"v,omitempty"`
	Create  int64  `json:"c,omitempty"`
	Mod     int64  `json:"m,omitempty"`
	Deleted bool   `json:"d,omitempty"`
}

func changeOf(e store.Event) change {
	return change{[]byte(e.Key), e.Value, e.CreateRevision, e.ModRevision, e.Deleted}
}

func (c change) event() store.Event {
	return store.Event{
		Key: string(c.Key), Value: c.Value, CreateRevision: c.Create, ModRevision: c.Mod,
		Deleted: c.Deleted,
	}
}

type attempt struct {
	Slot         string   `json:"slot"`
	SlotRevision int64    `json:"slot_revision"`
	ID           string   `json:"id"`
	If           []change `json:"if,omitempty"`
	Then         []change `json:"then,omitempty"`
}

func attemptOf(a etcd.Attempt) *attempt {
	out := &attempt{Slot: a.Slot, SlotRevision: a.SlotRevision, ID: a.ID}
	for _, c := range a.Txn.If {
		out.If = append(out.If, change{Key: []byte(c.Key), Mod: c.Revision})
	}
	for _, op := range a.Txn.Then {
		out.Then = append(out.Then, change{Key: []byte(op.Key), Value: op.Value, Deleted: op.Delete})
	}
	return out
}

func (a *attempt) decode() etcd.Attempt {
	out := etcd.Attempt{Slot: a.Slot, SlotRevision: a.SlotRevision, ID: a.ID}
	for _, c := range a.If {
		out.Txn.If = append(out.Txn.If, store.Cond{Key: string(c.Key), Revision: c.Mod})
	}
	for _, c := range a.Then {
		out.Txn.Then = append(out.Txn.Then, store.Op{Key: string(c.Key), Value: c.Value, Delete: c.Deleted})
	}
	return out
}

// outcome is an etcd.Outcome.
type outcome struct {
	Succeeded    bool   `json:"succeeded,omitempty"`
	Revision     int64  `json:"revision,omitempty"`
	SlotRevision int64  `json:"slot_revision,omitempty"`
	SlotID       string `json:"slot_id,omitempty"`
}

// member is an etcd.Member.
type member struct {
	ID       string   `json:"id,omitempty"`
	Name     string   `json:"name,omitempty"`
	PeerURLs []string `json:"peer_urls,omitempty"`
	Learner  bool     `json:"learner,omitempty"`
}
