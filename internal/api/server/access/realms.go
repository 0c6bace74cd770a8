package api

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"time"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// realmOptions are those that domains.cfg keeps, by the types that have them.
func realmOptions() (all, openID []param) {
	return []param{short("comment", 4096), flag("default")}, []param{
		short("issuer-url", 256), short("client-id", 256), short("client-key", 256), flag("autocreate"), short("groups-claim", 256), flag("groups-autocreate"),
		flag("groups-overwrite"), flag("query-userinfo"), short("scopes", 1024), short("prompt", 256), short("acr-values", 1024),
	}
}

func (s *server) realmRoutes() []route {
	const one = "/access/domains/{realm}"
	all, openID := realmOptions()
	options := slices.Concat(all, openID)
	return []route{
		here("GET /access/domains", s.realmList),
		here("POST /access/domains", s.realmAdd, append([]param{required(text("realm")), required(text("type")), short("username-claim", 256)}, options...)...),
		here("GET "+one, s.realmGet),
		here("PUT "+one, s.realmSet, append([]param{text("delete"), text("digest")}, options...)...),
		here("DELETE "+one, func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.Realms.Remove(c.args["realm"]) })
		}),
		here("POST "+one+"/sync", s.realmSync, flag("dry-run"), flag("enable-new"), flag("full"), flag("purge"), text("remove-vanished"), text("scope")),
		here("GET /access/openid", s.index("/access/openid")),
		here("POST /access/openid/auth-url", s.openIDBegin, required(text("realm")), required(short("redirect-url", 255))),
		here("POST /access/openid/login", s.openIDLogin, required(short("code", 4096)), required(short("redirect-url", 255)), required(short("state", 1024))),
	}
}

// realmList says nothing that strangers should not hear: a login page shows it.
func (s *server) realmList(context.Context, *call) (any, error) {
	var realms access.Realms
	if book, err := s.book(); err == nil && book != nil {
		realms = book.Realms
	}
	out := []obj{}
	for _, r := range realms.All() {
		o := obj{"realm": r.Name, "type": r.Type}
		put(o, "comment", r.Options["comment"])
		if r.Options["default"] == "1" {
			o["default"] = 1
		}
		out = append(out, o)
	}
	return out, nil
}

// realmGet does not tell the secret that the provider knows this cluster by.
func (s *server) realmGet(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	r, err := book.Realms.Realm(c.args["realm"])
	if err != nil {
		return nil, err
	}
	o := obj{"realm": r.Name, "type": r.Type, "digest": pveconf.Digest(book.Realms.Print())}
	all, openID := realmOptions()
	for _, p := range append(slices.Concat(all, openID), text("username-claim")) {
		value, ok := r.Options[p.name]
		switch {
		case !ok || p.name == "client-key":
		case p.kind == kindBool:
			o[p.name] = b01(value == "1")
		default:
			o[p.name] = value
		}
	}
	return o, nil
}

// options are those that were given and that a realm of the type has.
func (c *call) realmOptions(kind string) (map[string]string, error) {
	all, openID := realmOptions()
	has := all
	if kind == access.OpenID {
		has = append(slices.Concat(all, openID), text("username-claim"))
	}
	out := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(c.args)) {
		if slices.Contains([]string{"realm", "type", "delete", "digest"}, name) {
			continue
		}
		if !slices.ContainsFunc(has, func(p param) bool { return p.name == name }) {
			return nil, invalidParam(name, "a realm of the type %s has no such option", kind)
		}
		out[name] = c.args[name]
	}
	return out, nil
}

func (s *server) realmAdd(ctx context.Context, c *call) (any, error) {
	name, kind := c.args["realm"], c.args["type"]
	if kind != access.OpenID {
		return nil, invalidParam("type", "Sauh makes realms of the type openid alone; pam and pve are always there")
	}
	options, err := c.realmOptions(kind)
	if err != nil {
		return nil, err
	}
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		if _, err := b.Realms.Realm(name); err == nil {
			return model.Errorf(model.ErrExists, "domain '%s' already exists", name)
		}
		for id := range b.Users {
			if _, realm, _ := access.SplitUser(id); realm == name {
				return model.Errorf(model.ErrExists, "user '%s' is left of an earlier realm '%s', and would be whoever the new one calls so: delete its users first, or choose another name", id, name)
			}
		}
		return b.Realms.Set(access.Realm{Name: name, Type: kind, Options: options})
	})
}

