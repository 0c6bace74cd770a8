package server_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// readOnlyAccess serves an access database that cannot be changed.
type readOnlyAccess struct {
	api.Access
	db *access.Database
}

func (s readOnlyAccess) AccessDB() (*access.Database, error) { return s.db, nil }
func (readOnlyAccess) UpdateAccessDB(context.Context, func(*access.Database) error) error {
	return errors.New("nothing is changed here")
}

// testUser has these privileges on everything.
type testUser struct {
	name string
	has  []string
	// privilege is the only one that the user has, or the only one that it lacks; "" for the other users.
	privilege string
}

// concerns reports whether the route's checks name p.privilege.
func (p testUser) concerns(required server.Requirement) bool {
	return strings.Contains(required.Schema, p.privilege) || slices.Contains(required.Own, p.privilege)
}

// matrixUsers returns two users for each privilege, one with only it and one with all others, a user without any, and
// one with all privileges on unrelated objects.
func matrixUsers(t *testing.T) ([]testUser, *access.Database) {
	t.Helper()
	users := []testUser{{name: "nothing@pve"}, {name: "elsewhere@pve"}}
	empty, _ := access.Parse(nil)
	all := slices.Sorted(maps.Keys(empty.Roles[access.Administrator]))
	for i, p := range all {
		users = append(users, testUser{"only" + strconv.Itoa(i) + "@pve", []string{p}, p},
			testUser{
				"without" + strconv.Itoa(i) + "@pve",
				slices.DeleteFunc(slices.Clone(all), func(other string) bool { return other == p }), p,
			})
	}
	lines := "user:joe@pve:1:\ngroup:others:elsewhere@pve:\n"
	for path := range strings.FieldsSeq(
		"/vms/999 /storage/other /nodes/n9 /pool/other /access/groups/others /access/realm/pam /sdn/zones/other",
	) {
		lines += "acl:1:" + path + ":elsewhere@pve:Administrator:\n"
	}
	for i, p := range users {
		lines = "user:" + p.name + ":1:\n" + lines
		if len(p.has) > 0 {
			role := "Role" + strconv.Itoa(i)
			lines += "role:" + role + ":" + strings.Join(p.has, ",") + ":\nacl:1:/:" + p.name + ":" + role + ":\n"
		}
	}
	c, warnings := access.Parse([]byte(lines))
	if len(warnings) > 0 {
		t.Fatal(warnings)
	}
	return users, &access.Database{Config: c}
}

var placeholder = regexp.MustCompile(`\{[^}]*\}`)

// request fills a pattern with objects that exist on the node.
func request(pattern string) (method, path string, form map[string]string) {
	method, path, _ = strings.Cut(pattern, " ")
	for name, value := range map[string]string{
		"node": "n1", "vmid": "100", "storage": "nas", "userid": "joe@pve", "tokenid": "ci", "sid": "vm:100",
	} {
		path = strings.ReplaceAll(path, "{"+name+"}", value)
	}
	form = map[string]map[string]string{
		"POST /nodes/{node}/qemu/{vmid}/monitor": {"command": "info"}, "POST /access/users": {"userid": "new@pve"},
		"PUT /access/acl":      {"path": "/vms/100"},
		"PUT /access/password": {"userid": "joe@pve"}, "POST /pools": {"poolid": "p1"}, "PUT /pools": {"poolid": "p1"},
		"DELETE /pools":           {"poolid": "p1"},
		"POST /nodes/{node}/qemu": {"vmid": "200"}, "POST /nodes/{node}/lxc": {"vmid": "200"},
	}[pattern]
	return method, placeholder.ReplaceAllString(path, "x1"), form
}

// grants evaluates a check of the schema. It is independent of core/access, so that each finds the other's mistakes.
func grants(t *testing.T, check []any, form map[string]string, has func(any) bool) bool {
	t.Helper()
	each := func(part any) bool { return grants(t, part.([]any), form, has) }
	switch check[0] {
	case "and":
		return !slices.ContainsFunc(check[1:], func(part any) bool { return !each(part) })
	case "or":
		return slices.ContainsFunc(check[1:], each)
	case "perm":
		privileges, options := check[2].([]any), check[3:]
		if i := slices.Index(options, any("require_param")); i >= 0 && form[options[i+1].(string)] == "" {
			return false
		}
		if slices.Contains(options, any("any")) {
			return slices.ContainsFunc(privileges, has)
		}
		return !slices.ContainsFunc(privileges, func(p any) bool { return !has(p) })
	case "userid-param": // no test user is "self"
		return has(check[1])
	case "userid-group":
		return slices.ContainsFunc(check[1].([]any), has)
	case "perm-modify": // of a guest
		return has("Permissions.Modify") || has("VM.Allocate")
	}
	t.Fatalf("unknown check %v", check)
	return false
}

