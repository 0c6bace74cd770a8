package access

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// realmOptions are those that domains.cfg keeps, by the types that have them.
func realmOptions() (all, openID []rest.Param) {
	return []rest.Param{rest.MaxText("comment", 4096), rest.Flag("default")}, []rest.Param{
		rest.MaxText("issuer-url", 256), rest.MaxText("client-id", 256), rest.MaxText("client-key", 256),
		rest.Flag("autocreate"), rest.MaxText("groups-claim", 256), rest.Flag("groups-autocreate"),
		rest.Flag("groups-overwrite"), rest.Flag("query-userinfo"), rest.MaxText("scopes", 1024),
		rest.MaxText("prompt", 256), rest.MaxText("acr-values", 1024),
	}
}

// Realms serves authentication realms.
type Realms struct {
	accounts api.Access
}

// NewRealms returns a handler that uses the given dependencies.
func NewRealms(accounts api.Access) *Realms {
	return &Realms{accounts: accounts}
}

// Routes returns the routes that h serves.
func (h *Realms) Routes() []rest.Route {
	const one = "/access/domains/{realm}"
	all, openID := realmOptions()
	options := slices.Concat(all, openID)
	return []rest.Route{
		rest.Handle("GET /access/domains", h.realmList),
		rest.Handle("POST /access/domains", h.realmAdd,
			append([]rest.Param{
				rest.Required(rest.Text("realm")), rest.Required(rest.Text("type")),
				rest.MaxText("username-claim", 256),
			}, options...)...),
		rest.Handle("GET "+one, h.realmGet),
		rest.Handle("PUT "+one, h.realmSet, append([]rest.Param{rest.Text("delete"), rest.Text("digest")},
			options...)...),
		rest.Handle("DELETE "+one, func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.accounts.ChangeBook(ctx, func(b *access.Book) error { return b.Realms.Remove(c.Args["realm"]) })
		}),
		rest.Handle("POST "+one+"/sync", h.realmSync, rest.Flag("dry-run"), rest.Flag("enable-new"), rest.Flag("full"),
			rest.Flag("purge"), rest.Text("remove-vanished"), rest.Text("scope")),
	}
}

// realmList says nothing that strangers should not hear: a login page shows it.
func (h *Realms) realmList(context.Context, *rest.Call) (any, error) {
	var realms access.Realms
	if book, err := rest.LoadBook(h.accounts); err == nil && book != nil {
		realms = book.Realms
	}
	out := []rest.Object{}
	for _, r := range realms.All() {
		o := rest.Object{"realm": r.Name, "type": r.Type}
		rest.SetNonEmpty(o, "comment", r.Options["comment"])
		if r.Options["default"] == "1" {
			o["default"] = 1
		}
		out = append(out, o)
	}
	return out, nil
}

// realmGet does not tell the secret that the provider knows this cluster by.
func (h *Realms) realmGet(_ context.Context, c *rest.Call) (any, error) {
	book, err := h.accounts.Book()
	if err != nil {
		return nil, err
	}
	r, err := book.Realms.Realm(c.Args["realm"])
	if err != nil {
		return nil, err
	}
	o := rest.Object{"realm": r.Name, "type": r.Type, "digest": pveconf.Digest(book.Realms.Print())}
	all, openID := realmOptions()
	for _, p := range append(slices.Concat(all, openID), rest.Text("username-claim")) {
		value, ok := r.Options[p.Name]
		switch {
		case !ok || p.Name == "client-key":
		case p.Kind == rest.KindBool:
			o[p.Name] = rest.Bit(value == "1")
		default:
			o[p.Name] = value
		}
	}
	return o, nil
}

// givenOptions are those that were given and that a realm of the type has.
func givenOptions(c *rest.Call, kind string) (map[string]string, error) {
	all, openID := realmOptions()
	has := all
	if kind == access.OpenID {
		has = append(slices.Concat(all, openID), rest.Text("username-claim"))
	}
	out := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(c.Args)) {
		if slices.Contains([]string{"realm", "type", "delete", "digest"}, name) {
			continue
		}
		if !slices.ContainsFunc(has, func(p rest.Param) bool { return p.Name == name }) {
			return nil, rest.InvalidParam(name, "a realm of type %s has no such option", kind)
		}
		out[name] = c.Args[name]
	}
	return out, nil
}

func (h *Realms) realmAdd(ctx context.Context, c *rest.Call) (any, error) {
	name, kind := c.Args["realm"], c.Args["type"]
	if kind != access.OpenID {
		return nil, rest.InvalidParam("type", "only realms of type openid can be created; pam and pve are built in")
	}
	options, err := givenOptions(c, kind)
	if err != nil {
		return nil, err
	}
	return nil, h.accounts.ChangeBook(ctx, func(b *access.Book) error {
		if _, err := b.Realms.Realm(name); err == nil {
			return model.Errorf(model.ErrExists, "domain '%s' already exists", name)
		}
		for id := range b.Users {
			if _, realm, _ := access.SplitUser(id); realm == name {
				return model.Errorf(model.ErrExists, "user '%s' remains from a previous realm '%s' and would match any user of that name in the new "+
					"realm; delete the old users first, or choose another name", id, name)
			}
		}
		return b.Realms.Set(access.Realm{Name: name, Type: kind, Options: options})
	})
}

func (h *Realms) realmSet(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.accounts.ChangeBook(ctx, func(b *access.Book) error {
		r, err := b.Realms.Realm(c.Args["realm"])
		if err != nil {
			return err
		}
		if err := pveconf.CheckDigest(b.Realms.Print(), c.Args["digest"]); err != nil {
			return err
		}
		options, err := givenOptions(c, r.Type)
		if err != nil {
			return err
		}
		for _, key := range pveconf.SplitList(c.Args["delete"]) {
			if _, both := options[key]; both {
				return rest.InvalidParam(key, "cannot be set and deleted at the same time")
			}
			delete(r.Options, key)
		}
		maps.Copy(r.Options, options)
		return b.Realms.Set(r)
	})
}

// realmSync refuses each type that there is, as Proxmox VE does: only from LDAP and Active Directory could users be fetched before they log in.
func (h *Realms) realmSync(_ context.Context, c *rest.Call) (any, error) {
	book, err := h.accounts.Book()
	if err != nil {
		return nil, err
	}
	r, err := book.Realms.Realm(c.Args["realm"])
	if err != nil {
		return nil, err
	}
	return nil, rest.Errorf(http.StatusInternalServerError,
		"realm '%s' is of type %s, which does not support user sync; only LDAP and Active Directory do",
		r.Name, r.Type)
}
