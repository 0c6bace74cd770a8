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

// openIDRealm finds one whose users log in elsewhere.
func openIDRealm(b *access.Book, name string) (access.Realm, error) {
	r, err := b.Realms.Realm(name)
	if err == nil && r.Type != access.OpenID {
		err = rest.InvalidParam("realm", "realm '%s' uses password login; log in as NAME@%[1]s", name)
	}
	return r, err
}

func checkReturn(address string) error {
	u, err := url.Parse(address)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" {
		return rest.InvalidParam("redirect-url", "'%s' is not a valid redirect URL", address)
	}
	return nil
}

// bindingCookie holds the secret that ties logins to a client. The prefix keeps other hosts of the domain from setting it.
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
			Name: bindingCookie, Value: client.Secret, Path: "/", MaxAge: int(access.OpenIDLife.Seconds()),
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
		answer, err := h.openIDLogin(r.Context(), c, bindingOf(r))
		if err != nil {
			return err
		}
		return rest.Reply(w, r, answer)
	}
	return route
}

// openIDBegin says where a browser goes to log in.
func (h *Login) openIDBegin(ctx context.Context, c *rest.Call, client access.Binding) (any, error) {
	back := c.Args["redirect-url"]
	if err := checkReturn(back); err != nil {
		return nil, err
	}
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, err
	}
	book, err := rest.LoadBook(h.accounts)
	if err != nil {
		return nil, err
	}
	realm, err := openIDRealm(book, c.Args["realm"])
	if err != nil {
		return nil, err
	}
	return h.openID.AuthURL(ctx, realm, back, keys.BeginOpenID(realm.Name, back, client.Word(rand.Text()), time.Now()))
}

// openIDLogin gives a ticket to whom the provider knows. The reason of a refusal is in the log, as that of a wrong password.
func (h *Login) openIDLogin(ctx context.Context, c *rest.Call, client access.Binding) (any, error) {
	answer, user, err := h.tryOpenID(ctx, c, client)
	if err != nil {
		h.log.Warn("login refused", "user", user, "from", c.From, "why", err)
		return nil, rest.Errorf(http.StatusUnauthorized, "authentication failure")
	}
	return answer, nil
}

func (h *Login) tryOpenID(ctx context.Context, c *rest.Call, client access.Binding) (answer any, user string, err error) {
	if err := h.logins.wait(c.From, access.OpenID); err != nil {
		return nil, "", err
	}
	defer func() {
		if !errors.Is(err, model.ErrUnavailable) { // which is the provider's fault
			h.logins.ended(c.From, access.OpenID, err)
		}
	}()
	book, err := rest.LoadBook(h.accounts)
	if err != nil {
		return nil, "", err
	}
	back := c.Args["redirect-url"]
	login, err := book.Keys.ContinueOpenID(c.Args["state"], back, time.Now())
	if err != nil {
		return nil, "", err
	}
	if !client.MayFinish(login) {
		return nil, "", errors.New("the OpenID login began in another browser or on another host name, or cookies are blocked")
	}
	realm, err := openIDRealm(book, login.Realm)
	if err != nil {
		return nil, "", err
	}
	claims, err := h.openID.Claims(ctx, realm, back, c.Args["code"], login)
	if err != nil {
		return nil, "", err
	}
	person, err := realm.Person(claims)
	if err != nil {
		return nil, person.ID, err
	}
	if book, err = h.welcome(ctx, book, realm, person); err != nil {
		return nil, person.ID, err
	}
	now := time.Now()
	if err := book.MayLogIn(person.ID, now); err != nil {
		return nil, person.ID, err
	}
	keys, err := rest.SigningKeys(ctx, h.accounts)
	if err != nil {
		return nil, person.ID, err
	}
	c.LoggedIn = person.ID
	ticket := keys.Ticket(h.accounts.Revocations().Begin(person.ID, newSessionID(), now), book.Password(person.ID), now)
	return h.ticket(ctx, book.Rights(person.ID), ticket, keys.CSRF(person.ID, now)), person.ID, nil
}

// welcome returns the book with what a login changes. A login that changes nothing needs no quorum.
func (h *Login) welcome(ctx context.Context, book *access.Book, realm access.Realm, p access.Person) (*access.Book, error) {
	if book.Users[p.ID] != nil && p.Groups == nil {
		return book, nil
	}
	if err := h.accounts.ChangeBook(ctx, func(b *access.Book) error { return b.Welcome(realm, p) }); err != nil {
		return nil, err
	}
	return h.accounts.Book()
}
