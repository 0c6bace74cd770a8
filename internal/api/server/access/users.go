package access

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
)

// Users serves users, their passwords and their API tokens.
type Users struct {
	accounts api.Access
	confirm  ConfirmFunc
}

// NewUsers returns a handler that uses the given dependencies.
func NewUsers(accounts api.Access, confirm ConfirmFunc) *Users {
	return &Users{accounts: accounts, confirm: confirm}
}

// Routes returns the routes that h serves.
func (h *Users) Routes() []rest.Route {
	userParams := []rest.Param{
		rest.Flag("enable"), rest.Count("expire"), rest.MaxText("firstname", 1024),
		rest.MaxText("lastname", 1024), rest.MaxText("email", 254), rest.Comment(),
		rest.Secret(rest.MaxText("keys", 4096)),
		rest.Text("groups"),
	}
	token := []rest.Param{rest.Comment(), rest.Count("expire"), rest.Flag("privsep")}
	user, tokens := "/access/users/{userid}", "/access/users/{userid}/token"
	return []rest.Route{
		rest.Handle("GET /access", rest.Index("/access")),
		rest.Handle("GET /access/users", h.userList, rest.Flag("enabled"), rest.Flag("full")),
		rest.Handle("POST /access/users", h.userAdd,
			append([]rest.Param{rest.Required(rest.MaxText("userid", 64)), rest.Secret(rest.Text("password"))},
				userParams...)...),
		rest.Handle("GET "+user, h.userGet),
		rest.Handle("PUT "+user, h.userSet, append([]rest.Param{rest.Flag("append")}, userParams...)...),
		rest.Handle("DELETE "+user, func(ctx context.Context, c *rest.Call) (any, error) {
			err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
				return b.RemoveUser(c.Args["userid"])
			})
			if errors.Is(err, model.ErrNotFound) {
				err = nil // as in Proxmox VE, deleting a missing user succeeds
			}
			return nil, err
		}),
		rest.Handle("PUT /access/password", h.setPassword, rest.Required(rest.MaxText("userid", 64)),
			rest.Required(rest.Secret(rest.Text("password"))), rest.Secret(rest.MaxText("confirmation-password", 64))),
		rest.Handle("GET "+tokens, h.tokenList),
		rest.Handle("GET "+tokens+"/{tokenid}", h.tokenGet),
		rest.Handle("POST "+tokens+"/{tokenid}", h.tokenAdd, token...),
		rest.Handle("PUT "+tokens+"/{tokenid}", h.tokenSet,
			append([]rest.Param{rest.Flag("regenerate"), rest.Text("delete")}, token...)...),
		rest.Handle("DELETE "+tokens+"/{tokenid}", func(ctx context.Context, c *rest.Call) (any, error) {
			return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
				return b.RemoveToken(tokenID(c))
			})
		}),
	}
}

func userRow(u *access.User) rest.Object {
	o := rest.Object{"enable": rest.Bit(u.Enabled), "expire": u.Expire}
	for key, v := range map[string]string{
		"firstname": u.FirstName, "lastname": u.LastName, "email": u.Email, "comment": u.Comment, "keys": u.Keys,
	} {
		rest.SetNonEmpty(o, key, v)
	}
	return o
}

func tokenRow(t *access.Token) rest.Object {
	o := rest.Object{"expire": t.Expire, "privsep": rest.Bit(t.Separate)}
	rest.SetNonEmpty(o, "comment", t.Comment)
	return o
}

