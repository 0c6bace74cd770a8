package api

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

func (s *server) accessRoutes() []route {
	person := []param{flag("enable"), count("expire"), short("firstname", 1024), short("lastname", 1024), short("email", 254), comment(), short("keys", 4096), text("groups")}
	token := []param{comment(), count("expire"), flag("privsep")}
	user, tokens := "/access/users/{userid}", "/access/users/{userid}/token"
	routes := []route{
		here("GET /access", s.index("/access")),
		here("GET /access/users", s.userList, flag("enabled"), flag("full")),
		here("POST /access/users", s.userAdd, append([]param{required(short("userid", 64)), text("password")}, person...)...),
		here("GET "+user, s.userGet),
		here("PUT "+user, s.userSet, append([]param{flag("append")}, person...)...),
		here("DELETE "+user, func(ctx context.Context, c *call) (any, error) {
			err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.RemoveUser(c.args["userid"]) })
			if errors.Is(err, model.ErrNotFound) {
				err = nil // a user who is not there was deleted: so does Proxmox VE see it
			}
			return nil, err
		}),
		here("PUT /access/password", s.setPassword, required(short("userid", 64)), required(text("password")), short("confirmation-password", 64)),
		here("GET "+tokens, s.tokenList),
		here("GET "+tokens+"/{tokenid}", s.tokenGet),
		here("POST "+tokens+"/{tokenid}", s.tokenAdd, token...),
		here("PUT "+tokens+"/{tokenid}", s.tokenSet, append([]param{flag("regenerate"), text("delete")}, token...)...),
		here("DELETE "+tokens+"/{tokenid}", func(ctx context.Context, c *call) (any, error) {
			return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error { return b.RemoveToken(c.token()) })
		}),
	}
	return slices.Concat(s.loginRoutes(), s.realmRoutes(), routes, s.rightsRoutes())
}

// comment is as long as in Proxmox VE: whoever can log in can write some, into a file that everybody's rights stand in.
func comment() param { return short("comment", 2048) }

func commas(list []string) string { return strings.Join(list, ",") }

// put sets what is not empty: clients take a key that is there for a value.
func put(o obj, key, value string) {
	if value != "" {
		o[key] = value
	}
}

func userRow(u *access.User) obj {
	o := obj{"enable": b01(u.Enabled), "expire": u.Expire}
	for key, v := range map[string]string{"firstname": u.FirstName, "lastname": u.LastName, "email": u.Email, "comment": u.Comment, "keys": u.Keys} {
		put(o, key, v)
	}
	return o
}

func tokenRow(t *access.Token) obj {
	o := obj{"expire": t.Expire, "privsep": b01(t.Separate)}
	put(o, "comment", t.Comment)
	return o
}

// userList shows those whom the asker may see, and himself.
func (s *server) userList(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	privileges := []string{"User.Modify", "Sys.Audit"}
	all := c.who.NeedAny("/access/groups", privileges...) == nil
	some := c.who.UsersWith(privileges...)
	out := []obj{}
	for _, id := range slices.Sorted(maps.Keys(book.Users)) {
		u := book.Users[id]
		if !all && id != c.who.ID() && !slices.Contains(some, id) || c.args.has("enabled") && c.args.bool("enabled") != u.Enabled {
			continue
		}
		o := userRow(u)
		_, realm, _ := access.SplitUser(id)
		o["userid"] = id
		if r, err := book.Realms.Realm(realm); err == nil {
			o["realm-type"] = r.Type
		}
		if c.args.bool("full") {
			o["groups"], o["tokens"] = strings.Join(book.GroupsOf(id), ","), tokenRows(u)
		}
		out = append(out, o)
	}
	return out, nil
}

func tokenRows(u *access.User) []obj {
	out := []obj{}
	for _, name := range slices.Sorted(maps.Keys(u.Tokens)) {
		o := tokenRow(u.Tokens[name])
		o["tokenid"] = name
		out = append(out, o)
	}
	return out
}

// asked finds the user whom the path names.
func (s *server) asked(c *call) (*access.Book, *access.User, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, nil, err
	}
	u, err := book.User(c.args["userid"])
	return book, u, err
}

func (s *server) userGet(_ context.Context, c *call) (any, error) {
	book, u, err := s.asked(c)
	if err != nil {
		return nil, err
	}
	o, tokens := userRow(u), obj{}
	for name, t := range u.Tokens {
		tokens[name] = tokenRow(t)
	}
	o["tokens"], o["groups"] = tokens, append([]string{}, book.GroupsOf(c.args["userid"])...)
	return o, nil
}

// applyTo sets what was given.
func applyTo(u *access.User, a args) {
	if a.has("enable") {
		u.Enabled = a.bool("enable")
	}
	u.Expire = a.int("expire", u.Expire)
	for key, field := range map[string]*string{"firstname": &u.FirstName, "lastname": &u.LastName, "email": &u.Email, "comment": &u.Comment, "keys": &u.Keys} {
		if a.has(key) {
			*field = a[key]
		}
	}
}

