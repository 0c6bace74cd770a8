package accounts_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/accounts"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/storecache"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// streamTimeout is the timeout for a stream that should have been closed.
const streamTimeout = 4 * time.Minute

// twoNodes has the account services of two nodes on one store. Each console on n2 is that of guest 102.
type twoNodes struct {
	*agenttest.Node
	t      *testing.T
	n1, n2 *httptest.Server
	other  *accounts.Service // of n2
}

type idleConsoles struct{ api.Guests }

func (idleConsoles) Console(context.Context, model.VMID, string) (io.ReadWriteCloser, error) {
	near, _ := net.Pipe()
	return near, nil
}

func newTwoNodes(t *testing.T) *twoNodes {
	p := &twoNodes{Node: agenttest.NewNode(t), t: t}
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "unix_chkpwd"), []byte("#!/bin/sh\n"), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	p.Member.Sessions.Shadow.Path = filepath.Join(dir, "shadow")
	p.setRootPassword("first")

	cache := storecache.New(p.Other, log, nil)
	var wg sync.WaitGroup
	wg.Go(func() { cache.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	<-cache.Loaded()
	sessions := accounts.NewSessions(accounts.SessionsDeps{
		Node: "n2", Log: log, Store: p.Other, Cache: cache, Shadow: new(accounts.Shadow),
	})
	p.other = accounts.New(accounts.Deps{Store: sessions.WithRevocations(p.Other), Cache: cache, Sessions: sessions})

	b1 := p.Member.Backend
	b2 := b1
	b2.Access, b2.Guests = p.other, idleConsoles{b2.Guests}
	b2.Peers = peer.New(peer.Deps{Node: "n2", Log: log, Cache: cache, Roster: state.Roster{Cache: cache}})
	p.Put(model.NodePrefix+"n2", string(state.MustJSON(model.Node{Name: "n2", ID: 2})))
	p.Put(model.GuestConfigKey("n2", 102), "name: mail\n")
	h2 := server.New(b2, server.Options{})
	p.n1, p.n2 = httptest.NewTLSServer(server.New(b1, server.Options{})), httptest.NewTLSServer(h2)
	asMember := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{nil}}
		h2.ServeHTTP(w, r)
	}))
	toN2 := &http.Transport{DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", asMember.Listener.Addr().String())
	}}
	p.Member.Peers.Transport = func(string) http.RoundTripper { return toN2 }
	t.Cleanup(func() { p.n1.Close(); p.n2.Close(); asMember.Close() })
	return p
}

func (p *twoNodes) setRootPassword(hash string) {
	path := p.Member.Sessions.Shadow.Path
	testutil.Must(p.t, os.WriteFile(path+"+", []byte("root:"+hash+":19000:0:99999:7:::\n"), 0o600))
	testutil.Must(p.t, os.Rename(path+"+", path))
}

// step runs the background work of n1, and waits until n2 has seen the result.
func (p *twoNodes) step() {
	p.t.Helper()
	testutil.Must(p.t, p.Member.Sessions.Step(p.t.Context(), testutil.Value(p.Member.Accounts.AccessDB())(p.t)))
	testutil.Must(p.t, state.AwaitCached(p.t.Context(), p.Other, p.other.Cache, accounts.RevocationsKey))
}

func (p *twoNodes) run(commands string) { p.t.Helper(); clitest.Run(p.t, p.Member.Backend, commands) }

func (p *twoNodes) addUser(id string) {
	p.run("sauh user add " + id + " --password-stdin\nsauh acl add /vms " + id + " PVEVMUser")
}

func (p *twoNodes) request(srv *httptest.Server, line string, h http.Header, form url.Values) *http.Response {
	p.t.Helper()
	method, path, _ := strings.Cut(line, " ")
	r := testutil.Value(http.NewRequestWithContext(testutil.Context(p.t, streamTimeout), method,
		srv.URL+api.Prefix+path,
		strings.NewReader(form.Encode())))(p.t)
	if h != nil {
		r.Header = h
	}
	return testutil.Value(srv.Client().Do(r))(p.t)
}

// call returns the data of a response, and whether the request has succeeded.
func (p *twoNodes) call(srv *httptest.Server, line string, h http.Header, form url.Values) (map[string]any, bool) {
	p.t.Helper()
	resp := p.request(srv, line, h, form)
	defer resp.Body.Close()
	var body struct{ Data map[string]any }
	json.NewDecoder(resp.Body).Decode(&body) // some responses have no object
	return body.Data, resp.StatusCode == http.StatusOK
}

