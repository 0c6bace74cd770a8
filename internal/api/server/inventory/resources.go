package inventory

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/resultcache"
	"sauh.dev/sauh/internal/core/access"
)

// Resources serves the cluster-wide lists of guests, nodes and storages, and caches them.
type Resources struct {
	cluster  api.Cluster
	accounts api.Access
	guests   api.Guests
	storages api.Storages
	ha       api.HA
	members  *rest.Members
	zones    Rows
	lookout  lookout
}

// Rows returns the resources of one type that the user may see.
type Rows func(context.Context, *rest.Call) ([]rest.Object, error)

// NewResources returns a handler that uses the given dependencies.
func NewResources(
	cluster api.Cluster,
	accounts api.Access,
	guests api.Guests,
	storages api.Storages,
	ha api.HA,
	members *rest.Members,
	zones Rows,
) *Resources {
	return &Resources{
		cluster: cluster, accounts: accounts, guests: guests, storages: storages, ha: ha, members: members, zones: zones,
	}
}

// Routes returns the routes that h serves.
func (h *Resources) Routes() []rest.Route {
	return []rest.Route{
		rest.Handle("GET /nodes", h.nodes),
		rest.MemberOnly(rest.Handle("GET /cluster/resources", h.resources,
			rest.OneOf("type", "vm", "storage", "node", "sdn"))),
	}
}

// lookout keeps what there is in the cluster for those who look all the time: what the nodes said last, and answers as they are sent.
type lookout struct {
	guests   resultcache.Answer[func(context.Context) []*api.GuestRows]
	infos    resultcache.Answer[map[string]api.NodeInfo]
	storages resultcache.Answer[map[string][]api.StorageInfo]
	packer   rest.Compressor

	mu      sync.Mutex
	answers map[viewer]*view // guarded by mu
}

// viewer is who looks at which part.
type viewer struct{ who, part string }

// view is a viewer's answer.
type view struct {
	resultcache.Answer[*ready]
	asked time.Time // guarded by lookout.mu
	// seen is what the viewer may see of the guests in his last answer. It belongs to whoever makes the next one: one at a time does.
	seen map[*guestLines]*rest.Fragment
	book *access.Book // by which seen was decided
}

// ready is an answer as it is sent; who asked for it first has lent his rights to the question. It holds as long as what is configured, and who may do what, is the same.
type ready struct {
	list    *rest.Listing
	changed int64
	book    *access.Book
}

// of is the view of a viewer. Those that nobody asks for any more go.
func (l *lookout) of(who viewer) *view {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.answers, func(_ viewer, v *view) bool { return now.Sub(v.asked) > resultcache.Old })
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
func (h *Resources) resources(ctx context.Context, c *rest.Call) (any, error) {
	book, err := h.accounts.Book()
	if err != nil {
		return nil, err
	}
	changed := h.guests.Changed()
	holds := func(a *ready) bool { return a.changed == changed && a.book == book }
	v := h.lookout.of(viewer{c.Who.ID(), c.Args["type"]})
	answer, err := v.Get(ctx, holds, func(ctx context.Context) (*ready, error) {
		var passages []*rest.Fragment
		now := &rest.Call{Args: c.Args, Node: c.Node, Who: book.Rights(c.Who.ID())} // not those that he had when he began to ask
		if want := c.Args["type"]; want == "" || want == "vm" {
			guests, err := h.recentGuests(ctx)
			if err != nil {
				return nil, err
			}
			passages = v.of(guests, &h.lookout.packer, now.Who, book)
		}
		rows, err := h.resourceRows(ctx, now, book)
		if err != nil {
			return nil, err
		}
		if want := c.Args["type"]; want == "" || want == "sdn" {
			zones, err := h.zones(ctx, now)
			if err != nil {
				return nil, err
			}
			rows = append(rows, zones...)
		}
		others, err := rest.Marshal(rows)
		if len(rows) > 0 {
			passages = append(passages, h.lookout.packer.Fragment(bytes.Trim(others, "[]")))
		}
		return &ready{rest.NewListing(passages), changed, book}, err
	})
	if err != nil {
		return nil, err
	}
	return answer.list, nil
}

// recentGuests are all guests, as they were heard of up to some seconds ago.
func (h *Resources) recentGuests(ctx context.Context) ([]*api.GuestRows, error) {
	list, err := h.lookout.guests.Get(ctx, anyAnswer,
		func(ctx context.Context) (func(context.Context) []*api.GuestRows, error) {
			list := h.guests.Hear(ctx)
			if book, err := h.accounts.Book(); err == nil {
				pools := book.PoolsByGuest()
				for _, g := range list(ctx) {
					written(g, &h.lookout.packer, pools) // now, when nobody waits for it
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
func (v *view) of(guests []*api.GuestRows, p *rest.Compressor, who *access.Rights, book *access.Book) []*rest.Fragment {
	if v.book != book {
		v.seen, v.book = nil, book
	}
	var out []*rest.Fragment
	pools, seen := book.PoolsByGuest(), map[*guestLines]*rest.Fragment{}
	for _, g := range guests {
		lines := written(g, p, pools)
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
func (h *Resources) resourceRows(ctx context.Context, c *rest.Call, book *access.Book) ([]rest.Object, error) {
	want := c.Args["type"]
	var out []rest.Object
	if want == "" {
		out = poolResources(c, book)
	}
	if want != "" && want != "node" && want != "storage" {
		return out, nil
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	if want != "storage" {
		infos, err := h.lookout.infos.Get(ctx, anyAnswer, func(ctx context.Context) (map[string]api.NodeInfo, error) {
			return h.askInfos(ctx, st), nil
		})
		if err != nil {
			return nil, err
		}
		nodes := nodeRows(c, st, infos)
		if err := h.addHAStates(ctx, nodes); err != nil {
			return nil, err
		}
		out = append(out, nodes...)
	}
	if want != "node" {
		lists, err := h.lookout.storages.Get(ctx, anyAnswer,
			func(ctx context.Context) (map[string][]api.StorageInfo, error) {
				return askStorages(ctx, h.members, h.storages, st), nil
			})
		if err != nil {
			return nil, err
		}
		out = append(out, storageRows(c, usedStorages(withUnreachable(lists, st)))...)
	}
	return out, nil
}

func poolResources(c *rest.Call, book *access.Book) []rest.Object {
	var out []rest.Object
	for _, name := range slices.Sorted(maps.Keys(book.Pools)) {
		if c.Who.Has("/pool/"+name, "Pool.Audit") {
			out = append(out, rest.Object{"id": "/pool/" + name, "type": "pool", "pool": name})
		}
	}
	return out
}
