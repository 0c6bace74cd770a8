package access

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// realmOptions returns the options that a realm of a type has, or with "" those of all types.
func realmOptions(typ string) []rest.Param {
	options := []rest.Param{rest.MaxText("comment", 4096), rest.Flag("default")}
	if typ == "" || typ == access.OpenID {
		options = append(options,
			rest.MaxText("issuer-url", 256), rest.MaxText("client-id", 256),
			rest.Secret(rest.MaxText("client-key", 256)),
			rest.Flag("autocreate"), rest.MaxText("groups-claim", 256), rest.Flag("groups-autocreate"),
			rest.Flag("groups-overwrite"), rest.Flag("query-userinfo"), rest.MaxText("scopes", 1024),
			rest.MaxText("prompt", 256), rest.MaxText("acr-values", 1024), rest.MaxText("username-claim", 256))
	}
	if typ == "" || typ == access.LDAP || typ == access.AD {
		options = append(options, rest.Secret(rest.MaxText("password", 1024)), rest.Integer("port", 1, 65535),
			rest.Flag("secure"), rest.Flag("verify"), rest.Flag("case-sensitive"), rest.Flag(checkConnection))
		for name := range strings.FieldsSeq("server1 server2 mode capath cert certkey sslversion base_dn bind_dn " +
			"user_attr user_classes filter group_dn group_classes group_filter group_name_attr sync_attributes " +
			"sync-defaults-options") {
			options = append(options, rest.MaxText(name, 2048))
		}
	}
	if typ == "" || typ == access.AD {
		options = append(options, rest.Text("domain"))
	}
	return options
}

// checkConnection is a parameter of a change, and is not stored.
const checkConnection = "check-connection"

// Realms serves authentication realms.
type Realms struct {
	accounts  api.Access
	directory api.Directory
	sync      api.RealmSync
}

// NewRealms returns a handler that uses the given dependencies.
func NewRealms(accounts api.Access, directory api.Directory, sync api.RealmSync) *Realms {
	return &Realms{accounts: accounts, directory: directory, sync: sync}
}

// Routes returns the routes that h serves.
func (h *Realms) Routes() []rest.Route {
	const one = "/access/domains/{realm}"
	changeable := slices.DeleteFunc(realmOptions(""), func(p rest.Param) bool { return p.Name == "username-claim" })
	return []rest.Route{
		rest.Handle("GET /access/domains", h.realmList),
		rest.Handle("POST /access/domains", h.realmAdd,
			append(realmOptions(""), rest.Required(rest.Text("realm")), rest.Required(rest.Text("type")))...),
		rest.Handle("GET "+one, h.realmGet),
		rest.Handle("PUT "+one, h.realmSet, append(changeable, rest.Text("delete"), rest.Text("digest"))...),
		rest.Handle("DELETE "+one, h.realmRemove),
	}
}

// realmRemove also removes the realm's sync jobs. Its users stay, as in Proxmox VE.
func (h *Realms) realmRemove(ctx context.Context, c *rest.Call) (any, error) {
	name, users, directory := c.Args["realm"], 0, false
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		realm, _ := b.Realms.Realm(name) // Remove reports a missing realm
		users, directory = 0, realm.IsDirectory()
		for id := range b.Users {
			if strings.HasSuffix(id, "@"+name) {
				users++
			}
		}
		return b.Realms.Remove(name)
	})
	if err == nil && users > 0 {
		c.Warn("the realm's users (%d) keep their API tokens and permissions; see 'sauh user list'", users)
	}
	if err != nil || !directory {
		return nil, err
	}
	jobs, err := h.sync.SyncJobs()
	for _, j := range jobs {
		if j.Realm == name && err == nil {
			err = h.sync.RemoveSyncJob(ctx, j.ID)
		}
	}
	if err != nil {
		c.Warn("the realm's sync jobs remain: %v", err)
	}
	return nil, nil
}

// realmList returns only public information, because the login page shows it.
func (h *Realms) realmList(context.Context, *rest.Call) (any, error) {
	var realms access.Realms
	if db, err := rest.LoadAccessDB(h.accounts); err == nil && db != nil {
		realms = db.Realms
	}
	var out []api.Realm
	for _, r := range realms.All() {
		out = append(out, api.Realm{
			Name: r.Name, Type: r.Type, Comment: r.Options["comment"], Default: rest.Bit(r.Options["default"] == "1"),
		})
	}
	return out, nil
}

// realmGet omits the secrets.
func (h *Realms) realmGet(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	r, err := db.Realms.Realm(c.Args["realm"])
	if err != nil {
		return nil, err
	}
	o := rest.Object{"realm": r.Name, "type": r.Type, "digest": pveconf.Digest(db.Realms.Print())}
	for _, p := range realmOptions(r.Type) {
		value, ok := r.Options[p.Name]
		switch {
		case !ok || p.IsSecret():
		case p.Kind == rest.KindInt:
			o[p.Name] = rest.NumberOf(value)
		case p.Kind == rest.KindBool:
			o[p.Name] = rest.Bit(value == "1")
		default:
			o[p.Name] = value
		}
	}
	return o, nil
}

// givenOptions returns the request's realm options, and rejects those that the realm type does not have.
func givenOptions(c *rest.Call, kind string) (map[string]string, error) {
	has := realmOptions(kind)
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
	delete(out, checkConnection)
	return out, nil
}

func (h *Realms) realmAdd(ctx context.Context, c *rest.Call) (any, error) {
	name, kind := c.Args["realm"], c.Args["type"]
	if kind == "pam" || kind == "pve" {
		return nil, rest.InvalidParam("type",
			"only realms of type ldap, ad or openid can be created; pam and pve are built in")
	}
	options, err := givenOptions(c, kind)
	if err != nil {
		return nil, err
	}
	return nil, h.change(ctx, c, func(b *access.Database) error {
		if _, err := b.Realms.Realm(name); err == nil {
			return model.Errorf(model.ErrExists, "domain '%s' already exists", name)
		}
		for id := range b.Users {
			if _, realm, _ := access.SplitUser(id); realm == name {
				return model.Errorf(model.ErrExists, "user '%s' remains from a previous realm '%s' and would match "+
					"any user of that name in the new realm; delete the old users first, or choose another name", id,
					name)
			}
		}
		return b.Realms.Set(access.Realm{Name: name, Type: kind, Options: options})
	})
}

func (h *Realms) realmSet(ctx context.Context, c *rest.Call) (any, error) {
	return nil, h.change(ctx, c, func(b *access.Database) error {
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

// change applies edit. If the realm is a directory, it first checks the resulting settings on a copy of the database.
func (h *Realms) change(ctx context.Context, c *rest.Call, edit func(*access.Database) error) error {
	var realm access.Realm
	discard := errors.New("trial")
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		if err := edit(b); err != nil {
			return err
		}
		if realm, _ = b.Realms.Realm(c.Args["realm"]); realm.IsDirectory() { // edit has stored the realm
			return discard
		}
		return nil
	})
	if !errors.Is(err, discard) {
		return err
	}
	d, err := realm.Directory()
	if err == nil {
		err = h.directory.Check(ctx, d, c.Args.Bool(checkConnection))
	}
	if err != nil {
		return err
	}
	for _, text := range d.Warnings() {
		c.Warn("%s", text)
	}
	return h.accounts.UpdateAccessDB(ctx, edit)
}
