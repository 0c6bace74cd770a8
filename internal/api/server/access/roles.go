package access

import (
	"context"
	"maps"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Roles serves roles, groups and access control lists.
type Roles struct {
	accounts api.Access
}

// NewRoles returns a handler that uses the given dependencies.
func NewRoles(accounts api.Access) *Roles {
	return &Roles{accounts: accounts}
}

// Routes returns the routes that h serves.
func (h *Roles) Routes() []rest.Route {
	change := func(f func(b *access.Database, c *rest.Call) error) rest.Handler {
		return func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error { return f(b, c) })
		}
	}
	return []rest.Route{
		rest.Handle("GET /access/permissions", h.effective, rest.Text("userid"), rest.Text("path")),
		rest.Handle("GET /access/acl", h.aclList),
		rest.Handle("PUT /access/acl", change(grant), rest.Required(rest.Text("path")),
			rest.Required(rest.Text("roles")), rest.Text("users"), rest.Text("groups"), rest.Text("tokens"),
			rest.Flag("propagate"), rest.Flag("delete")),
		rest.Handle("GET /access/groups", h.userGroupList),
		rest.Handle("POST /access/groups", change(func(b *access.Database, c *rest.Call) error {
			return b.AddGroup(c.Args["groupid"], c.Args["comment"])
		}), rest.Required(rest.Text("groupid")), rest.Comment()),
		rest.Handle("GET /access/groups/{groupid}", h.userGroupGet),
		rest.Handle("PUT /access/groups/{groupid}", change(func(b *access.Database, c *rest.Call) error {
			g := b.Groups[c.Args["groupid"]]
			if g == nil {
				return noGroup(c.Args["groupid"])
			}
			g.Comment = c.Args["comment"]
			return nil
		}), rest.Comment()),
		rest.Handle("DELETE /access/groups/{groupid}", change(func(b *access.Database, c *rest.Call) error {
			return b.RemoveGroup(c.Args["groupid"])
		})),
		rest.Handle("GET /access/roles", h.roleList),
		rest.Handle("POST /access/roles", change(func(b *access.Database, c *rest.Call) error {
			return b.SetRole(c.Args["roleid"], pveconf.SplitList(c.Args["privs"]), true, false)
		}), rest.Required(rest.Text("roleid")), rest.Text("privs")),
		rest.Handle("GET /access/roles/{roleid}", h.roleGet),
		rest.Handle("PUT /access/roles/{roleid}", change(func(b *access.Database, c *rest.Call) error {
			return b.SetRole(c.Args["roleid"], pveconf.SplitList(c.Args["privs"]), false, c.Args.Bool("append"))
		}), rest.Text("privs"), rest.Flag("append")),
		rest.Handle("DELETE /access/roles/{roleid}", change(func(b *access.Database, c *rest.Call) error {
			return b.RemoveRole(c.Args["roleid"])
		})),
	}
}

func noGroup(name string) error { return rest.NotFoundf("group '%s' does not exist", name) }

// effective returns the privileges of the caller or one of its tokens or, with Sys.Audit on /access, those of another
// user.
func (h *Roles) effective(_ context.Context, c *rest.Call) (any, error) {
	id := c.Caller.ID()
	if c.Args.Has("userid") {
		id = c.Args["userid"]
	}
	owner, _, _ := access.SplitToken(id)
	if id != c.Caller.ID() && owner != c.Caller.ID() {
		if err := c.Caller.Need("/access", "Sys.Audit"); err != nil {
			return nil, err
		}
	}
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	r, out := db.Privileges(id), rest.Object{}
	if path := c.Args["path"]; path != "" {
		out[path] = grantsObject(r.On(path))
		return out, nil
	}
	for path, grants := range r.Everywhere() {
		out[path] = grantsObject(grants)
	}
	return out, nil
}

// grantsObject encodes each privilege with whether it propagates.
func grantsObject(grants access.Grants) rest.Object {
	out := rest.Object{}
	for p, propagate := range grants {
		out[p] = rest.Bit(propagate)
	}
	return out
}

// aclList returns the entries on the paths whose permissions the caller may change, or all with Sys.Audit on /access.
func (h *Roles) aclList(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	out, all := []rest.Object{}, c.Caller.Has("/access", "Sys.Audit")
	for _, path := range slices.Sorted(maps.Keys(db.ACL)) {
		if !all && c.Caller.MayGrant(path) != nil {
			continue
		}
		e := db.ACL[path]
		for _, kind := range []struct {
			name   string
			grants map[string]access.Grants
		}{{"user", e.Users}, {"group", e.Groups}, {"token", e.Tokens}} {
			for _, id := range slices.Sorted(maps.Keys(kind.grants)) {
				for _, role := range slices.Sorted(maps.Keys(kind.grants[id])) {
					out = append(out, rest.Object{
						"path": path, "type": kind.name, "ugid": id, "roleid": role,
						"propagate": rest.Bit(kind.grants[id][role]),
					})
				}
			}
		}
	}
	return out, nil
}

func grant(b *access.Database, c *rest.Call) error {
	return b.Grant(b.Privileges(c.Caller.ID()), access.ACLChange{
		Path: c.Args["path"], Roles: pveconf.SplitList(c.Args["roles"]), Users: pveconf.SplitList(c.Args["users"]),
		Groups: pveconf.SplitList(c.Args["groups"]), Tokens: pveconf.SplitList(c.Args["tokens"]),
		Propagate: !c.Args.Has("propagate") || c.Args.Bool("propagate"), Remove: c.Args.Bool("delete"),
	})
}

func (h *Roles) userGroupList(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(db.Groups)) {
		if c.Caller.NeedAny("/access/groups/"+name, "User.Modify", "Sys.Audit", "Group.Allocate") != nil {
			continue
		}
		g := db.Groups[name]
		members := slices.Sorted(maps.Keys(g.Members))
		o := rest.Object{"groupid": name, "users": rest.JoinList(members)}
		rest.SetNonEmpty(o, "comment", g.Comment)
		out = append(out, o)
	}
	return out, nil
}

func (h *Roles) userGroupGet(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	g := db.Groups[c.Args["groupid"]]
	if g == nil {
		return nil, noGroup(c.Args["groupid"])
	}
	o := rest.Object{"members": append([]string{}, slices.Sorted(maps.Keys(g.Members))...)}
	rest.SetNonEmpty(o, "comment", g.Comment)
	return o, nil
}

func (h *Roles) roleList(context.Context, *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	out := []rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(db.Roles)) {
		out = append(out, rest.Object{
			"roleid":  name,
			"privs":   rest.JoinList(slices.Sorted(maps.Keys(db.Roles[name]))),
			"special": rest.Bit(access.IsBuiltin(name)),
		})
	}
	return out, nil
}

func (h *Roles) roleGet(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	role := db.Roles[c.Args["roleid"]]
	if role == nil {
		return nil, model.Errorf(model.ErrNotFound, "role '%s' does not exist", c.Args["roleid"])
	}
	return setObject(role), nil
}
