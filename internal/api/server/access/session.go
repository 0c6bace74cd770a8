package access

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"net/url"
	"path"
	"time"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

// sessionRoutes are the login of the web UI. They issue the same ticket as /access/ticket, but only in an HttpOnly
// cookie, where the page's scripts cannot read it.
func (h *Login) sessionRoutes() []rest.Route {
	open := rest.Handle("POST /sauh/session", nil,
		rest.MaxText("username", 64), rest.MaxText("realm", 32), rest.Secret(rest.Text("password")),
		rest.Secret(rest.Text("tfa-challenge")),
		rest.Secret(rest.MaxText("code", 4096)), rest.MaxText("state", 1024), rest.MaxText("redirect-url", 255))
	open.Stream = h.openSession
	end := rest.Handle("DELETE /sauh/session", nil)
	end.Stream = h.endSession
	return []rest.Route{
		open, rest.AllowReadOnly(end),
		rest.Handle("GET /sauh/session", h.session),
		rest.Handle("GET /sauh/session/permissions", h.sessionPermissions),
	}
}

// openSession logs in with a password, a second factor or an OpenID code. Without any, it renews the cookie.
func (h *Login) openSession(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	if err := checkSameOrigin(r); err != nil {
		return err
	}
	login := h.login
	switch {
	case c.Args.Has("code"):
		client := bindingOf(r)
		client.Browser = true // this route sets the session cookie, so its client keeps cookies
		login = func(ctx context.Context, c *rest.Call) (any, error) { return h.openIDLogin(ctx, c, client) }
	case !c.Args.Has("username"):
		cookie, err := r.Cookie(c.SessionCookie())
		if err != nil || c.Caller == nil {
			return rest.Errorf(http.StatusUnauthorized, "authentication failure")
		}
		c.Args["username"] = c.Caller.ID()
		c.Args["password"], _ = url.PathUnescape(cookie.Value) // a value that is not valid fails the login
	}
	response, err := login(r.Context(), c)
	if err != nil {
		return err
	}
	fields, _ := response.(rest.Object)
	ticket, _ := fields["ticket"].(string)
	if fields["NeedTFA"] != nil {
		return rest.Reply(w, r, rest.Object{"username": fields["username"], "tfa-challenge": ticket})
	}
	setTicket(w, c, url.PathEscape(ticket), 0)
	return rest.Reply(w, r, rest.Object{"username": fields["username"]})
}

// endSession ends the session of the request's ticket, with all its other tickets, and deletes the cookie.
func (h *Login) endSession(w http.ResponseWriter, r *http.Request, c *rest.Call) error {
	if err := checkSameOrigin(r); err != nil {
		return err
	}
	setTicket(w, c, "", -1)
	if s, ok := c.Session(); ok {
		if err := h.accounts.EndSession(r.Context(), s); err != nil {
			return err
		}
	}
	return rest.Reply(w, r, nil)
}

// checkSameOrigin keeps another site's page from logging the browser in or out. These requests have no CSRF token yet.
func checkSameOrigin(r *http.Request) error {
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		return rest.Errorf(http.StatusUnauthorized, "a page from another site cannot change the session")
	}
	return nil
}

func setTicket(w http.ResponseWriter, c *rest.Call, value string, maxAge int) {
	http.SetCookie(w, &http.Cookie{
		Name: c.SessionCookie(), Value: value, Path: "/", MaxAge: maxAge,
		Secure: true, HttpOnly: true, SameSite: http.SameSiteStrictMode,
	})
}

func (h *Login) session(ctx context.Context, c *rest.Call) (any, error) {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return nil, err
	}
	st, err := h.cluster.Status(ctx)
	if err != nil {
		return nil, err
	}
	s := api.Session{
		Username: c.Caller.ID(), Cluster: st.Name, Node: st.Local, Version: h.cluster.Version().Version,
		Quorate: st.Quorate, Nodes: []api.SessionNode{},
	}
	if len(db.Keys) > 0 { // there are none before the first login
		s.CSRF = db.Keys.CSRF(c.Caller.ID(), time.Now())
	}
	for _, n := range st.Nodes {
		s.Nodes = append(s.Nodes, api.SessionNode{Name: n.Name, URL: webURL(n.Node)})
	}
	return s, nil
}

func webURL(n model.Node) string {
	return cmp.Or(n.WebURL, "https://"+net.JoinHostPort(n.Mgmt, "8006"))
}

// sessionPermissions is like /access/permissions, but also lists the paths on which the user has lost the privileges
// of a parent path. With those, a client can work out the privileges on any path.
func (h *Login) sessionPermissions(_ context.Context, c *rest.Call) (any, error) {
	db, err := rest.LoadAccessDB(h.accounts)
	if err != nil {
		return nil, err
	}
	granted := c.Caller.Everywhere()
	out := map[string]map[string]int{}
	for at, grants := range granted {
		out[at] = map[string]int{}
		for privilege, propagates := range grants {
			out[at][privilege] = rest.Bit(propagates)
		}
	}
	for _, at := range pathsWithOwnRules(db) {
		for parent := at; out[at] == nil && parent != "/"; {
			if parent = path.Dir(parent); granted[parent] != nil {
				out[at] = map[string]int{}
			}
		}
	}
	return out, nil
}

func pathsWithOwnRules(db *access.Database) []string {
	var paths []string
	for at := range db.ACL {
		paths = append(paths, at)
	}
	for _, pool := range db.Pools {
		for id := range pool.Guests {
			paths = append(paths, "/vms/"+id.String())
		}
		for storage := range pool.Storages {
			paths = append(paths, "/storage/"+storage)
		}
	}
	return paths
}
