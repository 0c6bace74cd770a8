package tasklog

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"path"
	"slices"
	"strings"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/audittrail"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// maxCopiesBytes bounds all copies in a store of the default size.
	maxCopiesBytes = 2 << 20
	// maxCopyBytes bounds the log in a copy, which keeps the first line and the last ones.
	maxCopyBytes = 8 << 10
	maxLineBytes = 1 << 10
	// copyInterval is how often the log of a running task is copied if it has grown.
	copyInterval = 10 * time.Second
	// copiesPerTxn keeps a transaction small, so that it does not delay the lease renewals that follow it.
	copiesPerTxn = 16
)

// taskCopy is a task with the end of its log.
type taskCopy struct {
	Task  model.Task `json:"task"`
	Lines []string   `json:"log"`
	Total int        `json:"total"` // the lines of the whole log
}

// Copies keeps copies of this node's tasks in the store, and reads those of a node that is down.
type Copies struct {
	Deps
	online func(node string) bool
	limit  int
	wake   chan struct{}

	final map[string]bool // the finished tasks that need no further copy, by UPID
}

// NewCopies returns a new [Copies] for a store with this quota, where 0 is the default. It starts nothing.
func NewCopies(d Deps, online func(node string) bool, quotaMiB int64) *Copies {
	limit := audittrail.LimitFor(quotaMiB) * maxCopiesBytes / audittrail.MaxBytes
	return &Copies{Deps: d, online: online, limit: limit, wake: make(chan struct{}, 1)}
}

func keyOf(t model.Task) string {
	id := fnv.New64a()
	_, _ = id.Write([]byte(t.UPID)) // never fails
	return fmt.Sprintf("%s%s/%010x-%016x.%s", audit.TaskLogPrefix, audittrail.Group(t.User), t.Start, id.Sum64(),
		t.Node)
}

// Wake makes Run copy the tasks that have started or finished.
func (c *Copies) Wake() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// Runner returns a function that copies tasks until ctx is done. Of the tasks that finished before the call, it only
// completes existing copies, such as those of interrupted tasks: the others may have been trimmed.
func (c *Copies) Runner(ctx context.Context) func() {
	all, _ := c.Tasks.ListTasks(ctx) // never fails
	c.final = map[string]bool{}
	for _, t := range all {
		_, copied := c.Cache.Snapshot().Get(keyOf(t))
		c.final[t.UPID] = t.End != 0 && !copied
	}
	return func() {
		for ctx.Err() == nil {
			running, err := c.copyAll(ctx)
			if err != nil {
				c.Log.Debug("cannot copy task logs yet", "err", err)
				wait.Sleep(ctx, publishInterval)
				continue
			}
			if running {
				wait.SleepOrWake(ctx, copyInterval, c.wake)
				continue
			}
			select {
			case <-ctx.Done():
			case <-c.wake:
			}
		}
	}
}

// copyAll writes the copies that are missing or outdated, and reports whether a task is still running.
func (c *Copies) copyAll(ctx context.Context) (running bool, err error) {
	all, _ := c.Tasks.ListTasks(ctx) // never fails
	final := map[string]bool{}
	var due []store.KV
	for _, t := range all {
		if final[t.UPID], running = t.End != 0, running || t.End == 0; c.final[t.UPID] {
			continue
		}
		old, _ := storecache.Get[taskCopy](c.Cache.Snapshot(), keyOf(t)) // an unreadable record is replaced too
		lines, total, _ := c.Tasks.TaskLog(ctx, t.UPID, 0, 0)            // a task that has just been dropped has none
		if old.Revision == 0 || old.Value.Total != total || old.Value.Task.End != t.End {
			t.Progress, t.Rounds, t.ExitStatus = nil, nil, audit.Scrub(t.ExitStatus)
			value := state.MustJSON(taskCopy{t, shortened(lines), total})
			due = append(due, store.KV{Key: keyOf(t), Value: value, ModRevision: old.Revision})
		}
	}
	for batch := range slices.Chunk(due, copiesPerTxn) {
		var txn store.Txn
		for _, kv := range batch {
			txn.If = append(txn.If, store.Cond{Key: kv.Key, Revision: kv.ModRevision})
			txn.Then = append(txn.Then, store.Put(kv.Key, kv.Value))
		}
		revision, err := c.Store.Txn(ctx, txn)
		if err != nil {
			return running, err
		}
		if err := c.Cache.Await(ctx, revision); err != nil {
			return running, err
		}
	}
	c.final = final
	return running, audittrail.Trim(ctx, c.Store, c.Cache, audit.TaskLogPrefix, c.limit)
}

