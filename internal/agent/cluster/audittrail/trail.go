// Package audittrail keeps the cluster's audit trail in the store, so that every node can read all of it.
//
// Every transaction of the agent's components passes through [Trail.Txn], which adds an entry if it changes the
// configuration. No route, task or file edit can therefore be forgotten, and a change is committed together with its
// entry or not at all. That costs no further round trip, and the entry's key is new, so it never causes a conflict.
// Lease renewals do not pass through here. Requests that change something else are queued, and written in batches.
//
// Invariant: the trail never makes a change fail, and it is trimmed to its limit by the nodes that write to it.
package audittrail

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/snippets"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// writeInterval is the shortest time between two rounds of writing requests and trimming.
	writeInterval = time.Second
	// maxQueued bounds the requests that wait for the store, and maxQueuedPerUser one user's part of them. Further ones
	// are only in the node's journal.
	maxQueued, maxQueuedPerUser = 2000, 500
)

// Deps are the dependencies of [Trail].
type Deps struct {
	Node  string
	Log   *slog.Logger
	Store store.Store // the store itself, whose transactions are not recorded
	Cache *storecache.Cache
	Users func() (*access.Database, error)
	// Limit bounds the keys and values of the trail, in bytes.
	Limit int
}

// Trail writes and reads the audit trail. It is safe for concurrent use.
type Trail struct {
	Deps
	wake chan struct{}

	mu     sync.Mutex
	queued []store.Op // guarded by mu
}

// New returns a new [Trail]. It starts nothing.
func New(d Deps) *Trail { return &Trail{Deps: d, wake: make(chan struct{}, 1)} }

// Txn commits txn, together with an entry for its changes of the configuration. It names the actor of ctx.
func (t *Trail) Txn(ctx context.Context, txn store.Txn) (int64, error) {
	var writes []audit.Write
	for _, op := range txn.Then {
		if _, recorded := audit.FileOf(op.Key); recorded {
			w := audit.Write{Key: op.Key, Old: t.compared(ctx, txn, op.Key)}
			if !op.Delete {
				w.New = notNil(op.Value)
			}
			writes = append(writes, w)
		}
	}
	if writes == nil {
		return t.Store.Txn(ctx, txn)
	}
	by := audit.ActorOf(ctx)
	if user := api.UserOf(ctx); by.User == "" && user != access.Root { // a job that a user has started
		by.User = user
	}
	e := audit.Entry{User: by.User, From: by.From, Request: by.Request, Task: by.Task}
	if e.Subjects = audit.Compare(writes, by); e.Subjects == nil {
		return t.Store.Txn(ctx, txn)
	}
	op := t.put(e, time.Now(), txn)
	revision, err := t.Store.Txn(ctx, store.Txn{
		If: append(slices.Clip(txn.If), store.Cond{Key: op.Key}), Then: append(slices.Clip(txn.Then), op),
	})
	if err == nil && by.Recorded != nil {
		by.Recorded.Store(true)
	}
	t.notify()
	return revision, err
}

func notNil(value []byte) []byte {
	if value == nil {
		return []byte{}
	}
	return value
}

// compared returns the value that a transaction replaces if it succeeds, or nil if the key must not exist.
func (t *Trail) compared(ctx context.Context, txn store.Txn, key string) []byte {
	i := slices.IndexFunc(txn.If, func(c store.Cond) bool { return c.Key == key })
	if i < 0 || txn.If[i].Revision == 0 {
		return nil
	}
	kv, _ := t.Cache.Snapshot().Get(key)
	// The writer has read that revision, so this node's store has it, unless another node did the reading. If the key
	// is newer or gone, the transaction fails and its entry does not matter.
	for _, read := range []store.Read{store.Local, store.Linearizable} {
		if kv.ModRevision < txn.If[i].Revision {
			kv, _ = t.Store.Get(ctx, key, read)
		}
	}
	return notNil(kv.Value)
}

// put returns the write of an entry that accompanies txn. Changes and requests are in different groups of [Trim].
func (t *Trail) put(e audit.Entry, at time.Time, txn store.Txn) store.Op {
	e.ID, e.Time, e.Node = fmt.Sprintf("%016x-%s", at.UnixMicro(), rand.Text()[:6]), at.Unix(), t.Node
	r := audit.Record{Entry: e.Bounded(), Guests: map[model.VMID]audit.Guest{}}
	for _, id := range r.VMIDs() {
		g := t.guest(id)
		for _, op := range txn.Then {
			if op.Key == model.VMIDPrefix+id.String() && !op.Delete { // the guest is being created
				g.UID = model.IdentityOfRecord(op.Value).UID
			}
		}
		r.Guests[id] = g
	}
	kind := "change-"
	if e.Subjects == nil {
		kind = "request-"
	}
	return store.Put(audit.Prefix+kind+Group(e.User)+"/"+e.ID, state.MustJSON(r))
}

