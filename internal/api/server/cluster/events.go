package api

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// The kinds of an Event.
const (
	EventGuest       = "guest"       // ID is its number
	EventNode        = "node"        // ID is its name
	EventHA          = "ha"          // ID is manager, or mode
	EventConfig      = "config"      // ID is the path of a file of the cluster's configuration
	EventReplication = "replication" // ID is the job's
	EventTask        = "task"        // ID is its UPID
	// EventLost: what changed before Revision is not remembered any more. Whoever keeps a picture has to ask for all of it.
	EventLost = "lost"
)

// Event says that something changed. What it is like now, its route tells.
type Event struct {
	Revision int64  `json:"revision"` // the same on every node; several events can have one
	Time     int64  `json:"time"`     // Unix seconds, when this node heard of it
	Kind     string `json:"kind"`
	ID       string `json:"id,omitempty"`
	Change   string `json:"change,omitempty"` // created, changed, deleted, moved (to Node), or state: what it does, and not how it is configured; of a task started or ended
	Node     string `json:"node,omitempty"`   // of a guest or a task
	Status   string `json:"status,omitempty"` // of a task that ended: OK, or what went wrong
}

// Events remembers what changed last in the cluster.
type Events interface {
	// Since gives what changed after a revision, the oldest first, and up to which revision that is. lost: there was more, which is not remembered.
	Since(revision int64) (events []Event, now int64, lost bool)
	// Next is closed when there is more than Since gave before.
	Next() <-chan struct{}
	// Done is closed when there will be no more.
	Done() <-chan struct{}
}

// mostFollowers is how many streams of events one user may have open, his tokens' included: each holds a connection.
const mostFollowers = 32

// followers counts the streams of each user.
type followers struct {
	mu sync.Mutex
	of map[string]int
}

// enter returns how to leave.
func (f *followers) enter(id string) (leave func(), err error) {
	user := id
	if owner, _, isToken := access.SplitToken(id); isToken {
		user = owner
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.of == nil {
		f.of = map[string]int{}
	}
	if f.of[user] >= mostFollowers {
		return nil, model.Errorf(model.ErrBusy, "%s follows events %d times already: end one of these first", user, mostFollowers)
	}
	f.of[user]++
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.of[user]--; f.of[user] == 0 {
			delete(f.of, user)
		}
	}, nil
}

func (s *server) eventRoutes() []route {
	rt := here("GET /sauh/events", nil, count("after"))
	rt.stream = s.events
	return []route{rt}
}

// events tells what changes until the client goes, as server-sent events. Nothing is kept for a client but how far it is: one that reads
// slowly gets more at a time, and one that is too slow is told that something is lost.
func (s *server) events(w http.ResponseWriter, r *http.Request, c *call) error {
	_, after, _ := s.b.Events.Since(0)
	last := r.Header.Get("Last-Event-ID")
	if last == "" {
		last = c.args["after"]
	}
	if last != "" {
		var err error
		if after, err = strconv.ParseInt(last, 10, 64); err != nil || after < 0 {
			return invalidParam("after", "%q is no revision: it is the number that an event has as its id", last)
		}
	}
	leave, err := s.followers.enter(c.who.ID())
	if err != nil {
		return err
	}
	defer leave()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	follow := follower{s: s, c: c, w: bounded{w, s.patience()}, after: after, seen: c.who}
	_ = follow.run(r) // an error means that the client has gone, or may not any more
	return nil
}

// follower is one who is told.
type follower struct {
	s     *server
	c     *call
	w     http.ResponseWriter
	after int64
	seen  *access.Rights // what he might at the last look: rights on a guest end with it, and he is to hear of that
}

func (f *follower) run(r *http.Request) error {
	alive := time.NewTicker(f.s.patience() / 2)
	defer alive.Stop()
	for {
		next := f.s.b.Events.Next()
		if err := f.tell(); err != nil {
			return err
		}
		select {
		case <-next:
		case <-alive.C:
		case <-f.s.b.Events.Done():
			return nil
		case <-r.Context().Done():
			return nil
		}
	}
}

// tell sends what is new. Its end has the revision alone, so that a client can go on from there although nothing concerned it.
func (f *follower) tell() error {
	who, err := f.s.still(f.c)
	if err != nil {
		return err
	}
	events, now, lost := f.s.b.Events.Since(f.after)
	var out strings.Builder
	if lost {
		events = append([]Event{{Revision: now, Time: time.Now().Unix(), Kind: EventLost}}, events...)
	}
	for _, e := range events {
		if !maySee(who, e) && !maySee(f.seen, e) {
			continue
		}
		b, err := json.Marshal(e)
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "event: %s\ndata: %s\n\n", e.Kind, b)
	}
	f.after, f.seen = max(f.after, now), who
	fmt.Fprintf(&out, "id: %d\n\n", f.after)
	if _, err := io.WriteString(f.w, out.String()); err != nil {
		return err
	}
	return http.NewResponseController(f.w).Flush()
}

// maySee asks for what the route of the thing itself asks for.
func maySee(who *access.Rights, e Event) bool {
	switch {
	case who.ID() == access.Root || e.Kind == EventLost:
		return true
	case e.Kind == EventGuest:
		return who.Has("/vms/"+e.ID, "VM.Audit")
	case e.Kind == EventNode:
		return who.Has("/nodes/"+e.ID, "Sys.Audit")
	case e.Kind == EventTask:
		return began(who, e.ID) || who.Has("/nodes/"+e.Node, "Sys.Audit")
	case e.Kind == EventConfig && strings.HasPrefix(e.ID, "priv/"):
		return false
	}
	return who.Has("/", "Sys.Audit")
}