// shortened returns the first line of a log, and as many of the last ones as fit into a copy. It hides what
// looks secret, because the store is also in backups.
func shortened(log []api.LogLine) (lines []string) {
	size := 0
	for i, l := range slices.Backward(log) {
		text := limits.CutMiddle(l.T, maxLineBytes)
		if size += len(text) + 1; size > maxCopyBytes && i > 0 {
			lines = append(lines, fmt.Sprintf("(%d lines are only on the task's node)", i),
				limits.CutMiddle(log[0].T, maxLineBytes))
			break
		}
		lines = append(lines, text)
	}
	if len(lines) == 0 {
		return nil
	}
	slices.Reverse(lines)
	return strings.Split(audit.Scrub(strings.Join(lines, "\n")), "\n")
}

// Online reports whether a node renews its lease.
func (c *Copies) Online(node string) bool { return c.online(node) }

// Of returns the copies of a node's tasks. Its list reports the result of an unfinished task as unknown, unless the
// node is online.
func (c *Copies) Of(node string) api.Tasks { return nodeCopies{c, node} }

type nodeCopies struct {
	c    *Copies
	node string
}

func (n nodeCopies) all() (copies []taskCopy) {
	snap := n.c.Cache.Snapshot()
	for kv := range snap.All(audit.TaskLogPrefix) {
		if _, node, _ := strings.Cut(path.Base(kv.Key), "."); node != n.node {
			continue
		}
		r, err := storecache.Get[taskCopy](snap, kv.Key)
		if err != nil {
			continue
		}
		if id, err := model.ParseVMID(r.Value.Task.ID); err == nil {
			present := state.IdentityIn(snap, id)
			r.Value.Task.Former = r.Value.Task.Former ||
				r.Value.Task.End != 0 && !present.Older && present.Assigned > r.Value.Task.End
		}
		copies = append(copies, r.Value)
	}
	return copies
}

func (n nodeCopies) find(upid string) (taskCopy, error) {
	for _, c := range n.all() {
		if c.Task.UPID == upid {
			return c, nil
		}
	}
	return taskCopy{}, model.Errorf(model.ErrNotFound, "no such task: %s", upid)
}

func (n nodeCopies) ListTasks(context.Context) (tasks []model.Task, _ error) {
	for _, c := range n.all() {
		if c.Task.End == 0 && !n.c.online(n.node) {
			c.Task.End, c.Task.ExitStatus = c.Task.Start, "unknown: node "+n.node+" is offline"
		}
		tasks = append(tasks, c.Task)
	}
	slices.SortFunc(tasks, func(a, b model.Task) int {
		return cmp.Or(cmp.Compare(b.Start, a.Start), cmp.Compare(b.UPID, a.UPID))
	})
	return tasks, nil
}

func (n nodeCopies) Task(_ context.Context, upid string) (model.Task, error) {
	c, err := n.find(upid)
	return c.Task, err
}

func (n nodeCopies) TaskLog(_ context.Context, upid string, start, limit int) (page []api.LogLine, _ int, _ error) {
	c, err := n.find(upid)
	for i := max(start, 0); i < len(c.Lines) && (limit <= 0 || len(page) < limit); i++ {
		page = append(page, api.LogLine{N: i + 1, T: c.Lines[i]})
	}
	return page, len(c.Lines), err
}

func (n nodeCopies) CancelTask(context.Context, string) error {
	return model.Errorf(model.ErrUnavailable, "node %s is offline; retry when it is back", n.node)
}