// userList returns the caller and the users that the caller may see.
func (h *Users) userList(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	privileges := []string{"User.Modify", "Sys.Audit"}
	all := c.Caller.NeedAny("/access/groups", privileges...) == nil
	visible, groups := map[string]bool{}, map[string][]string{}
	for _, id := range c.Caller.UsersWith(privileges...) {
		visible[id] = true
	}
	for _, name := range slices.Sorted(maps.Keys(db.Groups)) { // once, instead of a search for each user
		for id, member := range db.Groups[name].Members {
			if member {
				groups[id] = append(groups[id], name)
			}
		}
	}
	out := []rest.Object{}
	for _, id := range slices.Sorted(maps.Keys(db.Users)) {
		u := db.Users[id]
		if !all && id != c.Caller.ID() && !visible[id] || c.Args.Has("enabled") && c.Args.Bool("enabled") != u.Enabled {
			continue
		}
		o := userRow(u)
		_, realm, _ := access.SplitUser(id)
		o["userid"] = id
		if r, err := db.Realms.Realm(realm); err == nil {
			o["realm-type"] = r.Type
		}
		if c.Args.Bool("full") {
			o["groups"], o["tokens"] = strings.Join(groups[id], ","), tokenRows(u)
		}
		out = append(out, o)
	}
	return out, nil
}

func tokenRows(u *access.User) []rest.Object {
	out := []rest.Object{}
	for _, name := range slices.Sorted(maps.Keys(u.Tokens)) {
		o := tokenRow(u.Tokens[name])
		o["tokenid"] = name
		out = append(out, o)
	}
	return out
}

// pathUser returns the user that the path names.
func pathUser(accounts api.Access, c *rest.Call) (*access.Database, *access.User, error) {
	db, err := accounts.AccessDB()
	if err != nil {
		return nil, nil, err
	}
	u, err := db.User(c.Args["userid"])
	return db, u, err
}

func (h *Users) userGet(_ context.Context, c *rest.Call) (any, error) {
	db, u, err := pathUser(h.accounts, c)
	if err != nil {
		return nil, err
	}
	o, tokens := userRow(u), rest.Object{}
	for name, t := range u.Tokens {
		tokens[name] = tokenRow(t)
	}
	o["tokens"], o["groups"] = tokens, append([]string{}, db.GroupsOf(c.Args["userid"])...)
	return o, nil
}

// applyTo copies the given parameters to u.
func applyTo(u *access.User, a rest.Args) {
	if a.Has("enable") {
		u.Enabled = a.Bool("enable")
	}
	u.Expire = a.Int("expire", u.Expire)
	for key, field := range map[string]*string{
		"firstname": &u.FirstName, "lastname": &u.LastName, "email": &u.Email, "comment": &u.Comment, "keys": &u.Keys,
	} {
		if a.Has(key) {
			*field = a[key]
		}
	}
}

func (h *Users) userAdd(ctx context.Context, c *rest.Call) (any, error) {
	id, hash := c.Args["userid"], ""
	name, realm, _ := access.SplitUser(id)
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	if _, err := db.Realms.Realm(realm); err != nil {
		return nil, rest.InvalidParam("userid",
			"'%s' has no valid realm; use name@pve for a cluster user, or name@pam for a system user of the node", id)
	}
	if c.Args.Has("password") {
		var err error
		if hash, err = newHash(realm, c.Args["password"]); err != nil {
			return nil, err
		}
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		u := access.User{Enabled: true}
		applyTo(&u, c.Args)
		err := b.AddUser(id, u, pveconf.SplitList(c.Args["groups"]))
		if hash != "" && err == nil {
			b.Passwords[name] = hash
		}
		return err
	})
}

func (h *Users) userSet(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Args["userid"]
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		if err := b.ChangeUser(id, func(u *access.User) { applyTo(u, c.Args) }); err != nil || !c.Args.Has("groups") {
			return err
		}
		return b.Join(id, pveconf.SplitList(c.Args["groups"]), c.Args.Bool("append"))
	})
}

