package server_test

import (
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/op"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/openid"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
)

// redirectURL is where a web interface would read the code and the state.
const redirectURL = "http://localhost:8006/"

// openIDEnv has a certified OpenID Connect provider and a node's API.
type openIDEnv struct {
	t              *testing.T
	provider, node *httptest.Server
	n              *demotest.Node
	// jar and browser describe the client of the next requests.
	jar     http.CookieJar
	browser bool
}

func newOpenIDEnv(t *testing.T) *openIDEnv {
	w := &openIDEnv{t: t, n: demotest.New(t)}
	var handler http.Handler
	w.provider = httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(rw, r)
	}))
	t.Cleanup(w.provider.Close)
	client := storage.WebClient("sauh", "of the cluster", redirectURL)
	store := storage.NewStorageWithClients(storage.NewUserStore(w.provider.URL),
		map[string]*storage.Client{"sauh": client})
	handler = exampleop.SetupServer(w.provider.URL, store, nil, false, op.WithAllowInsecure(),
		op.WithLogger(slog.New(slog.DiscardHandler)))
	w.node = httptest.NewTLSServer(server.New(w.n.Backend, server.StopLoginClock(server.Options{})))
	t.Cleanup(w.node.Close)
	return w
}

// realm configures the provider.
func (w *openIDEnv) realm(options map[string]string) {
	w.t.Helper()
	options["issuer-url"], options["client-id"], options["client-key"] = w.provider.URL, "sauh", "of the cluster"
	w.n.ChangeUsers(func(b *access.Database) {
		if err := b.Realms.Set(access.Realm{Name: "corp", Type: access.OpenID, Options: options}); err != nil {
			w.t.Fatal(err)
		}
	})
}

// send sends an unauthenticated request.
func (w *openIDEnv) send(path string, pairs ...string) (status int, data json.RawMessage) {
	w.t.Helper()
	form := url.Values{}
	for i := 0; i < len(pairs); i += 2 {
		form.Set(pairs[i], pairs[i+1])
	}
	req, _ := http.NewRequestWithContext(w.t.Context(), http.MethodPost, w.node.URL+"/api2/json"+path,
		strings.NewReader(form.Encode()))
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if w.browser {
		req.Header.Set("Sec-Fetch-Site", "same-origin")
	}
	resp, err := (&http.Client{Transport: w.node.Client().Transport, Jar: w.jar}).Do(req)
	if err != nil {
		w.t.Fatal(err)
	}
	defer resp.Body.Close()
	var decoded struct{ Data json.RawMessage }
	_ = json.NewDecoder(resp.Body).Decode(&decoded)
	return resp.StatusCode, decoded.Data
}

// begin returns the provider URL to which the node redirects the browser.
func (w *openIDEnv) begin() string {
	w.t.Helper()
	status, data := w.send("/access/openid/auth-url", "realm", "corp", "redirect-url", redirectURL)
	var to string
	if err := json.Unmarshal(data, &to); status != http.StatusOK || err != nil {
		w.t.Fatalf("auth-url: %d %s", status, data)
	}
	return to
}

// browse logs in at the provider like a user, and returns the parameters of the redirect.
func (w *openIDEnv) browse(to string) url.Values {
	w.t.Helper()
	jar, _ := cookiejar.New(nil)
	var redirect url.Values
	browser := &http.Client{Jar: jar, CheckRedirect: func(r *http.Request, _ []*http.Request) error {
		if strings.HasPrefix(r.URL.String(), redirectURL) {
			redirect = r.URL.Query()
			return http.ErrUseLastResponse
		}
		return nil
	}}
	page, err := browser.Get(to)
	if err != nil {
		w.t.Fatal(err)
	}
	text, _ := io.ReadAll(page.Body)
	_ = page.Body.Close()
	_, id, _ := strings.Cut(string(text), `name="id" value="`)
	id, _, _ = strings.Cut(id, `"`)
	done, err := browser.PostForm(w.provider.URL+"/login/username", url.Values{
		"id": {id}, "username": {"test-user2"}, "password": {"verysecure"},
	})
	if err != nil {
		w.t.Fatal(err)
	}
	_ = done.Body.Close()
	if redirect.Get("code") == "" {
		w.t.Fatalf("the provider does not redirect: %s\n%s", done.Status, text)
	}
	return redirect
}

func (w *openIDEnv) login(redirect url.Values) (status int, user, ticket string) {
	status, data := w.send("/access/openid/login", "code", redirect.Get("code"), "state", redirect.Get("state"),
		"redirect-url", redirectURL)
	var decoded struct{ Username, Ticket string }
	_ = json.Unmarshal(data, &decoded)
	return status, decoded.Username, decoded.Ticket
}

