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

// maxStreams bounds the open event streams of one user, tokens included. Each holds a connection.
const maxStreams = 32

// streamCounter counts the open streams of each user.
type streamCounter struct {
	mu     sync.Mutex
	byUser map[string]int
}

// acquire counts a stream, and returns a function that releases it.
func (f *streamCounter) acquire(id string) (release func(), err error) {
	user := id
	if owner, _, isToken := access.SplitToken(id); isToken {
		user = owner
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.byUser == nil {
		f.byUser = map[string]int{}
	}
	if f.byUser[user] >= maxStreams {
		return nil, model.Errorf(model.ErrBusy, "%s already has %d open event streams; close one first",
			user, maxStreams)
	}
	f.byUser[user]++
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.byUser[user]--; f.byUser[user] == 0 {
			delete(f.byUser, user)
		}
	}, nil
}

// Events serves the stream of cluster events.
type Events struct {
	source  api.Events
	streams streamCounter
	timeout time.Duration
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

// events streams changes as server-sent events until the client disconnects. The only state per client is its revision:
// a slow reader gets larger batches, and one that falls too far behind gets a "lost" event.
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
	release, err := h.streams.acquire(c.Caller.ID())
	if err != nil {
		return err
	}
	defer release()
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("Cache-Control", "no-store")
	sub := subscriber{
		events: h.source, timeout: h.timeout, c: c, w: rest.WithWriteTimeout(w, h.timeout),
		after: after, previous: c.Caller,
	}
	_ = sub.run(r) // an error means that the client has disconnected or lost its access
	return nil
}

// subscriber is one client of the event stream.
type subscriber struct {
	events  api.Events
	timeout time.Duration
	c       *rest.Call
	w       http.ResponseWriter
	after   int64
	// previous has the privileges at the previous batch. Those on a guest vanish with it, but its deletion must still
	// be reported.
	previous *access.Privileges
}

func (f *subscriber) run(r *http.Request) error {
	alive := time.NewTicker(f.timeout / 2)
	defer alive.Stop()
	for {
		next := f.events.Next()
		if err := f.send(); err != nil {
			return err
		}
		if !f.wait(r, next, alive.C) {
			return nil
		}
	}
}

// wait returns true when there is something to send, and false when the stream or its session ends.
func (f *subscriber) wait(r *http.Request, next <-chan struct{}, alive <-chan time.Time) bool {
	for {
		select {
		case <-next:
			return true
		case <-alive:
			return true
		case <-time.After(time.Second):
			if _, err := f.c.CurrentPrivileges(); err != nil {
				return false
			}
		case <-f.events.Done():
			return false
		case <-r.Context().Done():
			return false
		}
	}
}

// send writes the new events. Each batch ends with the revision, so that a client can resume from there even if no
// event was visible to it.
func (f *subscriber) send() error {
	caller, err := f.c.CurrentPrivileges()
	if err != nil {
		return err
	}
	events, now, lost := f.events.Since(f.after)
	var out strings.Builder
	if lost {
		events = append([]api.Event{{Revision: now, Time: time.Now().Unix(), Kind: api.EventLost}}, events...)
	}
	for _, e := range events {
		if !maySee(caller, e) && !maySee(f.previous, e) {
			continue
		}
		b, err := json.Marshal(e)
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "event: %s\ndata: %s\n\n", e.Kind, b)
	}
	f.after, f.previous = max(f.after, now), caller
	fmt.Fprintf(&out, "id: %d\n\n", f.after)
	if _, err := io.WriteString(f.w, out.String()); err != nil {
		return err
	}
	return http.NewResponseController(f.w).Flush()
}

// maySee requires the same privilege as the object's own route.
func maySee(caller *access.Privileges, e api.Event) bool {
	switch {
	case caller.ID() == access.Root || e.Kind == api.EventLost:
		return true
	case e.Kind == api.EventGuest:
		return caller.Has("/vms/"+e.ID, "VM.Audit")
	case e.Kind == api.EventNode:
		return caller.Has("/nodes/"+e.ID, "Sys.Audit")
	case e.Kind == api.EventTask:
		return rest.StartedTask(caller, e.ID) || caller.Has("/nodes/"+e.Node, "Sys.Audit")
	case e.Kind == api.EventConfig && strings.HasPrefix(e.ID, "priv/"):
		return false
	}
	return caller.Has("/", "Sys.Audit")
}