func (s *server) userAdd(ctx context.Context, c *call) (any, error) {
	id, hash := c.args["userid"], ""
	name, realm, _ := access.SplitUser(id)
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	if _, err := book.Realms.Realm(realm); err != nil {
		return nil, invalidParam("userid", "'%s' is in no realm that there is: write name@pve for a user of the cluster, or name@pam for one of the node's operating system", id)
	}
	if c.args.has("password") {
		var err error
		if hash, err = newHash(realm, c.args["password"]); err != nil {
			return nil, err
		}
	}
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		u := access.User{Enabled: true}
		applyTo(&u, c.args)
		if hash != "" {
			b.Passwords[name] = hash
		}
		return b.AddUser(id, u, pveconf.SplitList(c.args["groups"]))
	})
}

func (s *server) userSet(ctx context.Context, c *call) (any, error) {
	id := c.args["userid"]
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		if err := b.ChangeUser(id, func(u *access.User) { applyTo(u, c.args) }); err != nil || !c.args.has("groups") {
			return err
		}
		return b.Join(id, pveconf.SplitList(c.args["groups"]), c.args.bool("append"))
	})
}

// newHash is what is kept of a new password.
func newHash(realm, password string) (string, error) {
	switch {
	case realm == "pam":
		return "", invalidParam("password", "the passwords of the realm %s are the node's own: set it there with 'passwd'", realm)
	case realm != "pve":
		return "", invalidParam("password", "the users of the realm %s log in at its provider, which has their passwords", realm)
	case len(password) < access.MinPassword:
		return "", invalidParam("password", "value must be at least %d characters long", access.MinPassword)
	case len(password) > access.MaxPassword:
		return "", invalidParam("password", "value may only be %d characters long", access.MaxPassword)
	}
	salt := make([]byte, access.SaltSize)
	_, _ = rand.Read(salt) // never fails
	return access.HashPassword(password, salt), nil
}

func (s *server) setPassword(ctx context.Context, c *call) (any, error) {
	id := c.args["userid"]
	name, realm, _ := access.SplitUser(id)
	if err := s.confirm(ctx, c, "confirmation-password"); err != nil {
		return nil, err
	}
	hash, err := newHash(realm, c.args["password"])
	if err != nil {
		return nil, err
	}
	return nil, s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		_, err := b.User(id)
		b.Passwords[name] = hash
		return err
	})
}

// token is the full name of the token that the path names.
func (c *call) token() string { return c.args["userid"] + "!" + c.args["tokenid"] }

func (s *server) tokenList(_ context.Context, c *call) (any, error) {
	_, u, err := s.asked(c)
	if err != nil {
		return nil, err
	}
	return tokenRows(u), nil
}

func (s *server) tokenGet(_ context.Context, c *call) (any, error) {
	book, err := s.b.Access.Book()
	if err != nil {
		return nil, err
	}
	t, err := book.Token(c.token())
	if err != nil {
		return nil, err
	}
	return tokenRow(t), nil
}

func newSecret() string {
	var b [16]byte
	_, _ = rand.Read(b[:]) // never fails
	return access.TokenSecret(b)
}

// tokenAdd is the only time that a token's secret is told.
func (s *server) tokenAdd(ctx context.Context, c *call) (any, error) {
	id, secret := c.token(), newSecret()
	t := access.Token{Expire: c.args.int("expire", 0), Comment: c.args["comment"], Separate: !c.args.has("privsep") || c.args.bool("privsep")}
	err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		b.Secrets[id] = access.HashToken(secret)
		return b.AddToken(id, t)
	})
	if err != nil {
		return nil, err
	}
	info := tokenRow(&t)
	info["expire"], info["privsep"] = strconv.FormatInt(t.Expire, 10), strconv.Itoa(b01(t.Separate))
	return obj{"full-tokenid": id, "value": secret, "info": info}, nil
}

func (s *server) tokenSet(ctx context.Context, c *call) (any, error) {
	id, secret, answer := c.token(), "", obj{}
	if c.args.bool("regenerate") {
		secret = newSecret()
	}
	for _, key := range pveconf.SplitList(c.args["delete"]) {
		if key != "comment" {
			return nil, invalidParam("delete", "unknown option '%s'", key)
		}
	}
	err := s.b.Access.ChangeBook(ctx, func(b *access.Book) error {
		t, err := b.Token(id)
		if err != nil {
			return err
		}
		t.Expire = c.args.int("expire", t.Expire)
		if c.args.has("privsep") {
			t.Separate = c.args.bool("privsep")
		}
		if c.args.has("comment") || c.args.has("delete") {
			err = b.CommentToken(id, c.args["comment"])
		}
		if secret != "" {
			b.Secrets[id] = access.HashToken(secret)
		}
		answer = tokenRow(t)
		return err
	})
	if secret != "" {
		answer["value"], answer["full-tokenid"] = secret, id
	}
	return answer, err
}
