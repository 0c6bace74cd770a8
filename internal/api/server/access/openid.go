package access

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"net/url"
	"time"

	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// openIDRealm returns the named realm if it is of type openid.
func openIDRealm(b *access.Database, name string) (access.Realm, error) {
	r, err := b.Realms.Realm(name)
	if err == nil && r.Type != access.OpenID {
		err = rest.InvalidParam("realm", "realm '%s' uses password login; log in as NAME@%[1]s", name)
	}
	return r, err
}

func checkRedirectURL(address string) error {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" {
		return rest.InvalidParam("redirect-url", "'%s' is not a valid redirect URL", address)
	}
	return nil
}

// bindingCookie holds the secret that ties logins to a client. The prefix keeps other hosts of the domain from setting
// it.
const bindingCookie = "__Host-SauhLogin"

// bindingOf describes the client of a request. Browsers add Sec-Fetch-Site themselves, and a page cannot remove it.
func bindingOf(r *http.Request) access.Binding {
	b := access.Binding{Browser: r.Header.Get("Sec-Fetch-Site") != ""}
	if cookie, err := r.Cookie(bindingCookie); err == nil {
		b.Secret = cookie.Value
	}
	return b
}

func (h *Login) openIDBeginRoute() rest.Route {
	route := rest.Handle("POST /access/openid/auth-url", nil, rest.Required(rest.Text("realm")),
		rest.Required(rest.MaxText("redirect-url", 255)))
	route.Stream = func(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
		client := bindingOf(r)
		client.Secret = cmp.Or(client.Secret, rand.Text()) // logins in several tabs share it
		address, err := h.openIDBegin(r.Context(), c, client)
		if err != nil {
			return err
		}
		http.SetCookie(w, &http.Cookie{
			Name: bindingCookie, Value: client.Secret, Path: "/", MaxAge: int(access.OpenIDLifetime.Seconds()),
			Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
		})
		return rest.Reply(w, r, address)
	}
	return route
}

func (h *Login) openIDLoginRoute() rest.Route {
	route := rest.Handle("POST /access/openid/login", nil, rest.Required(rest.Secret(rest.MaxText("code", 4096))),
		rest.Required(rest.MaxText("redirect-url", 255)), rest.Required(rest.MaxText("state", 1024)))
	route.Stream = func(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
		response, err := h.openIDLogin(r.Context(), c, bindingOf(r))
		if err != nil {
			return err
		}
		return rest.Reply(w, r, response)
	}
	return route
}

// openIDBegin returns the provider's login URL.
func (h *Login) openIDBegin(ctx context.Context, c *rest.Call, client access.Binding) (any, error) {
	back := c.Args["redirect-url"]
	if err := checkRedirectURL(back); err != nil {
		return nil, err
	}
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, err
	}
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return nil, err
	}
	realm, err := openIDRealm(db, c.Args["realm"])
	if err != nil {
		return nil, err
	}
	return h.openID.AuthURL(ctx, realm, back, keys.BeginOpenID(realm.Name, back, client.Bind(rand.Text()), time.Now()))
}

// openIDLogin issues a ticket to a user whom the provider has authenticated. As for a wrong password, the reason for a
// failure is only logged.
func (h *Login) openIDLogin(ctx context.Context, c *rest.Call, client access.Binding) (any, error) {
	response, user, err := h.tryOpenID(ctx, c, client)
	if err != nil {
		h.log.Warn("login refused", "user", user, "from", c.From, "why", err)
		return nil, rest.Errorf(http.StatusUnauthorized, "authentication failure")
	}
	return response, nil
}

func (h *Login) tryOpenID(
	ctx context.Context, c *rest.Call, client access.Binding,
) (response any, user string, err error) {
	if err := h.logins.wait(c.From, access.OpenID); err != nil {
		return nil, "", err
	}
	defer func() {
		if !errors.Is(err, model.ErrUnavailable) { // the provider's fault
			h.logins.record(c.From, access.OpenID, err)
		}
	}()
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return nil, "", err
	}
	back := c.Args["redirect-url"]
	login, err := db.Keys.ContinueOpenID(c.Args["state"], back, time.Now())
	if err != nil {
		return nil, "", err
	}
	if !client.MayFinish(login) {
		return nil, "",
			errors.New("the OpenID login began in another browser or on another host name, or cookies are blocked")
	}
	realm, err := openIDRealm(db, login.Realm)
	if err != nil {
		return nil, "", err
	}
	claims, err := h.openID.Claims(ctx, realm, back, c.Args["code"], login)
	if err != nil {
		return nil, "", err
	}
	identity, err := realm.UserFromClaims(claims)
	if err != nil {
		return nil, identity.ID, err
	}
	if db, err = h.provision(ctx, db, realm, identity); err != nil {
		return nil, identity.ID, err
	}
	now := time.Now()
	if err := db.MayLogIn(identity.ID, now); err != nil {
		return nil, identity.ID, err
	}
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, identity.ID, err
	}
	c.LoggedIn = identity.ID
	ticket := keys.Ticket(h.accounts.Revocations().Begin(identity.ID, newSessionID(), now), db.Password(identity.ID),
		now)
	return h.ticket(ctx, db.Privileges(identity.ID), ticket, keys.CSRF(identity.ID, now)), identity.ID, nil
}

// provision applies a login's changes to the user, and returns the updated database. A login that changes nothing needs
// no quorum.
func (h *Login) provision(
	ctx context.Context, db *access.Database, realm access.Realm, p access.OpenIDUser,
) (*access.Database, error) {
	if db.Users[p.ID] != nil && p.Groups == nil {
		return db, nil
	}
	if err := h.accounts.UpdateAccessDB(ctx, func(b *access.Database) error {
		return b.ProvisionUser(realm, p)
	}); err != nil {
		return nil, err
	}
	return h.accounts.AccessDB()
}
