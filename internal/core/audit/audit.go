// Package audit describes the cluster's audit trail: who changed which setting, from what to what. It compares versions
// of configuration files, decides who may see an entry, and removes secrets from files and logs for a support bundle.
// It stores nothing; see agent/cluster/audittrail.
//
// Invariant: a value leaves this package only if the format of its file is known and its key is on the allow list in
// allowed.go. Anything else is reported as changed, with [Hidden] for its value.
//
// Start reading at [Entry] and [Compare].
package audit

import (
	"context"
	"sync/atomic"

	"sauh.dev/sauh/internal/core/model"
)

// Keys in the store. Each continues with a group, a slash, and a name that sorts by time.
const (
	Prefix        = "audit/"   // Record
	TaskLogPrefix = "tasklog/" // the copy of a task and its log
)

// Hidden stands for a value that may be secret, or that the reader may not see.
const Hidden = "(hidden)"

// FromFile and a node's name are the source of a change that was written to its mounted configuration.
const FromFile = "file@"

// The results of a request. Error texts are not recorded, because they can quote a secret.
const (
	OK     = "OK"
	Denied = "denied"
	Failed = "failed"
)

// The actions on a [Subject].
const (
	Created = "created"
	Changed = "changed"
	Deleted = "deleted"
)

// Entry is one transaction that changed the configuration, or one request that made no such transaction itself.
type Entry struct {
	ID   string `json:"id"`   // sorts by time
	Time int64  `json:"time"` // Unix seconds, on Node's clock
	Node string `json:"node"` // the node that made the change
	// User is a user or token. It is "" for what Sauh does by itself, and for a request before login.
	User string `json:"user,omitempty"`
	// From is the client's address, "local@NODE" for root's socket, or "file@NODE".
	From    string `json:"from,omitempty"`
	Request string `json:"request,omitempty"` // method and path
	Task    string `json:"task,omitempty"`    // the UPID of the task that made the change

	// These are set only in the entry of a request.
	Result string            `json:"result,omitempty"`
	VMID   model.VMID        `json:"vmid,omitempty"`
	Params map[string]string `json:"params,omitempty"`

	Subjects []Subject `json:"subjects,omitempty"`
	// Omitted counts the changes that did not fit into the entry.
	Omitted int `json:"omitted,omitempty"`
}

// Subject is a file, or a section of one, that has changed.
type Subject struct {
	File    string     `json:"file"`
	Section string     `json:"section,omitempty"` // such as "dir: nas" or "[PENDING]"
	VMID    model.VMID `json:"vmid,omitempty"`    // the guest that it is about
	Action  string     `json:"action"`
	Changes []Change   `json:"changes,omitempty"`
}

// Change is a setting's old and new value. A missing value means that it was not set.
type Change struct {
	Key string `json:"key"`
	Old string `json:"old,omitempty"`
	New string `json:"new,omitempty"`
}

// Record is an [Entry] as it is stored.
type Record struct {
	Entry
	// Guests describes the guests of the entry as they were then.
	Guests map[model.VMID]Guest `json:"guests,omitempty"`
}

// Guest is what decides whether an earlier entry about a VMID concerns the guest's present users.
type Guest struct {
	UID  string `json:"uid,omitempty"`
	Pool string `json:"pool,omitempty"`
	// Older means that the guest existed before it got its UID.
	Older bool `json:"older,omitempty"`
}

// VMIDs lists the guests that e is about, possibly with repetitions.
func (e Entry) VMIDs() (ids []model.VMID) {
	if e.VMID != 0 {
		ids = append(ids, e.VMID)
	}
	for _, s := range e.Subjects {
		if s.VMID != 0 {
			ids = append(ids, s.VMID)
		}
	}
	return ids
}

// Bundle is a support bundle.
type Bundle struct {
	Filename string `json:"filename"`
	Data     []byte `json:"data"` // a gzip-compressed tar archive
	// Missing says what could not be collected, and why.
	Missing []string `json:"missing"`
}

// Actor is the cause of the changes that are made with a context. The zero value is Sauh itself.
type Actor struct {
	User    string `json:"user,omitempty"`
	From    string `json:"from,omitempty"`
	Request string `json:"request,omitempty"`
	Task    string `json:"task,omitempty"`
	// Recorded, if not nil, is set when a change of the actor's has been committed with its entry.
	Recorded *atomic.Bool `json:"-"`
}

type actorKey struct{}

// WithActor attributes the changes that are made with the returned context to a.
func WithActor(ctx context.Context, a Actor) context.Context {
	return context.WithValue(ctx, actorKey{}, a)
}

// ActorOf returns the actor of a context.
func ActorOf(ctx context.Context) Actor {
	a, _ := ctx.Value(actorKey{}).(Actor)
	return a
}

// InTask returns the actor of a task that a has started.
func (a Actor) InTask(upid string) Actor {
	a.Task, a.Recorded = upid, nil
	return a
}