// isAllowed reports whether p may send a request, according to the schema and to Sauh's own checks.
func isAllowed(t *testing.T, required server.Requirement, form map[string]string, p testUser) bool {
	t.Helper()
	has := func(privilege any) bool {
		return slices.ContainsFunc(p.has, func(h string) bool { return any(h) == privilege })
	}
	for _, privilege := range required.Own {
		if privilege != server.LoggedIn && !has(privilege) {
			return false
		}
	}
	if required.Schema == "" {
		return true
	}
	var schema *struct {
		User  string
		Check []any
	}
	if err := json.Unmarshal([]byte(required.Schema), &schema); err != nil {
		t.Fatal(err)
	}
	switch {
	case schema == nil:
		return false
	case schema.User != "":
		return true
	}
	return grants(t, schema.Check, form, has)
}

// callRoute sends a request for a route as a user named by a member, or unauthenticated for "".
func callRoute(srv http.Handler, user, pattern string) *httptest.ResponseRecorder {
	method, path, form := request(pattern)
	body := ""
	for name, value := range form {
		body += "&" + name + "=" + value
	}
	target := api.Prefix + path
	if method == http.MethodGet || method == http.MethodDelete {
		target, body = target+"?"+body, ""
	}
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	r.TLS = &tls.ConnectionState{}
	if user != "" {
		r.TLS.VerifiedChains = [][]*x509.Certificate{{}}
		r.Header.Set("Sauh-User", user)
	}
	w := httptest.NewRecorder()
	srv.ServeHTTP(w, r)
	return w
}

// Every route is called without authentication and as each of matrixUsers.
func TestEveryRouteEnforcesItsPrivileges(t *testing.T) {
	t.Run("privileges that the route names", func(t *testing.T) { callEveryRoute(t, true) })
	t.Run("other privileges", func(t *testing.T) {
		testutil.Slow(t, "sends a request for every pair of route and privilege")
		callEveryRoute(t, false)
	})
}

// newMatrixNode has a proxy, which keeps it from contacting a certificate authority.
func newMatrixNode(t *testing.T) *demotest.Node {
	n := demotest.New(t)
	n.PlanOnly = true
	n.EndEvents()
	proxy := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(proxy.Close)
	n.Put(state.DatacenterKey, "http_proxy: "+proxy.URL+"\n")
	// A request without parameters would delete a missing file, and the in-memory test store would not notify the
	// node's cache of that.
	for _, key := range []string{state.ClusterFirewallKey, state.NodeFirewallKey("n1"), state.GuestFirewallKey(100)} {
		n.Put(key, "[OPTIONS]\nenable: 0\n")
	}
	return n
}

// callEveryRoute sends each route's request as the users whom it concerns, or as all others. The permitted requests
// come last, so that none of their tasks runs while the others must change nothing.
func callEveryRoute(t *testing.T, concerned bool) {
	n := newMatrixNode(t)
	users, db := matrixUsers(t)
	backend := n.Backend
	backend.Access = readOnlyAccess{backend.Access, db}
	srv, before := server.New(backend, server.Options{}), n.Fingerprint()
	var permitted []func()
	for pattern, required := range server.RequirementsByRoute() {
		if got := callRoute(srv, "", pattern).Code; got != http.StatusUnauthorized &&
			required.Schema != `{"user":"world"}` {
			t.Errorf("%s returns %d without authentication", pattern, got)
		}
		_, _, form := request(pattern)
		for _, p := range users {
			switch {
			case p.concerns(required) != concerned:
			case isAllowed(t, required, form, p):
				permitted = append(permitted, func() {
					if got := callRoute(srv, p.name, pattern); got.Code == http.StatusForbidden &&
						!required.Conditional {
						t.Errorf("%s refuses %s, who has %q: %s", pattern, p.name, p.has, got.Body)
					}
				})
			default:
				if got := callRoute(srv, p.name, pattern); got.Code != http.StatusForbidden {
					t.Errorf("%s as %s: status %d with the privileges %q", pattern, p.name, got.Code, p.has)
				}
			}
		}
		if after := n.Fingerprint(); after != before {
			t.Errorf("%s changes something although it refuses the request", pattern)
			before = after
		}
	}
	for _, send := range permitted {
		send()
	}
}