// login is a ticket with the headers that send it.
type login struct {
	user, ticket string
	header       http.Header
}

func (p *twoNodes) logIn(user, password string) login {
	p.t.Helper()
	data, ok := p.call(p.n1, "POST /access/ticket", nil, url.Values{"username": {user}, "password": {password}})
	if !ok {
		p.t.Fatalf("%s cannot log in", user)
	}
	l := login{user: user, ticket: data["ticket"].(string), header: http.Header{}}
	l.header.Set("Cookie", "PVEAuthCookie="+url.QueryEscape(l.ticket))
	l.header.Set("CSRFPreventionToken", data["CSRFPreventionToken"].(string))
	return l
}

func (p *twoNodes) logOut(l login) {
	p.t.Helper()
	if _, ok := p.call(p.n1, "DELETE /sauh/session", http.Header{"Cookie": l.header["Cookie"]}, nil); !ok {
		p.t.Errorf("%s cannot log out", l.user)
	}
}

func (p *twoNodes) addToken(l login, name, comment string) http.Header {
	p.t.Helper()
	data, ok := p.call(p.n1, "POST /access/users/"+l.user+"/token/"+name, l.header,
		url.Values{"privsep": {"0"}, "comment": {comment}})
	if !ok {
		p.t.Fatalf("%s cannot create a token", l.user)
	}
	return http.Header{"Authorization": {"PVEAPIToken=" + l.user + "!" + name + "=" + data["value"].(string)}}
}

// want checks on which nodes the credentials work.
func (p *twoNodes) want(what string, h http.Header, n1, n2 bool) {
	p.t.Helper()
	_, got1 := p.call(p.n1, "GET /version", h, nil)
	_, got2 := p.call(p.n2, "GET /version", h, nil)
	if got1 != n1 || got2 != n2 {
		p.t.Errorf("%s works on n1 and n2: %v and %v, want %v and %v", what, got1, got2, n1, n2)
	}
}

// openStreams opens a console on n2 through n1, and an event stream. The result waits until the server ends both.
func (p *twoNodes) openStreams(what string, h http.Header) (await func()) {
	p.t.Helper()
	ctx := testutil.Context(p.t, streamTimeout)
	ws, _, err := websocket.Dial(ctx, p.n1.URL+api.Prefix+"/sauh/nodes/n2/qemu/102/console",
		&websocket.DialOptions{HTTPClient: p.n1.Client(), HTTPHeader: h})
	testutil.Must(p.t, err)
	events := p.request(p.n2, "GET /sauh/events", h, nil)
	p.t.Cleanup(func() { ws.CloseNow(); events.Body.Close() })
	closed := make(chan error, 1)
	go func() { _, _, err := ws.Read(ctx); closed <- err }()
	return func() {
		if err := <-closed; websocket.CloseStatus(err) != websocket.StatusPolicyViolation {
			p.t.Errorf("%s: the console ends with %v", what, err)
		}
		if _, err := io.Copy(io.Discard, events.Body); err != nil || events.StatusCode != http.StatusOK {
			p.t.Errorf("%s: the event stream (%s) ends with %v", what, events.Status, err)
		}
	}
}

