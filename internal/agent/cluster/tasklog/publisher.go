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
)

// Deps are the dependencies of [Publisher].
type Deps struct {
	Node   string
	Log    *slog.Logger
	Store  store.Store
	Mirror *storecache.Mirror
	Tasks  *task.List
}

// Publisher tells the cluster in task/<node> which of this node's tasks have begun and ended, so that whoever follows events hears of it on any node. Each
// record takes the place of the last one: it is for those who see it come.
type Publisher struct {
	Deps

	told map[string]bool // by UPID, whether the end was told, too
}

// New returns a new [Publisher]. It starts nothing.
func New(d Deps) *Publisher {
	return &Publisher{Deps: d}
}

const (
	// taskNewsPace bounds what tasks cost the store: what happens meanwhile is told at once.
	taskNewsPace = time.Second
	// taskNewsStatus is how many letters of an exit status are told; the task's own route has the rest.
	taskNewsStatus = 200
)

// Runner tells until ctx is done. What the list has by now is no news.
func (n *Publisher) Runner(ctx context.Context) func() {
	_, n.told = n.since(ctx)
	return func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-n.Tasks.News():
			}
			for !n.tell(ctx) && ctx.Err() == nil {
				state.Sleep(ctx, taskNewsPace)
			}
			state.Sleep(ctx, taskNewsPace)
		}
	}
}

// tell reports whether all is told.
func (n *Publisher) tell(ctx context.Context) bool {
	news, told := n.since(ctx)
	if len(news) == 0 {
		return true
	}
	key := model.TaskPrefix + n.Node
	last, _ := storecache.Get[[]model.TaskNews](n.Mirror.Snapshot(), key) // what cannot be read is replaced as well
	_, err := n.Store.Txn(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: last.Revision}}, Then: []store.Op{store.Put(key, state.MustJSON(news))}})
	if err != nil {
		n.Log.Debug("cannot publish task events yet", "err", err)
		return false
	}
	n.told = told
	return true
}

// since lists what is not told, the oldest first, and what is when that is.
func (n *Publisher) since(ctx context.Context) (news []model.TaskNews, told map[string]bool) {
	all, _ := n.Tasks.ListTasks(ctx) // never fails
	told = map[string]bool{}
	for _, t := range slices.Backward(all) {
		ended, begun := n.told[t.UPID]
		if !begun {
			news = append(news, model.TaskNews{UPID: t.UPID})
		}
		if t.End != 0 && !ended {
			status := []rune(t.ExitStatus)
			news = append(news, model.TaskNews{UPID: t.UPID, Ended: true, ExitStatus: string(status[:min(len(status), taskNewsStatus)])})
		}
		told[t.UPID] = t.End != 0
	}
	return news, told
}
