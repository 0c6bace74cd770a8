package server_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// changeSession sends a request to /sauh/session and returns the cookie that the response sets, if any.
func changeSession(t *testing.T, srv *httptest.Server, method, form string, headers ...string) (*http.Cookie, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, srv.URL+api.Prefix+"/sauh/session",
		strings.NewReader(form))
	testutil.Must(t, err)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	resp, err := srv.Client().Do(req)
	testutil.Must(t, err)
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	testutil.Must(t, err)
	if cookies := resp.Cookies(); len(cookies) > 0 {
		return cookies[0], string(body)
	}
	return nil, string(body)
}

const joesLogin = "username=joe@pve&password=joes+password"

func TestASessionKeepsItsTicketInAnHttpOnlyCookie(t *testing.T) {
	srv, _, log := newAuthServer(t, joe)
	cookie, body := changeSession(t, srv, "POST", joesLogin)
	if cookie == nil || !cookie.HttpOnly || !cookie.Secure || cookie.SameSite != http.SameSiteStrictMode {
		t.Fatalf("cookie %v, body %s", cookie, body)
	}
	sent := "Cookie: PVEAuthCookie=" + cookie.Value
	session := doRequest(t, srv, "GET /sauh/session", sent)
	if session.data["username"] != "joe@pve" || session.data["quorate"] != true ||
		!strings.Contains(session.body, `"url":"https://`) {
		t.Errorf("a user without Sys.Audit sees the session %s", session.body)
	}
	if all := body + session.body + log.String(); strings.Contains(all, "PVE:") ||
		strings.Contains(all, "joes password") {
		t.Errorf("the ticket or the password is in a response or the log:\n%s", all)
	}

	csrf := "CSRFPreventionToken: " + session.data["CSRFPreventionToken"].(string)
	const start = "POST /nodes/n1/qemu/100/status/start"
	if without, with := doRequest(t, srv, start, sent),
		doRequest(t, srv, start, sent, csrf); !strings.HasPrefix(without.status, "401") || with.status != "200 OK" {
		t.Errorf("a write without the CSRF token: %s; with it: %s", without.status, with.status)
	}
	if renewed, body := changeSession(t, srv, "POST", "", sent, csrf); renewed == nil {
		t.Errorf("the session was not renewed: %s", body)
	}
	if ended, body := changeSession(t, srv, "DELETE", "", sent); ended == nil || ended.Value != "" ||
		ended.MaxAge >= 0 {
		t.Errorf("the logout set the cookie %v: %s", ended, body)
	}
}

func TestNoSessionIsOpenedWithoutALogin(t *testing.T) {
	srv, _, _ := newAuthServer(t, joe)
	valid, _ := login(t, srv, "joe@pve", "joes password")
	token := "Authorization: PVEAPIToken=joe@pve!all=" + tokenSecret
	for name, c := range map[string]struct {
		method, form string
		headers      []string
	}{
		"wrong password":             {"POST", "username=joe@pve&password=x", nil},
		"no password":                {"POST", "username=joe@pve", nil},
		"no credentials":             {"POST", "", nil},
		"renewal without CSRF token": {"POST", "", []string{valid}},
		"renewal with an API token":  {"POST", "", []string{token, "Cookie: PVEAuthCookie="}},
		"login from another site":    {"POST", joesLogin, []string{"Sec-Fetch-Site: cross-site"}},
		"logout from another site":   {"DELETE", "", []string{valid, "Origin: https://other.example"}},
	} {
		if cookie, body := changeSession(t, srv, c.method, c.form, c.headers...); cookie != nil {
			t.Errorf("%s sets the cookie %v: %s", name, cookie, body)
		}
	}
}

func TestSessionPermissionsListWhereInheritanceEnds(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\nuser:ann@pve:1:\nrole:Viewer:VM.Audit:\n"+
		"acl:1:/vms:joe@pve:Viewer:\nacl:1:/vms/101:joe@pve:NoAccess:\nacl:1:/storage/secret:ann@pve:Viewer:\n")
	cookie, _ := login(t, srv, "joe@pve", "joes password")
	want := map[string]any{"/vms": map[string]any{"VM.Audit": 1.0}, "/vms/101": map[string]any{}}
	if diff := cmp.Diff(want, doRequest(t, srv, "GET /sauh/session/permissions", cookie).data); diff != "" {
		t.Error(diff)
	}
}

func TestAdministratorsDrainAndTestFencingButDoNotCutPower(t *testing.T) {
	srv, _, _ := newAuthServer(t,
		"user:joe@pve:1:\ntoken:joe@pve!all:0:0:\ntoken:joe@pve!ha:0:1:\nrole:HA:Sys.Console:\n"+
			"acl:1:/:joe@pve:Administrator:\nacl:1:/:joe@pve!ha:HA:\n")
	for _, c := range []struct {
		token, line string
		refused     bool
	}{
		{"all", "POST /sauh/nodes/n1/drain", false},
		{"ha", "POST /sauh/nodes/n1/drain", true},
		{"ha", "POST /sauh/ha/fence-test/n1", false},
		{"all", "POST /sauh/ha/fence-test/n1 switch=1", true},
		{"all", "GET /sauh/ha/fence", true},
	} {
		r := doRequest(t, srv, c.line, "Authorization: PVEAPIToken=joe@pve!"+c.token+"="+tokenSecret)
		if strings.HasPrefix(r.status, "403") != c.refused {
			t.Errorf("%s with token %s: %s", c.line, c.token, r.status)
		}
	}
}

func TestSecondFactorIsRequiredUntilDisabled(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	n.ChangeUsers(func(b *access.Database) {
		b.Factors = access.Factors{"joe@pve": {TOTP: []access.TOTPEntry{{ID: "app", Description: "phone"}}}}
	})
	if set, body := changeSession(t, srv, "POST", joesLogin); set != nil ||
		!strings.Contains(body, `"tfa-challenge":"PVE:`) {
		t.Errorf("the password alone sets the cookie %v: %s", set, body)
	}

	const entry = " /access/tfa/joe@pve/app"
	for line, want := range map[string]string{
		"PUT" + entry + " enable=0":                                        "400",
		"PUT" + entry + " enable=0&password=wrong":                         "403",
		"PUT /access/tfa/joe@pve/other enable=0&password=joes+password":    "500 no such tfa entry",
		"PUT /access/tfa/joe@pve/recovery enable=0&password=joes+password": "400",
		"GET /access/tfa/joe@pve/other":                                    "500 no such tfa entry",
	} {
		if r := doRequest(t, srv, line, cookie, csrf); !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: %s, want %s", line, r.status, want)
		}
	}
	doRequest(t, srv, "PUT"+entry+" enable=0&description=lost&password=joes+password", cookie, csrf)
	if r := doRequest(t, srv, "GET"+entry, cookie); r.data["enable"] != 0.0 || r.data["description"] != "lost" {
		t.Errorf("after the change: %s", r.body)
	}
	if set, body := changeSession(t, srv, "POST", joesLogin); set == nil {
		t.Errorf("a disabled app is still required: %s", body)
	}
}
