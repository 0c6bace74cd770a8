package cluster

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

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
		return nil, model.Errorf(model.ErrBusy, "%s already has %d open event streams; close one first", user, mostFollowers)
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

// Events serves the stream of cluster events.
type Events struct {
	source    api.Events
	followers followers
	timeout   time.Duration
}

// NewEvents returns the event handler. It disconnects a client that reads nothing for the duration of timeout.
func NewEvents(source api.Events, timeout time.Duration) *Events {
	return &Events{source: source, timeout: timeout}
}

// Routes returns the routes that h serves.
func (h *Events) Routes() []rest.Route {
	rt := rest.Handle("GET /sauh/events", nil, rest.Count("after"))
	rt.Stream = h.events
	return []rest.Route{rt}
}

// events tells what changes until the client goes, as server-sent events. Nothing is kept for a client but how far it is: one that reads
// slowly gets more at a time, and one that is too slow is told that something is lost.
func (h *Events) events(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	_, after, _ := h.source.Since(0)
	last := r.Header.Get("Last-Event-ID")
	if last == "" {
		last = c.Args["after"]
	}
	if last != "" {
		var err error
		if after, err = strconv.ParseInt(last, 10, 64); err != nil || after < 0 {
			return rest.InvalidParam("after", "%q is not a valid revision; use the id of an event", last)
		}
	}
	leave, err := h.followers.enter(c.Who.ID())
	if err != nil {
		return err
	}
	defer leave()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	follow := follower{
		events: h.source, patience: h.timeout, c: c, w: rest.WithWriteTimeout(w, h.timeout),
		after: after, seen: c.Who,
	}
	_ = follow.run(r) // an error means that the client has gone, or may not any more
	return nil
}

// follower is one who is told.
type follower struct {
	events   api.Events
	patience time.Duration
	c        *rest.Call
	w        http.ResponseWriter
	after    int64
	seen     *access.Rights // what he might at the last look: rights on a guest end with it, and he is to hear of that
}

func (f *follower) run(r *http.Request) error {
	alive := time.NewTicker(f.patience / 2)
	defer alive.Stop()
	for {
		next := f.events.Next()
		if err := f.tell(); err != nil {
			return err
		}
		if !f.wait(r, next, alive.C) {
			return nil
		}
	}
}

// wait returns true when there is something to send, and false when the stream or its session ends.
func (f *follower) wait(r *http.Request, next <-chan struct{}, alive <-chan time.Time) bool {
	for {
		select {
		case <-next:
			return true
		case <-alive:
			return true
		case <-time.After(time.Second):
			if _, err := f.c.CurrentRights(); err != nil {
				return false
			}
		case <-f.events.Done():
			return false
		case <-r.Context().Done():
			return false
		}
	}
}

// tell sends what is new. Its end has the revision alone, so that a client can go on from there although nothing concerned it.
func (f *follower) tell() error {
	who, err := f.c.CurrentRights()
	if err != nil {
		return err
	}
	events, now, lost := f.events.Since(f.after)
	var out strings.Builder
	if lost {
		events = append([]api.Event{{Revision: now, Time: time.Now().Unix(), Kind: api.EventLost}}, events...)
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
func maySee(who *access.Rights, e api.Event) bool {
	switch {
	case who.ID() == access.Root || e.Kind == api.EventLost:
		return true
	case e.Kind == api.EventGuest:
		return who.Has("/vms/"+e.ID, "VM.Audit")
	case e.Kind == api.EventNode:
		return who.Has("/nodes/"+e.ID, "Sys.Audit")
	case e.Kind == api.EventTask:
		return rest.StartedTask(who, e.ID) || who.Has("/nodes/"+e.Node, "Sys.Audit")
	case e.Kind == api.EventConfig && strings.HasPrefix(e.ID, "priv/"):
		return false
	}
	return who.Has("/", "Sys.Audit")
}
