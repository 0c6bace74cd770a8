package api

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api/recent"
	"sauh.dev/sauh/internal/core/access"
)

// lookout keeps what there is in the cluster for those who look all the time: what the nodes said last, and answers as they are sent.
type lookout struct {
	guests   recent.Answer[func(context.Context) []*GuestRows]
	infos    recent.Answer[map[string]NodeInfo]
	storages recent.Answer[map[string][]StorageInfo]
	packer   packer

	mu      sync.Mutex
	answers map[viewer]*view // guarded by mu
}

// viewer is who looks at which part.
type viewer struct{ who, part string }

// view is a viewer's answer.
type view struct {
	recent.Answer[*ready]
	asked time.Time // guarded by lookout.mu
	// seen is what the viewer may see of the guests in his last answer. It belongs to whoever makes the next one: one at a time does.
	seen map[*guestLines]*passage
	book *access.Book // by which seen was decided
}

// ready is an answer as it is sent; who asked for it first has lent his rights to the question. It holds as long as what is configured, and who may do what, is the same.
type ready struct {
	*listing
	changed int64
	book    *access.Book
}

// of is the view of a viewer. Those that nobody asks for any more go.
func (l *lookout) of(who viewer) *view {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.answers, func(_ viewer, v *view) bool { return now.Sub(v.asked) > recent.Old })
	if l.answers == nil {
		l.answers = map[viewer]*view{}
	}
	if l.answers[who] == nil {
		l.answers[who] = &view{}
	}
	l.answers[who].asked = now
	return l.answers[who]
}

func anyAnswer[T any](T) bool { return true }

// resources has the guests, nodes and storages that the asker may see. Programs ask for it each second, and each would have every node asked.
func (s *server) resources(ctx context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	changed := s.b.Guests.Changed()
	holds := func(a *ready) bool { return a.changed == changed && a.book == book }
	v := s.lookout.of(viewer{c.who.ID(), c.args["type"]})
	return v.Get(ctx, holds, func(ctx context.Context) (*ready, error) {
		var passages []*passage
		now := &call{args: c.args, node: c.node, who: book.Rights(c.who.ID())} // not those that he had when he began to ask
		if want := c.args["type"]; want == "" || want == "vm" {
			guests, err := s.recentGuests(ctx)
			if err != nil {
				return nil, err
			}
			passages = v.of(guests, &s.lookout.packer, now.who, book)
		}
		rows, err := s.resourceRows(ctx, now, book)
		if err != nil {
			return nil, err
		}
		rest, err := marshal(rows)
		if len(rows) > 0 {
			passages = append(passages, s.lookout.packer.passage(bytes.Trim(rest, "[]")))
		}
		return &ready{listOf(passages), changed, book}, err
	})
}

// recentGuests are all guests, as they were heard of up to some seconds ago.
func (s *server) recentGuests(ctx context.Context) ([]*GuestRows, error) {
	list, err := s.lookout.guests.Get(ctx, anyAnswer, func(ctx context.Context) (func(context.Context) []*GuestRows, error) {
		list := s.b.Guests.Hear(ctx)
		if book, err := s.b.Access.Book(); err == nil {
			pools := book.PoolsByGuest()
			for _, g := range list(ctx) {
				g.written(&s.lookout.packer, pools) // now, when nobody waits for it
			}
		}
		return list, nil
	})
	if err != nil {
		return nil, err
	}
	return list(ctx), nil
}

// of is what who may see of the guests. What he saw of lines that are the same he sees again, as long as the book is.
func (v *view) of(guests []*GuestRows, p *packer, who *access.Rights, book *access.Book) []*passage {
	if v.book != book {
		v.seen, v.book = nil, book
	}
	var out []*passage
	pools, seen := book.PoolsByGuest(), map[*guestLines]*passage{}
	for _, g := range guests {
		lines := g.written(p, pools)
		t, known := v.seen[lines]
		if !known {
			t = lines.seenBy(p, who)
		}
		seen[lines], out = t, append(out, t)
	}
	v.seen = seen
	return out
}

// resourceRows are the pools, nodes and storages.
func (s *server) resourceRows(ctx context.Context, c *call, book *access.Book) ([]obj, error) {
	want := c.args["type"]
	var out []obj
	if want == "" {
		out = poolResources(c, book)
	}
	if want != "" && want != "node" && want != "storage" {
		return out, nil
	}
	st, err := s.b.Cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	if want != "storage" {
		infos, err := s.lookout.infos.Get(ctx, anyAnswer, func(ctx context.Context) (map[string]NodeInfo, error) { return s.askInfos(ctx, st), nil })
		if err != nil {
			return nil, err
		}
		out = append(out, nodeRows(c, st, infos)...)
	}
	if want != "node" {
		lists, err := s.lookout.storages.Get(ctx, anyAnswer, func(ctx context.Context) (map[string][]StorageInfo, error) { return s.askStorages(ctx, st), nil })
		if err != nil {
			return nil, err
		}
		out = append(out, storageRows(c, usedStorages(lists))...)
	}
	return out, nil
}

// usedStorages leaves out the storages that are not for the node that tells of them. In pools they stay: whoever compares a pool with what he put there would miss them.
func usedStorages(lists map[string][]StorageInfo) map[string][]StorageInfo {
	used := make(map[string][]StorageInfo, len(lists))
	for node, list := range lists {
		used[node] = slices.DeleteFunc(slices.Clone(list), func(si StorageInfo) bool { return !si.isFor(node) })
	}
	return used
}

func poolResources(c *call, book *access.Book) []obj {
	var out []obj
	for _, name := range slices.Sorted(maps.Keys(book.Pools)) {
		if c.who.Has("/pool/"+name, "Pool.Audit") {
			out = append(out, obj{"id": "/pool/" + name, "type": "pool", "pool": name})
		}
	}
	return out
}