func (t *Trail) guest(id model.VMID) audit.Guest {
	identity := state.IdentityIn(t.Cache.Snapshot(), id)
	g := audit.Guest{UID: identity.UID, Older: identity.Older}
	if users, err := t.Users(); err == nil { // otherwise the pool's users do not see the entry
		g.Pool = users.PoolOf(id)
	}
	return g
}

// RecordRequest queues the entry of a request that began at the given time. It does not block.
func (t *Trail) RecordRequest(e audit.Entry, began time.Time) {
	op := t.put(e, began, store.Txn{})
	t.mu.Lock()
	defer t.mu.Unlock()
	ofUser, group := 0, path.Dir(op.Key)+"/"
	for _, other := range t.queued {
		if strings.HasPrefix(other.Key, group) {
			ofUser++
		}
	}
	if len(t.queued) < maxQueued && ofUser < maxQueuedPerUser {
		t.queued = append(t.queued, op)
		t.notify()
	}
}

func (t *Trail) notify() {
	select {
	case t.wake <- struct{}{}:
	default:
	}
}

func (t *Trail) waiting() []store.Op {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.queued)
}

// Run writes the queued requests and trims the trail until ctx is done.
func (t *Trail) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-t.wake:
			if err := errors.Join(t.flush(ctx), Trim(ctx, t.Store, t.Cache, audit.Prefix, t.Limit)); err != nil {
				t.Log.Debug("cannot update the audit trail yet", "err", err)
				t.notify()
			}
			wait.Sleep(ctx, writeInterval)
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeInterval)
	defer cancel()
	if err := t.flush(last); err != nil {
		t.Log.Warn("the last requests are missing from the audit trail", "err", err)
	}
}

// flush writes the queue. Only Run calls it.
func (t *Trail) flush(ctx context.Context) error {
	for rest := t.waiting(); len(rest) > 0; {
		batch := firstBatch(rest)
		rest = rest[len(batch):]
		var txn store.Txn
		for _, op := range batch {
			if _, written := t.Cache.Snapshot().Get(op.Key); !written { // by an attempt with an unknown outcome
				txn.If, txn.Then = append(txn.If, store.Cond{Key: op.Key}), append(txn.Then, op)
			}
		}
		revision, err := t.Store.Txn(ctx, txn)
		if err != nil {
			return err
		}
		_ = t.Cache.Await(ctx, revision) // so that readers always find the entries; it fails when the agent stops
		t.mu.Lock()
		t.queued = slices.Delete(t.queued, 0, len(batch))
		t.mu.Unlock()
	}
	return nil
}

// firstBatch returns as many of the entries as one transaction can safely take.
func firstBatch(all []store.Op) []store.Op {
	const batchBytes = 256 << 10
	size := 0
	for i, op := range all {
		if size += len(op.Value); i == batchKeys || i > 0 && size > batchBytes {
			return all[:i]
		}
	}
	return all
}

// Entries returns what reader may see of the selected entries, newest first. It needs no quorum.
func (t *Trail) Entries(q audit.Query, reader *access.Privileges) []audit.Entry {
	values := map[string][]byte{}
	for _, op := range t.waiting() {
		values[path.Base(op.Key)] = op.Value
	}
	for kv := range t.Cache.Snapshot().All(audit.Prefix) {
		values[path.Base(kv.Key)] = kv.Value
	}
	entries := []audit.Entry{}
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(values))) {
		var r audit.Record
		if json.Unmarshal(values[id], &r) != nil {
			continue
		}
		// Select comes second, so that a filter reveals nothing that is hidden.
		if e, visible := r.For(reader, t.guest); !visible {
			continue
		} else if e, selected := q.Select(e); selected {
			entries = append(entries, e)
		}
		if q.Limit > 0 && len(entries) == q.Limit {
			break
		}
	}
	return entries
}

// Configuration returns the configuration files without secrets, by name, and a function that removes the cluster's
// secrets from other text.
func (t *Trail) Configuration() (files map[string]string, scrub func(string) string) {
	files, secrets, snap := map[string]string{}, audit.Secrets{}, t.Cache.Snapshot()
	for kv := range snap.All(model.ConfigPrefix) {
		files[strings.TrimPrefix(kv.Key, model.ConfigPrefix)] = audit.Redact(kv.Key, kv.Value)
		secrets.AddFile(kv.Key, kv.Value)
	}
	for kv := range snap.All(snippets.Prefix) { // hook scripts write to task logs
		secrets.AddText(string(kv.Value))
	}
	return files, secrets.Scrubber()
}