func TestRevokedSessionsAndTheirStreamsEndOnEveryNode(t *testing.T) {
	p := newTwoNodes(t)
	p.addUser("bystander@pve")
	bystander := p.logIn("bystander@pve", clitest.Stdin)
	editFile := func(old, next string) {
		text := strings.Replace(p.Get(state.UserCfgKey), old, next, 1)
		testutil.Value(p.Member.ConfigFiles.Put(t.Context(), access.UsersFile, []byte(text), configfs.Any))(t)
	}
	var streams []func()
	for _, c := range []struct {
		user       string
		end        func()
		keepsToken bool
	}{
		{"password@pve", func() { p.run("sauh user password password@pve --password-stdin") }, true},
		{"disabled@pve", func() { p.run("sauh user disable disabled@pve\nsauh user enable disabled@pve") }, true},
		{"expired@pve", func() {
			p.run("pveum user modify expired@pve --expire 1\npveum user modify expired@pve --expire 0")
		}, true},
		{"edited@pve", func() {
			editFile("user:edited@pve:1", "user:edited@pve:0")
			editFile("user:edited@pve:0", "user:edited@pve:1")
		}, true},
		{"namesake@pam", func() { p.run("pveum user delete namesake@pam\nsauh user add namesake@pam") }, false},
		{access.Root, func() { p.setRootPassword("second") }, true},
	} {
		if strings.HasSuffix(c.user, "@pve") {
			p.addUser(c.user)
		} else if c.user != access.Root {
			p.run("sauh user add " + c.user + "\nsauh acl add /vms " + c.user + " PVEVMUser")
		}
		l := p.logIn(c.user, clitest.Stdin)
		cli, token := p.addToken(l, "sauh-abcd2345", "sauh login on laptop"), p.addToken(l, "ci", "")
		p.step()
		p.want(c.user+"'s new ticket", l.header, true, true)
		streams = append(streams, p.openStreams(c.user, l.header), p.openStreams(c.user+"'s login token", cli))

		c.end()
		p.step()
		p.want(c.user+"'s ticket", l.header, false, false)
		p.want(c.user+"'s login token", cli, false, false)
		p.want(c.user+"'s API token", token, c.keepsToken, c.keepsToken)
		if _, ok := p.call(p.n1, "POST /access/ticket", nil, url.Values{
			"username": {c.user}, "password": {l.ticket},
		}); ok {
			t.Errorf("%s's ticket can be renewed", c.user)
		}
		p.want(c.user+"'s next ticket", p.logIn(c.user, clitest.Stdin).header, true, true)
	}
	for _, await := range streams {
		await()
	}
	p.want("another user's ticket", bystander.header, true, true)
	if users := p.Get(state.UserCfgKey); strings.Contains(users, "sauh-abcd2345") {
		t.Errorf("login tokens remain:\n%s", users)
	}
}

func TestALogoutEndsAllTicketsOfOneSession(t *testing.T) {
	p := newTwoNodes(t)
	p.addUser("joe@pve")
	first, second := p.logIn("joe@pve", clitest.Stdin), p.logIn("joe@pve", clitest.Stdin)
	renewed, root := p.logIn("joe@pve", first.ticket), p.logIn(access.Root, "any")
	asJoe := p.logIn("joe@pve", root.ticket)
	cli, expiring := p.addToken(second, "sauh-abcd2345", "sauh login on laptop"), p.addToken(second, "ci", "")
	p.step()
	p.want("root's ticket for joe", asJoe.header, true, true)
	streams := []func(){
		p.openStreams("joe", renewed.header), p.openStreams("root", root.header),
		p.openStreams("login token", cli), p.openStreams("expiring token", expiring),
	}
	p.logOut(first)
	p.logOut(root)
	p.step()
	p.want("the ticket", first.header, false, false)
	p.want("the renewed ticket", renewed.header, false, false)
	p.want("root's ticket for joe", asJoe.header, false, false)
	p.want("another session", second.header, true, true)
	p.want("the login token", cli, true, true)
	p.call(p.n1, "DELETE /sauh/token", cli, nil)
	p.run("pveum user token modify joe@pve ci --expire 1")
	for _, await := range streams {
		await()
	}
}

func TestARenewedTicketKeepsTheLifetimeOfItsSession(t *testing.T) {
	p := newTwoNodes(t)
	p.addUser("joe@pve")
	p.logIn("joe@pve", clitest.Stdin)
	p.step()
	db, now := testutil.Value(p.Member.Accounts.AccessDB())(t), time.Now()
	ticket := func(age time.Duration) string {
		s := p.Member.Sessions.Revocations().Begin("joe@pve", "old", now.Add(-age))
		return db.Keys.Ticket(s, db.Password("joe@pve"), now)
	}
	const age = access.SessionLifetime - time.Hour
	s := testutil.Value(db.Keys.Verify(p.logIn("joe@pve", ticket(age)).ticket, db.Password, now))(t)
	if s.Start != now.Add(-age).Unix() {
		t.Errorf("the renewal has moved the start to %s", time.Unix(s.Start, 0))
	}
	expired := http.Header{"Authorization": {"PVEAuthCookie=" + ticket(access.SessionLifetime)}}
	p.want("a fresh ticket of an expired session", expired, false, false)
}

