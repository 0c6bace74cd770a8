package api

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

func (s *server) poolRoutes() []route {
	id, kind := required(text("poolid")), oneOf("type", "qemu", "lxc", "storage")
	change := []param{comment(), text("vms"), text("storage"), flag("allow-move"), flag("delete")}
	remove := func(ctx context.Context, c *call) (any, error) {
		return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.RemovePool(c.args["poolid"]) })
	}
	return []route{
		here("GET /pools", s.poolList, text("poolid"), kind),
		here("POST /pools", func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.AddPool(c.args["poolid"], c.args["comment"]) })
		}, id, comment()),
		here("PUT /pools", s.poolSet, append([]param{id}, change...)...),
		here("DELETE /pools", remove, id),
		here("GET /pools/{poolid}", s.poolGet, kind),
		here("PUT /pools/{poolid}", s.poolSet, change...),
		here("DELETE /pools/{poolid}", remove),
	}
}

// poolList shows the pools that the asker may see, and of one that is named the members, too.
func (s *server) poolList(ctx context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	if c.args.has("poolid") {
		if err := c.who.Need("/pool/"+c.args["poolid"], "Pool.Audit"); err != nil {
			return nil, err
		}
		o, err := s.poolGet(ctx, c)
		return []any{o}, err
	}
	out := []obj{}
	for _, name := range slices.Sorted(maps.Keys(book.Pools)) {
		if c.who.Has("/pool/"+name, "Pool.Audit") {
			o := obj{"poolid": name}
			put(o, "comment", book.Pools[name].Comment)
			out = append(out, o)
		}
	}
	return out, nil
}

func (s *server) poolGet(ctx context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	p, err := book.Pool(c.args["poolid"])
	if err != nil {
		return nil, err
	}
	members, want := []any{}, c.args["type"]
	guests, err := s.b.Guests.List(ctx)
	if err != nil {
		return nil, err
	}
	for _, g := range guests {
		if p.Guests[g.VMID] && (want == "" || want == "qemu") {
			members = append(members, resourceOf(g))
		}
	}
	if want == "" || want == "storage" {
		st, err := s.b.Cluster.Status(ctx)
		if err != nil {
			return nil, err
		}
		for _, o := range s.storageResources(ctx, c, st) {
			if name, _ := o["storage"].(string); p.Storages[name] {
				members = append(members, o)
			}
		}
	}
	o := obj{"poolid": c.args["poolid"], "members": members}
	put(o, "comment", p.Comment)
	return o, nil
}

// poolSet puts guests and storages into a pool, or with delete takes them out. Who does it needs the right to grant on each: the pool's users get theirs there.
func (s *server) poolSet(ctx context.Context, c *call) (any, error) {
	var guests []model.VMID
	for _, w := range pveconf.SplitList(c.args["vms"]) {
		id, err := model.ParseVMID(w)
		if err != nil {
			return nil, invalidParam("vms", "'%s' is not a guest's number", w)
		}
		if err := c.who.MayGrant("/vms/" + id.String()); err != nil {
			return nil, err
		}
		guests = append(guests, id)
	}
	storages := pveconf.SplitList(c.args["storage"])
	for _, name := range storages {
		if err := c.who.MayGrant("/storage/" + name); err != nil {
			return nil, err
		}
	}
	name := c.args["poolid"]
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		p, err := b.Pool(name)
		if err != nil {
			return err
		}
		for _, id := range guests { // one that comes from another pool takes that pool's users their rights
			if other := b.PoolOf(id); other != "" && other != name {
				if err := c.who.MayGrant("/pool/" + other); err != nil {
					return err
				}
			}
		}
		if c.args.has("comment") {
			p.Comment = strings.TrimSpace(c.args["comment"])
		}
		if c.args.bool("delete") {
			return b.RemoveFromPool(name, guests, storages)
		}
		return b.AddToPool(name, guests, storages, c.args.bool("allow-move"))
	})
}

// poolThere refuses a pool that is not there: who may fill pools would make guests outside of all with it.
func (s *server) poolThere(c *call) error {
	if !c.args.has("pool") {
		return nil
	}
	book, err := s.b.Access.Book()
	if err == nil {
		_, err = book.Pool(c.args["pool"])
	}
	return err
}

// nothingLeft refuses a number of which volumes are there to who makes a guest by the right on a pool alone: with the guest they would be his.
func (s *server) nothingLeft(ctx context.Context, c *call, id model.VMID) error {
	if c.who.Has("/vms/"+id.String(), "VM.Allocate") {
		return nil
	}
	list, err := s.b.Storages.ListStorages(ctx)
	if err != nil {
		return err
	}
	for _, st := range list {
		if st.Skipped {
			continue
		}
		volumes, err := s.b.Storages.Content(ctx, st.Storage)
		if err != nil {
			return fmt.Errorf("look for volumes of an earlier guest %s: %w", id, err)
		}
		if slices.ContainsFunc(volumes, func(v storage.Volume) bool { return v.VMID == id }) {
			return model.Errorf(model.ErrForbidden, "storage '%s' has volumes of an earlier guest %s: choose another number", st.Storage, id)
		}
	}
	return nil
}
