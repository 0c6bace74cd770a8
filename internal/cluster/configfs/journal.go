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

// How many lines are kept of what was changed and of what was refused.
const (
	keptLines    = 500
	keptRefusals = 50
)

// Journal remembers when files changed, which the store does not, and what was refused. All mounts of a node share it. It is safe for concurrent use.
type Journal struct {
	begun time.Time

	// What Observe alone changes. It takes no lock that a reader holds, because whoever follows the store waits for it.
	listed        bool                   // the first list was seen, which is no change
	changed       sync.Map               // path → time.Time, since begun
	guests, nodes atomic.Int64           // the revisions at which a guest's file and a member last changed
	log           atomic.Pointer[[]line] // the newest last; what was published is not written again

	mu     sync.Mutex
	refuse []string // guarded by mu
}

// line is one change, as pmxcfs writes it down.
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

// NewJournal begins at a moment; files that have not changed since then have that time.
func NewJournal(now time.Time) *Journal {
	j := &Journal{begun: now}
	j.log.Store(&[]line{})
	return j
}

// Observe takes what the mirror sees, before its readers do: first everything that there is, then each change. Its calls follow one another.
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
		if node, ok := strings.CutPrefix(e.Key, model.TaskPrefix); ok && j.listed {
			j.tasks(now, node, e)
		}
		if ok && j.listed {
			if writers == nil {
				writers = writersOf(events)
			}
			j.note(now, path, writers[e.ModRevision], e)
		}
	}
	j.listed = true
}

// writersOf says which node made each revision, by what the store notes for itself.
func writersOf(events []store.Event) map[int64]string {
	writers := map[int64]string{}
	for _, e := range events {
		if node, ok := strings.CutPrefix(e.Key, model.AppliedPrefix); ok {
			writers[e.ModRevision], _, _ = strings.Cut(node, "/")
		}
	}
	return writers
}

// note writes one change down.
func (j *Journal) note(now time.Time, path, node string, e store.Event) {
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
	j.write(line{UID: e.ModRevision, Time: now.Unix(), Priority: 6, Tag: "config", Node: node, User: "root@pam", Message: path + ": " + what})
}

// tasks writes down which tasks of a node began and ended, in the words of Proxmox VE.
func (j *Journal) tasks(now time.Time, node string, e store.Event) {
	var news []model.TaskNews
	_ = json.Unmarshal(e.Value, &news) // what cannot be read names none
	for _, t := range news {
		l := line{UID: e.ModRevision, Time: now.Unix(), Priority: 6, Tag: "task", Node: node, User: model.UserOfTask(t.UPID), Message: "starting task " + t.UPID}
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
	if len(log) == cap(log) { // readers may have it, so it is not moved in its place
		log = append(make([]line, 0, 2*keptLines), log[max(0, len(log)-keptLines):]...)
	}
	log = append(log, l)
	j.log.Store(&log)
}

// changedAt is when a file changed since the journal was begun, or that moment.
func (j *Journal) changedAt(path string) time.Time {
	if at, ok := j.changed.Load(path); ok {
		return at.(time.Time)
	}
	return j.begun
}

// lines are the last changes, the newest first.
func (j *Journal) lines() []line {
	log := *j.log.Load()
	log = slices.Clone(log[max(0, len(log)-keptLines):])
	slices.Reverse(log)
	return log
}

func (j *Journal) refused(now time.Time, path string, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	text := strings.ReplaceAll(path+": "+limits.Shorten(err.Error()), "\n", "; ")
	j.refuse = append(j.refuse, now.UTC().Format(time.RFC3339)+" "+text+"\n")
	j.refuse = j.refuse[max(0, len(j.refuse)-keptRefusals):]
}

func (j *Journal) refusals() string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return strings.Join(j.refuse, "")
}