func TestOpenIDLoginIssuesValidTicket(t *testing.T) {
	w := newOpenIDEnv(t)
	w.realm(map[string]string{"username-claim": "username", "autocreate": "1"})
	redirect := w.browse(w.begin())
	status, user, ticket := w.login(redirect)
	if status != http.StatusOK || user != "test-user2@corp" {
		t.Fatalf("%d %q", status, user)
	}
	created := w.n.Users().Users[user]
	if diff := cmp.Diff(&access.User{
		Enabled: true, FirstName: "Test", LastName: "User2", Email: "test-user2@zitadel.ch",
		Tokens: map[string]*access.Token{},
	}, created); diff != "" {
		t.Error(diff)
	}
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, w.node.URL+"/api2/json/version", http.NoBody)
	req.AddCookie(&http.Cookie{Name: "PVEAuthCookie", Value: url.QueryEscape(ticket)})
	resp, err := w.node.Client().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("the ticket is rejected: %s", resp.Status)
	}
	// A code works once.
	if status, _, _ := w.login(redirect); status != http.StatusUnauthorized {
		t.Errorf("the same code again: %d", status)
	}
}

func TestOpenIDRejectsCodeOfAnotherLogin(t *testing.T) {
	w := newOpenIDEnv(t)
	w.realm(map[string]string{"username-claim": "username", "autocreate": "1"})
	mine, other := w.browse(w.begin()), w.begin()
	u, _ := url.Parse(other)
	// The code is correct and the state is from this cluster, but it implies a different verifier.
	mine.Set("state", u.Query().Get("state"))
	if status, _, _ := w.login(mine); status != http.StatusUnauthorized {
		t.Errorf("a code with the state of another login: %d", status)
	}
	for _, forged := range []string{"", "x", "corp:x:00000000::x"} {
		redirect := w.browse(w.begin())
		redirect.Set("state", forged)
		if status, _, _ := w.login(redirect); status == http.StatusOK {
			t.Errorf("the state %q is accepted", forged)
		}
	}
	if len(w.n.Users().Users) != 1 {
		t.Errorf("these users were created: %v", w.n.Users().Users)
	}
}

func TestAnOpenIDLoginIsBoundToTheClientThatBeganIt(t *testing.T) {
	type client struct {
		jar     string // the name of its cookie jar, "" for none
		browser bool
	}
	const api, ui = "/access/openid/login", "/sauh/session"
	browser, program := client{"a", true}, client{}
	for name, c := range map[string]struct {
		begins, finishes client
		route            string
		want             int
	}{
		"the web UI":                            {browser, browser, ui, http.StatusOK},
		"a page that uses the API":              {browser, browser, api, http.StatusOK},
		"a program with cookies":                {client{jar: "a"}, client{jar: "a"}, api, http.StatusOK},
		"a program without cookies":             {program, program, api, http.StatusOK},
		"another browser":                       {browser, client{"b", true}, ui, http.StatusUnauthorized},
		"another browser, through the API":      {program, client{"b", true}, api, http.StatusUnauthorized},
		"a browser that began no login":         {program, client{browser: true}, api, http.StatusUnauthorized},
		"the web UI without Sec-Fetch-Site":     {program, program, ui, http.StatusUnauthorized},
		"another program with cookies":          {program, client{jar: "b"}, api, http.StatusUnauthorized},
		"a program that has a browser's result": {browser, program, api, http.StatusUnauthorized},
	} {
		t.Run(name, func(t *testing.T) {
			w := newOpenIDEnv(t)
			w.realm(map[string]string{"username-claim": "username", "autocreate": "1"})
			jars := map[string]http.CookieJar{}
			jars["a"], _ = cookiejar.New(nil)
			jars["b"], _ = cookiejar.New(nil)
			w.jar, w.browser = jars[c.begins.jar], c.begins.browser
			redirect := w.browse(w.begin())
			w.jar, w.browser = jars[c.finishes.jar], c.finishes.browser
			w.begin() // in another tab

			// Another node finishes the login. Cookies do not depend on the port.
			b := w.n.Backend
			b.OpenID = openid.New()
			w.node = httptest.NewTLSServer(server.New(b, server.Options{}))
			defer w.node.Close()
			status, _ := w.send(c.route, "code", redirect.Get("code"), "state", redirect.Get("state"), "redirect-url",
				redirectURL)
			if status != c.want {
				t.Errorf("got status %d, want %d", status, c.want)
			}
		})
	}
}

func TestUnknownOpenIDUserNeedsAutocreate(t *testing.T) {
	w := newOpenIDEnv(t)
	w.realm(map[string]string{"username-claim": "username"})
	if status, _, _ := w.login(w.browse(w.begin())); status != http.StatusUnauthorized {
		t.Errorf("a stranger: %d", status)
	}
	w.n.ChangeUsers(func(b *access.Database) { _ = b.AddUser("test-user2@corp", access.User{Enabled: true}, nil) })
	if status, _, _ := w.login(w.browse(w.begin())); status != http.StatusOK {
		t.Errorf("a user: %d", status)
	}
	w.n.ChangeUsers(func(b *access.Database) {
		_ = b.ChangeUser("test-user2@corp", func(u *access.User) { u.Enabled = false })
	})
	if status, _, _ := w.login(w.browse(w.begin())); status != http.StatusUnauthorized {
		t.Errorf("a disabled user: %d", status)
	}
}
