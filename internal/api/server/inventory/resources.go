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
	cache    resourceCache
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
		cluster: cluster, accounts: accounts, guests: guests, storages: storages, ha: ha, members: members,
		zones: zones,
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

// resourceCache serves polling clients. It holds the nodes' latest reports and the encoded responses.
type resourceCache struct {
	guests     resultcache.Cache[func(context.Context) []*api.GuestRows]
	infos      resultcache.Cache[map[string]api.NodeInfo]
	storages   resultcache.Cache[map[string][]api.StorageInfo]
	compressor rest.Compressor

	mu    sync.Mutex
	views map[viewKey]*view // guarded by mu
}

// viewKey identifies a user and the resource type that the user requests.
type viewKey struct{ user, resourceType string }

// view is the cached response for one viewKey.
type view struct {
	resultcache.Cache[*cachedResponse]
	lastUsed time.Time // guarded by resourceCache.mu
	// visible has the guest rows that the user could see in the last response. Only the query that builds the next
	// response uses it, and one runs at a time.
	visible map[*encodedGuests]*rest.Fragment
	db      *access.Database // the database that visible was computed from
}

// cachedResponse is an encoded response. It is valid while the configuration and the access database are unchanged.
type cachedResponse struct {
	list    *rest.Listing
	changed int64
	db      *access.Database
}

// viewFor returns the view for a key, and evicts views that are no longer requested.
func (l *resourceCache) viewFor(caller viewKey) *view {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.views, func(_ viewKey, v *view) bool { return now.Sub(v.lastUsed) > resultcache.MaxAge })
	if l.views == nil {
		l.views = map[viewKey]*view{}
	}
	if l.views[caller] == nil {
		l.views[caller] = &view{}
	}
	l.views[caller].lastUsed = now
	return l.views[caller]
}

func alwaysValid[T any](T) bool { return true }

// resources returns the guests, nodes and storages that the caller may see. Clients poll it every second, so it is
// cached to avoid querying every node each time.
func (h *Resources) resources(ctx context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	changed := h.guests.Changed()
	valid := func(a *cachedResponse) bool { return a.changed == changed && a.db == db }
	v := h.cache.viewFor(viewKey{c.Caller.ID(), c.Args["type"]})
	response, err := v.Get(ctx, valid, func(ctx context.Context) (*cachedResponse, error) {
		var fragments []*rest.Fragment
		// the current privileges, not those at the start of the request
		now := &rest.Call{Args: c.Args, Node: c.Node, Caller: db.Privileges(c.Caller.ID())}
		if want := c.Args["type"]; want == "" || want == "vm" {
			guests, err := h.recentGuests(ctx)
			if err != nil {
				return nil, err
			}
			fragments = v.guestFragments(guests, &h.cache.compressor, now.Caller, db)
		}
		rows, err := h.resourceRows(ctx, now, db)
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
			fragments = append(fragments, h.cache.compressor.Fragment(bytes.Trim(others, "[]")))
		}
		return &cachedResponse{rest.NewListing(fragments), changed, db}, err
	})
	if err != nil {
		return nil, err
	}
	return response.list, nil
}

// recentGuests returns all guests, with a run state that may be a few seconds old.
func (h *Resources) recentGuests(ctx context.Context) ([]*api.GuestRows, error) {
	list, err := h.cache.guests.Get(ctx, alwaysValid,
		func(ctx context.Context) (func(context.Context) []*api.GuestRows, error) {
			list := h.guests.PollRunState(ctx)
			if db, err := h.accounts.AccessDB(); err == nil {
				pools := db.PoolsByGuest()
				for _, g := range list(ctx) {
					encodeGuests(g, &h.cache.compressor, pools) // encode ahead of the next request
				}
			}
			return list, nil
		})
	if err != nil {
		return nil, err
	}
	return list(ctx), nil
}

// guestFragments returns the guest rows that the caller may see. It reuses the filtered rows while neither they nor the
// database have changed.
func (v *view) guestFragments(
	guests []*api.GuestRows, p *rest.Compressor, caller *access.Privileges, db *access.Database,
) []*rest.Fragment {
	if v.db != db {
		v.visible, v.db = nil, db
	}
	var out []*rest.Fragment
	pools, seen := db.PoolsByGuest(), map[*encodedGuests]*rest.Fragment{}
	for _, g := range guests {
		lines := encodeGuests(g, p, pools)
		t, known := v.visible[lines]
		if !known {
			t = lines.visibleTo(p, caller)
		}
		seen[lines], out = t, append(out, t)
	}
	v.visible = seen
	return out
}

// resourceRows returns the pools, nodes and storages.
func (h *Resources) resourceRows(ctx context.Context, c *rest.Call, db *access.Database) ([]rest.Object, error) {
	want := c.Args["type"]
	var out []rest.Object
	if want == "" {
		out = poolResources(c, db)
	}
	if want != "" && want != "node" && want != "storage" {
		return out, nil
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	if want != "storage" {
		infos, err := h.cache.infos.Get(ctx, alwaysValid, func(ctx context.Context) (map[string]api.NodeInfo, error) {
			return h.queryInfos(ctx, st), nil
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
		lists, err := h.cache.storages.Get(ctx, alwaysValid,
			func(ctx context.Context) (map[string][]api.StorageInfo, error) {
				return queryStorages(ctx, h.members, h.storages, st), nil
			})
		if err != nil {
			return nil, err
		}
		out = append(out, storageRows(c, usedStorages(withUnreachable(lists, st)))...)
	}
	return out, nil
}

func poolResources(c *rest.Call, db *access.Database) []rest.Object {
	var out []rest.Object
	for _, name := range slices.Sorted(maps.Keys(db.Pools)) {
		if c.Caller.Has("/pool/"+name, "Pool.Audit") {
			out = append(out, rest.Object{"id": "/pool/" + name, "type": "pool", "pool": name})
		}
	}
	return out
}