func (s *server) realmSet(ctx context.Context, c *call) (any, error) {
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		r, err := b.Realms.Realm(c.args["realm"])
		if err != nil {
			return err
		}
		if err := pveconf.CheckDigest(b.Realms.Print(), c.args["digest"]); err != nil {
			return err
		}
		options, err := c.realmOptions(r.Type)
		if err != nil {
			return err
		}
		for _, key := range pveconf.SplitList(c.args["delete"]) {
			if _, both := options[key]; both {
				return invalidParam(key, "cannot be set and deleted at once")
			}
			delete(r.Options, key)
		}
		maps.Copy(r.Options, options)
		return b.Realms.Set(r)
	})
}

// realmSync refuses each type that there is, as Proxmox VE does: only from LDAP and Active Directory could users be fetched before they log in.
func (s *server) realmSync(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	r, err := book.Realms.Realm(c.args["realm"])
	if err != nil {
		return nil, err
	}
	return nil, errorf(http.StatusInternalServerError, "realm '%s' is of the type %s, which has no list of users to sync with: only LDAP and Active Directory have", r.Name, r.Type)
}

// openIDRealm finds one whose users log in elsewhere.
func openIDRealm(b *access.Book, name string) (access.Realm, error) {
	r, err := b.Realms.Realm(name)
	if err == nil && r.Type != access.OpenID {
		err = invalidParam("realm", "the users of '%s' log in with a password", name)
	}
	return r, err
}

func checkReturn(address string) error {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" {
		return invalidParam("redirect-url", "'%s' is no address that a browser can come back to", address)
	}
	return nil
}

// openIDBegin says where a browser goes to log in.
func (s *server) openIDBegin(ctx context.Context, c *call) (any, error) {
	back := c.args["redirect-url"]
	if err := checkReturn(back); err != nil {
		return nil, err
	}
	keys, err := s.signingKeys(ctx)
	if err != nil {
		return nil, err
	}
	book, err := s.book()
	if err != nil {
		return nil, err
	}
	realm, err := openIDRealm(book, c.args["realm"])
	if err != nil {
		return nil, err
	}
	return s.b.OpenID.AuthURL(ctx, realm, back, keys.BeginOpenID(realm.Name, back, rand.Text(), time.Now()))
}

// openIDLogin gives a ticket to whom the provider knows. The reason of a refusal is in the log, as that of a wrong password.
func (s *server) openIDLogin(ctx context.Context, c *call) (any, error) {
	answer, user, err := s.tryOpenID(ctx, c)
	if err != nil {
		s.log.Warn("login refused", "user", user, "from", c.from, "why", err)
		return nil, errorf(http.StatusUnauthorized, "authentication failure")
	}
	return answer, nil
}

func (s *server) tryOpenID(ctx context.Context, c *call) (answer any, user string, err error) {
	if err := s.logins.wait(c.from, access.OpenID); err != nil {
		return nil, "", err
	}
	defer func() {
		if !errors.Is(err, model.ErrUnavailable) { // which is the provider's fault
			s.logins.ended(c.from, access.OpenID, err)
		}
	}()
	book, err := s.book()
	if err != nil {
		return nil, "", err
	}
	back := c.args["redirect-url"]
	login, err := book.Keys.ContinueOpenID(c.args["state"], back, time.Now())
	if err != nil {
		return nil, "", err
	}
	realm, err := openIDRealm(book, login.Realm)
	if err != nil {
		return nil, "", err
	}
	claims, err := s.b.OpenID.Claims(ctx, realm, back, c.args["code"], login)
	if err != nil {
		return nil, "", err
	}
	person, err := realm.Person(claims)
	if err != nil {
		return nil, person.ID, err
	}
	if book, err = s.welcome(ctx, book, realm, person); err != nil {
		return nil, person.ID, err
	}
	now := time.Now()
	if err := book.MayLogIn(person.ID, now); err != nil {
		return nil, person.ID, err
	}
	keys, err := s.signingKeys(ctx)
	if err != nil {
		return nil, person.ID, err
	}
	c.loggedIn = person.ID
	return s.ticket(ctx, book.Rights(person.ID), keys.Ticket(person.ID, book.Password(person.ID), now), keys.CSRF(person.ID, now)), person.ID, nil
}

// welcome returns the book with what a login changes. A login that changes nothing needs no quorum.
func (s *server) welcome(ctx context.Context, book *access.Book, realm access.Realm, p access.Person) (*access.Book, error) {
	if book.Users[p.ID] != nil && p.Groups == nil {
		return book, nil
	}
	if err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.Welcome(realm, p) }); err != nil {
		return nil, err
	}
	return s.b.Access.Book()
}
