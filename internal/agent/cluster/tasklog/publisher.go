package tasklog

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

// Deps are the dependencies of [Publisher] and [Copies].
type Deps struct {
	Node  string
	Log   *slog.Logger
	Store store.Store
	Cache *storecache.Cache
	Tasks *task.List
}

// Publisher writes the starts and ends of this node's tasks to task/<node>, so that event streams on any node can
// report them. Each record replaces the previous one, so only watchers see all events.
type Publisher struct {
	Deps

	// Changed, if not nil, is called when tasks have started or finished.
	Changed func()

	published map[string]bool // by UPID; true if the end was published, too
}

// New returns a new [Publisher]. It starts nothing.
func New(d Deps) *Publisher {
	return &Publisher{Deps: d}
}

const (
	// publishInterval limits the writes to the store. Events in between are published together.
	publishInterval = time.Second
	// maxStatusRunes truncates a published exit status. The task's status route returns all of it.
	maxStatusRunes = 200
)

// Runner returns a function that publishes events until ctx is done. Events from before the call are not published.
func (n *Publisher) Runner(ctx context.Context) func() {
	_, n.published = n.unpublished(ctx)
	return func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-n.Tasks.Changes():
			}
			if n.Changed != nil {
				n.Changed()
			}
			for !n.publish(ctx) && ctx.Err() == nil {
				wait.Sleep(ctx, publishInterval)
			}
			wait.Sleep(ctx, publishInterval)
		}
	}
}

// publish writes the unpublished events, and reports whether it succeeded.
func (n *Publisher) publish(ctx context.Context) bool {
	events, published := n.unpublished(ctx)
	if len(events) == 0 {
		return true
	}
	key := model.TaskPrefix + n.Node
	last, _ := storecache.Get[[]model.TaskEvent](n.Cache.Snapshot(), key) // an unreadable record is replaced too
	_, err := n.Store.Txn(ctx, store.Txn{
		If: []store.Cond{{Key: key, Revision: last.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(events))},
	})
	if err != nil {
		n.Log.Debug("cannot publish task events yet", "err", err)
		return false
	}
	n.published = published
	return true
}

// unpublished returns the unpublished events, oldest first, and the value of n.published after they are written.
func (n *Publisher) unpublished(ctx context.Context) (events []model.TaskEvent, published map[string]bool) {
	all, _ := n.Tasks.ListTasks(ctx) // never fails
	published = map[string]bool{}
	for _, t := range slices.Backward(all) {
		ended, begun := n.published[t.UPID]
		if !begun {
			events = append(events, model.TaskEvent{UPID: t.UPID})
		}
		if t.End != 0 && !ended {
			status := []rune(t.ExitStatus)
			events = append(events, model.TaskEvent{
				UPID: t.UPID, Ended: true, ExitStatus: string(status[:min(len(status), maxStatusRunes)]),
			})
		}
		published[t.UPID] = t.End != 0
	}
	return events, published
}
