package api

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (s *server) rightsRoutes() []route {
	change := func(f func(b *access.Book, c *call) error) handler {
		return func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return f(b, c) })
		}
	}
	return []route{
		here("GET /access/permissions", s.effective, text("userid"), text("path")),
		here("GET /access/acl", s.aclList),
		here("PUT /access/acl", change(grant), required(text("path")), required(text("roles")), text("users"), text("groups"), text("tokens"), flag("propagate"), flag("delete")),
		here("GET /access/groups", s.userGroupList),
		here("POST /access/groups", change(func(b *access.Book, c *call) error { return b.AddGroup(c.args["groupid"], c.args["comment"]) }), required(text("groupid")), comment()),
		here("GET /access/groups/{groupid}", s.userGroupGet),
		here("PUT /access/groups/{groupid}", change(func(b *access.Book, c *call) error {
			g := b.Groups[c.args["groupid"]]
			if g == nil {
				return noGroup(c.args["groupid"])
			}
			g.Comment = c.args["comment"]
			return nil
		}), comment()),
		here("DELETE /access/groups/{groupid}", change(func(b *access.Book, c *call) error { return b.RemoveGroup(c.args["groupid"]) })),
		here("GET /access/roles", s.roleList),
		here("POST /access/roles", change(func(b *access.Book, c *call) error {
			return b.SetRole(c.args["roleid"], pveconf.SplitList(c.args["privs"]), true, false)
		}), required(text("roleid")), text("privs")),
		here("GET /access/roles/{roleid}", s.roleGet),
		here("PUT /access/roles/{roleid}", change(func(b *access.Book, c *call) error {
			return b.SetRole(c.args["roleid"], pveconf.SplitList(c.args["privs"]), false, c.args.bool("append"))
		}), text("privs"), flag("append")),
		here("DELETE /access/roles/{roleid}", change(func(b *access.Book, c *call) error { return b.RemoveRole(c.args["roleid"]) })),
	}
}

func noGroup(name string) error { return notFoundf("group '%s' does not exist", name) }

// effective shows the rights of the asker or his tokens, and those of others to who may look at them.
func (s *server) effective(_ context.Context, c *call) (any, error) {
	id := c.who.ID()
	if c.args.has("userid") {
		id = c.args["userid"]
	}
	owner, _, _ := access.SplitToken(id)
	if id != c.who.ID() && owner != c.who.ID() {
		if err := c.who.Need("/access", "Sys.Audit"); err != nil {
			return nil, err
		}
	}
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	r, out := book.Rights(id), obj{}
	if path := c.args["path"]; path != "" {
		out[path] = numbered(r.On(path))
		return out, nil
	}
	for path, grants := range r.Everywhere() {
		out[path] = numbered(grants)
	}
	return out, nil
}

// numbered prints whether each privilege also holds further down.
func numbered(grants access.Grants) obj {
	out := obj{}
	for p, propagate := range grants {
		out[p] = b01(propagate)
	}
	return out
}

// aclList shows the entries of paths on which the asker may change them.
func (s *server) aclList(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	out, all := []obj{}, c.who.Has("/access", "Sys.Audit")
	for _, path := range slices.Sorted(maps.Keys(book.ACL)) {
		if !all && c.who.MayGrant(path) != nil {
			continue
		}
		e := book.ACL[path]
		for _, kind := range []struct {
			name   string
			grants map[string]access.Grants
		}{{"user", e.Users}, {"group", e.Groups}, {"token", e.Tokens}} {
			for _, id := range slices.Sorted(maps.Keys(kind.grants)) {
				for _, role := range slices.Sorted(maps.Keys(kind.grants[id])) {
					out = append(out, obj{"path": path, "type": kind.name, "ugid": id, "roleid": role, "propagate": b01(kind.grants[id][role])})
				}
			}
		}
	}
	return out, nil
}

func grant(b *access.Book, c *call) error {
	return b.Grant(b.Rights(c.who.ID()), access.Granting{
		Path: c.args["path"], Roles: pveconf.SplitList(c.args["roles"]), Users: pveconf.SplitList(c.args["users"]), Groups: pveconf.SplitList(c.args["groups"]), Tokens: pveconf.SplitList(c.args["tokens"]),
		Propagate: !c.args.has("propagate") || c.args.bool("propagate"), Remove: c.args.bool("delete"),
	})
}

func (s *server) userGroupList(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, name := range slices.Sorted(maps.Keys(book.Groups)) {
		if c.who.NeedAny("/access/groups/"+name, "User.Modify", "Sys.Audit", "Group.Allocate") != nil {
			continue
		}
		g := book.Groups[name]
		members := slices.Sorted(maps.Keys(g.Members))
		o := obj{"groupid": name, "users": commas(members)}
		put(o, "comment", g.Comment)
		out = append(out, o)
	}
	return out, nil
}

func (s *server) userGroupGet(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	g := book.Groups[c.args["groupid"]]
	if g == nil {
		return nil, noGroup(c.args["groupid"])
	}
	o := obj{"members": append([]string{}, slices.Sorted(maps.Keys(g.Members))...)}
	put(o, "comment", g.Comment)
	return o, nil
}

func (s *server) roleList(context.Context, *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	out := []obj{}
	for _, name := range slices.Sorted(maps.Keys(book.Roles)) {
		out = append(out, obj{"roleid": name, "privs": commas(slices.Sorted(maps.Keys(book.Roles[name]))), "special": b01(access.IsBuiltin(name))})
	}
	return out, nil
}

func (s *server) roleGet(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	role := book.Roles[c.args["roleid"]]
	if role == nil {
		return nil, model.Errorf(model.ErrNotFound, "role '%s' does not exist", c.args["roleid"])
	}
	return ones(role), nil
}