// newHash validates and hashes a new password.
func newHash(realm, password string) (string, error) {
	switch {
	case realm == "pam":
		return "", rest.InvalidParam("password",
			"passwords in realm %s are managed by the node's operating system; use 'passwd' on the node", realm)
	case realm != "pve":
		return "", rest.InvalidParam("password",
			"passwords in realm %s are managed by its identity provider", realm)
	case len(password) < access.MinPassword:
		return "", rest.InvalidParam("password", "value must be at least %d characters long", access.MinPassword)
	case len(password) > access.MaxPassword:
		return "", rest.InvalidParam("password", "value may only be %d characters long", access.MaxPassword)
	}
	salt := make([]byte, access.SaltSize)
	_, _ = rand.Read(salt) // never fails
	return access.HashPassword(password, salt), nil
}

func (h *Users) setPassword(ctx context.Context, c *rest.Call) (any, error) {
	id := c.Args["userid"]
	name, realm, _ := access.SplitUser(id)
	if err := h.confirm(ctx, c, "confirmation-password"); err != nil {
		return nil, err
	}
	hash, err := newHash(realm, c.Args["password"])
	if err != nil {
		return nil, err
	}
	return nil, h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		_, err := b.User(id)
		b.Passwords[name] = hash
		return err
	})
}

// tokenID returns the full ID of the token that the path names.
func tokenID(c *rest.Call) string { return c.Args["userid"] + "!" + c.Args["tokenid"] }

func (h *Users) tokenList(_ context.Context, c *rest.Call) (any, error) {
	_, u, err := pathUser(h.accounts, c)
	if err != nil {
		return nil, err
	}
	return tokenRows(u), nil
}

func (h *Users) tokenGet(_ context.Context, c *rest.Call) (any, error) {
	db, err := h.accounts.AccessDB()
	if err != nil {
		return nil, err
	}
	t, err := db.Token(tokenID(c))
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

// tokenAdd creates a token and returns its secret, which cannot be retrieved later.
func (h *Users) tokenAdd(ctx context.Context, c *rest.Call) (any, error) {
	id, secret := tokenID(c), newSecret()
	t := access.Token{
		Expire: c.Args.Int("expire", 0), Comment: c.Args["comment"],
		Separate: !c.Args.Has("privsep") || c.Args.Bool("privsep"),
	}
	user, name, _ := access.SplitToken(id)
	limit := time.Now().Add(access.ShortSessionLifetime).Unix()
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		if access.IsLoginToken(name, t.Comment) && b.HasShortSessions(user) && (t.Expire == 0 || t.Expire > limit) {
			t.Expire = limit
		}
		b.Secrets[id] = access.HashToken(secret)
		return b.AddToken(id, t)
	})
	if err != nil {
		return nil, err
	}
	if t.Expire != c.Args.Int("expire", 0) {
		c.Warn("the login lasts only %.0f hours, because the realm of %s does not report disabled users; "+
			"for scripts, create a token with 'sauh token add'", access.ShortSessionLifetime.Hours(), user)
	}
	info := tokenRow(&t)
	info["expire"], info["privsep"] = strconv.FormatInt(t.Expire, 10), strconv.Itoa(rest.Bit(t.Separate))
	return rest.Object{"full-tokenid": id, "value": secret, "info": info}, nil
}

func (h *Users) tokenSet(ctx context.Context, c *rest.Call) (any, error) {
	id, secret, response := tokenID(c), "", rest.Object{}
	if c.Args.Bool("regenerate") {
		secret = newSecret()
	}
	for _, key := range pveconf.SplitList(c.Args["delete"]) {
		if key != "comment" {
			return nil, rest.InvalidParam("delete", "unknown option '%s'", key)
		}
	}
	err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		t, err := b.Token(id)
		if err != nil {
			return err
		}
		t.Expire = c.Args.Int("expire", t.Expire)
		if c.Args.Has("privsep") {
			t.Separate = c.Args.Bool("privsep")
		}
		if c.Args.Has("comment") || c.Args.Has("delete") {
			err = b.CommentToken(id, c.Args["comment"])
		}
		if secret != "" {
			b.Secrets[id] = access.HashToken(secret)
		}
		response = tokenRow(t)
		return err
	})
	if secret != "" {
		response["value"], response["full-tokenid"] = secret, id
	}
	return response, err
}
