package configfs

import (
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"sauh.dev/sauh/internal/cluster/store"
	"sauh.dev/sauh/internal/core/limits"
	"sauh.dev/sauh/internal/core/model"
)

// The number of changes and of errors that the journal keeps.
const (
	keptLines  = 500
	keptErrors = 50
)

// Journal records modification times, which the store (the cluster's etcd) lacks, and refused changes. All mounts of a
// node share it. It is safe for concurrent use.
type Journal struct {
	started time.Time

	// Only Observe writes these fields. It shares no lock with readers, because the store watch waits for it.
	seenInitialList bool                   // the initial list, which is not a change, has been seen
	changed         sync.Map               // path → time.Time, for changes since started
	guests, nodes   atomic.Int64           // the revisions of the last change to a guest configuration and to a member
	log             atomic.Pointer[[]line] // newest last; published entries are immutable

	mu     sync.Mutex
	errors []string // guarded by mu
}

// line is a cluster log entry in the format of pmxcfs.
type line struct {
	UID      int64  `json:"uid"`
	Time     int64  `json:"time"`
	Priority int    `json:"pri"`
	Tag      string `json:"tag"`
	PID      int    `json:"pid"`
	Node     string `json:"node"`
	User     string `json:"user"`
	Message  string `json:"msg"`
}

// NewJournal returns an empty journal. Files that have not changed since have now as their modification time.
func NewJournal(now time.Time) *Journal {
	j := &Journal{started: now}
	j.log.Store(&[]line{})
	return j
}

// Observe consumes a batch from the store cache before the cache's readers see it: first all keys, then each change.
// Calls must not overlap.
func (j *Journal) Observe(now time.Time, events []store.Event) {
	var writers map[int64]string
	for _, e := range events {
		path, ok := strings.CutPrefix(e.Key, model.ConfigPrefix)
		_, _, guest := model.ParseGuestConfigKey(e.Key)
		switch {
		case guest:
			j.guests.Store(max(j.guests.Load(), e.ModRevision))
		case strings.HasPrefix(e.Key, model.NodePrefix):
			j.nodes.Store(max(j.nodes.Load(), e.ModRevision))
		}
		if node, ok := strings.CutPrefix(e.Key, model.TaskPrefix); ok && j.seenInitialList {
			j.recordTasks(now, node, e)
		}
		if ok && j.seenInitialList {
			if writers == nil {
				writers = writersOf(events)
			}
			j.record(now, path, writers[e.ModRevision], e)
		}
	}
	j.seenInitialList = true
}

// writersOf maps each revision to the node that wrote it. Every transaction also writes a key below model.AppliedPrefix
// that names its node.
func writersOf(events []store.Event) map[int64]string {
	writers := map[int64]string{}
	for _, e := range events {
		if node, ok := strings.CutPrefix(e.Key, model.AppliedPrefix); ok {
			writers[e.ModRevision], _, _ = strings.Cut(node, "/")
		}
	}
	return writers
}

// record logs one change.
func (j *Journal) record(now time.Time, path, node string, e store.Event) {
	what := "changed"
	switch {
	case e.Deleted:
		what = "deleted"
	case e.CreateRevision == e.ModRevision:
		what = "created"
	}
	if j.changed.Store(path, now); e.Deleted {
		j.changed.Delete(path)
	}
	j.write(line{
		UID: e.ModRevision, Time: now.Unix(), Priority: 6, Tag: "config", Node: node, User: "root@pam",
		Message: path + ": " + what,
	})
}

// recordTasks logs the starts and ends of a node's tasks in the wording of Proxmox VE.
func (j *Journal) recordTasks(now time.Time, node string, e store.Event) {
	var taskEvents []model.TaskEvent
	_ = json.Unmarshal(e.Value, &taskEvents) // an invalid record yields no lines
	for _, t := range taskEvents {
		l := line{
			UID: e.ModRevision, Time: now.Unix(), Priority: 6, Tag: "task", Node: node, User: model.UserOfTask(t.UPID),
			Message: "starting task " + t.UPID,
		}
		if t.Ended {
			l.Message = "end task " + t.UPID + " " + t.ExitStatus
		}
		if t.Ended && model.TaskFailed(t.ExitStatus) {
			l.Priority = 3
		}
		j.write(l)
	}
}

func (j *Journal) write(l line) {
	log := *j.log.Load()
	if len(log) == cap(log) { // readers may hold the slice, so do not shift it in place
		log = append(make([]line, 0, 2*keptLines), log[max(0, len(log)-keptLines):]...)
	}
	log = append(log, l)
	j.log.Store(&log)
}

// changedAt returns when a file last changed, or the journal's start if it has not changed since.
func (j *Journal) changedAt(path string) time.Time {
	if at, ok := j.changed.Load(path); ok {
		return at.(time.Time)
	}
	return j.started
}

// lines returns the latest changes, newest first.
func (j *Journal) lines() []line {
	log := *j.log.Load()
	log = slices.Clone(log[max(0, len(log)-keptLines):])
	slices.Reverse(log)
	return log
}

func (j *Journal) recordError(now time.Time, path string, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	text := strings.ReplaceAll(path+": "+limits.Shorten(err.Error()), "\n", "; ")
	j.errors = append(j.errors, now.UTC().Format(time.RFC3339)+" "+text+"\n")
	j.errors = j.errors[max(0, len(j.errors)-keptErrors):]
}

func (j *Journal) errorsText() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.errors, "")
}