func TestLoginsAndLogoutsWorkWithoutQuorum(t *testing.T) {
	p := newTwoNodes(t)
	p.addUser("joe@pve")
	oldRoot := p.logIn(access.Root, "any")
	p.step()
	p.Store.SetQuorate(false)
	joe := p.logIn("joe@pve", clitest.Stdin)
	p.want("a ticket from a node without quorum", joe.header, true, true)
	p.logOut(joe)
	p.setRootPassword("second")
	newRoot := p.logIn(access.Root, "any")
	p.want("the ticket after its logout", joe.header, false, true)
	p.want("the ticket for root's old password", oldRoot.header, false, true)

	p.Store.SetQuorate(true)
	cli := p.addToken(newRoot, "sauh-abcd2345", "sauh login on laptop")
	p.step()
	p.want("the ticket after its logout, with quorum", joe.header, false, false)
	p.want("the ticket for root's old password, with quorum", oldRoot.header, false, false)
	p.want("the ticket for root's new password", newRoot.header, true, true)
	p.want("the login token for root's new password", cli, true, true)

	// The password changes while the agent is stopped.
	p.setRootPassword("third")
	deps := p.Member.Sessions.SessionsDeps
	deps.Shadow = &accounts.Shadow{Path: deps.Shadow.Path}
	db := testutil.Value(p.other.AccessDB())(t)
	s := testutil.Value(db.Keys.Verify(newRoot.ticket, db.Password, time.Now()))(t)
	if accounts.NewSessions(deps).Revocations().Check(s, time.Now()) == nil {
		t.Error("a new agent does not notice the change")
	}
}

func TestALogoutWithoutQuorumOutlastsARestartOfTheAgent(t *testing.T) {
	p := newTwoNodes(t)
	p.addUser("joe@pve")
	joe := p.logIn("joe@pve", clitest.Stdin)
	p.step()
	db := testutil.Value(p.other.AccessDB())(t)
	s := testutil.Value(db.Keys.Verify(joe.ticket, db.Password, time.Now()))(t)
	p.Store.SetQuorate(false)
	p.logOut(joe)

	restarted := accounts.NewSessions(p.Member.Sessions.SessionsDeps)
	if restarted.Revocations().Check(s, time.Now()) == nil {
		t.Error("the session is valid again")
	}
	p.Store.SetQuorate(true)
	testutil.Must(t, restarted.Step(t.Context(), db))
	testutil.Must(t, state.AwaitCached(t.Context(), p.Other, p.other.Cache, accounts.RevocationsKey))
	p.want("the ticket, with quorum", joe.header, false, false)
	if _, err := os.Stat(filepath.Join(p.Paths.State, "logouts.json")); err == nil {
		t.Error("the file remains")
	}
}

func TestSessionsAreShortInARealmThatCannotReportADisabledUser(t *testing.T) {
	p := newTwoNodes(t)
	p.logIn(access.Root, "any")
	p.Put(model.ConfigPrefix+access.RealmsFile, "openid: sso\n\tissuer-url https://login.invalid\n\tclient-id sauh\n\n"+
		"ad: blind\n\tdomain example.invalid\n\tserver1 dc.invalid\n\n"+
		"ad: corp\n\tdomain example.invalid\n\tserver1 dc.invalid\n\tbind_dn sauh@example.invalid\n")
	for user, short := range map[string]bool{"joe@sso": true, "joe@blind": true, "joe@corp": false} {
		p.run("sauh user add " + user)
		p.step()
		db, now := testutil.Value(p.Member.Accounts.AccessDB())(t), time.Now()
		renewed := func(age time.Duration) http.Header {
			s := p.Member.Sessions.Revocations().Begin(user, "old", now.Add(-age))
			return http.Header{
				"Cookie":              {"PVEAuthCookie=" + url.QueryEscape(db.Keys.Ticket(s, "", now))},
				"Csrfpreventiontoken": {db.Keys.CSRF(user, now)},
			}
		}
		p.want(user+" after an hour", renewed(time.Hour), true, true)
		p.want(user+" after three hours", renewed(3*time.Hour), !short, !short)

		l := login{user: user, header: renewed(0)}
		p.addToken(l, "sauh-abcd2345", "sauh login on laptop")
		p.addToken(l, "ci", "")
		p.step()
		db, later := testutil.Value(p.Member.Accounts.AccessDB())(t), now.Add(3*time.Hour)
		cli, ci := db.MayLogIn(user+"!sauh-abcd2345", later), db.MayLogIn(user+"!ci", later)
		if (cli != nil) != short || ci != nil {
			t.Errorf("%s after three hours: the login token: %v; the API token: %v", user, cli, ci)
		}
	}
}

func TestLoginsAndRepeatedLogoutsWriteNothing(t *testing.T) {
	p := newTwoNodes(t)
	l := p.logIn(access.Root, "any")
	p.logOut(l)
	p.step()
	before := p.Member.Cache.Snapshot().Revision()
	for range 5 {
		p.logIn(access.Root, p.logIn(access.Root, "any").ticket)
		p.logOut(l)
	}
	p.step()
	if p.Sync(); p.Member.Cache.Snapshot().Revision() != before {
		t.Error("the store has changed")
	}
}
