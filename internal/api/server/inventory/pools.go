package inventory

import (
	"context"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Pools serves resource pools and their members.
type Pools struct {
	accounts api.Access
	quotas   api.Quotas
	guests   api.Guests
	cluster  api.Cluster
	storages api.Storages
	members  *rest.Members
}

// NewPools returns a handler that uses the given dependencies.
func NewPools(
	accounts api.Access,
	quotas api.Quotas,
	guests api.Guests,
	cluster api.Cluster,
	storages api.Storages,
	members *rest.Members,
) *Pools {
	return &Pools{
		accounts: accounts, quotas: quotas, guests: guests, cluster: cluster, storages: storages, members: members,
	}
}

// Routes returns the routes that h serves.
func (h *Pools) Routes() []rest.Route {
	id, kind := rest.Required(rest.Text("poolid")), rest.OneOf("type", "qemu", "lxc", "storage")
	change := []rest.Param{
		rest.Comment(), rest.Text("vms"), rest.Text("storage"), rest.Flag("allow-move"),
		rest.Flag("delete"),
	}
	remove := func(ctx context.Context, c *rest.Call) (any, error) {
		name := c.Args["poolid"]
		return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
			// Otherwise, the pool's user could delete it and create it again without limits.
			if p := b.Pools[name]; p != nil && len(p.Limits) > 0 {
				if err := c.Caller.MayLimit(name); err != nil {
					return err
				}
			}
			return b.RemovePool(name)
		})
	}
	return []rest.Route{
		rest.Handle("GET /pools", h.poolList, rest.Text("poolid"), kind),
		rest.Handle("POST /pools", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
				return b.AddPool(c.Args["poolid"], c.Args["comment"])
			})
		}, id, rest.Comment()),
		rest.Handle("PUT /pools", h.poolSet, append([]rest.Param{id}, change...)...),
		rest.Handle("DELETE /pools", remove, id),
		rest.Handle("GET /pools/{poolid}", h.poolGet, kind),
		rest.Handle("PUT /pools/{poolid}", h.poolSet, change...),
		rest.Handle("DELETE /pools/{poolid}", remove),
	}
}

// poolList returns the pools that the caller may audit or create guests in. For a named pool, it includes the members.
func (h *Pools) poolList(ctx context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	if c.Args.Has("poolid") {
		if err := c.Caller.Need("/pool/"+c.Args["poolid"], "Pool.Audit"); err != nil {
			return nil, err
		}
		o, err := h.poolGet(ctx, c)
		return []any{o}, err
	}
	out, limited := []rest.Object{}, map[string]rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(db.Pools)) {
		o := rest.Object{"poolid": name}
		if c.Caller.Has("/pool/"+name, "Pool.Audit") {
			rest.SetNonEmpty(o, "comment", db.Pools[name].Comment)
			rest.SetNonEmpty(o, "network", db.Pools[name].CreatedNetwork)
		} else if !c.Caller.Has("/pool/"+name, "VM.Allocate") {
			continue
		}
		if out = append(out, o); len(db.Pools[name].Limits) > 0 {
			limited[name] = o
		}
	}
	h.addQuotas(db, limited)
	return out, nil
}

// addQuotas adds the usage, and the limits if there are any, to the rows of pools.
func (h *Pools) addQuotas(db *access.Database, rows map[string]rest.Object) {
	if len(rows) == 0 {
		return
	}
	for name, usage := range h.quotas.PoolUsage(slices.Collect(maps.Keys(rows))) {
		if rows[name]["usage"] = usage; len(db.Pools[name].Limits) > 0 {
			rows[name]["limits"] = db.Pools[name].Limits
		}
	}
}

func (h *Pools) poolGet(ctx context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	p, err := db.Pool(c.Args["poolid"])
	if err != nil {
		return nil, err
	}
	members, want := []any{}, c.Args["type"]
	guests, err := h.guests.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range guests {
		if p.Guests[g.VMID] && (want == "" || want == g.Kind().Type()) {
			members = append(members, resourceOf(g))
		}
	}
	if want == "" || want == "storage" {
		st, err := h.cluster.Status(ctx)
		if err != nil {
			return nil, err
		}
		for _, o := range storageResources(ctx, h.members, h.storages, c, st) {
			if name, _ := o["storage"].(string); p.Storages[name] {
				members = append(members, o)
			}
		}
	}
	o := rest.Object{"poolid": c.Args["poolid"], "members": members}
	rest.SetNonEmpty(o, "comment", p.Comment)
	h.addQuotas(db, map[string]rest.Object{c.Args["poolid"]: o})
	return o, nil
}

// poolSet adds guests and storages to a pool or, with delete, removes them. The caller must be allowed to grant
// permissions on each, because the pool's users get privileges on them.
func (h *Pools) poolSet(ctx context.Context, c *rest.Call) (any, error) {
	var guests []model.VMID
	for _, w := range pveconf.SplitList(c.Args["vms"]) {
		id, err := model.ParseVMID(w)
		if err != nil {
			return nil, rest.InvalidParam("vms", "'%s' is not a valid guest ID", w)
		}
		if err := c.Caller.MayGrant("/vms/" + id.String()); err != nil {
			return nil, err
		}
		guests = append(guests, id)
	}
	storages := pveconf.SplitList(c.Args["storage"])
	for _, name := range storages {
		if err := c.Caller.MayGrant("/storage/" + name); err != nil {
			return nil, err
		}
	}
	name, revoked := c.Args["poolid"], map[model.VMID][]string{}
	change := func(b *access.Database) error {
		p, err := b.Pool(name)
		if err != nil {
			return err
		}
		clear(revoked)
		for _, id := range guests { // moving a guest from another pool revokes the access of that pool's users
			if other := b.PoolOf(id); other != "" && other != name {
				if err := c.Caller.MayGrant("/pool/" + other); err != nil {
					return err
				}
			}
			to := name
			if c.Args.Bool("delete") {
				to = ""
			}
			if err := c.Caller.MayLeave(b.Config, b.PoolOf(id), to); err != nil {
				return err
			}
			if from := b.PoolOf(id); from != "" && from != to {
				revoked[id] = b.Disown(id)
			}
		}
		if c.Args.Has("comment") {
			p.Comment = strings.TrimSpace(c.Args["comment"])
		}
		if c.Args.Bool("delete") {
			return b.RemoveFromPool(name, guests, storages)
		}
		return b.AddToPool(name, guests, storages, c.Args.Bool("allow-move"))
	}
	var err error
	if c.Args.Bool("delete") {
		err = h.accounts.UpdateAccessDB(ctx, change)
	} else {
		err = h.moveToPool(ctx, c, guests, name, change)
	}
	for _, id := range guests {
		if err == nil && len(revoked[id]) > 0 {
			c.Warn("guest %s has left its pool, so the permissions of %s on /vms/%[1]s were removed; grant those that "+
				"should stay with `sauh acl add`", id, strings.Join(revoked[id], ", "))
		}
	}
	return nil, err
}
