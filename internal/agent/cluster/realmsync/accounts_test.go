package realmsync_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

// ticket logs in, and returns the Authorization header.
func (s fixture) ticket(user, password string) string {
	s.t.Helper()
	form := url.Values{"username": {user}, "password": {password}}.Encode()
	w := httptest.NewRecorder()
	server.New(s.Member.Backend, server.Options{}).ServeHTTP(w,
		httptest.NewRequestWithContext(s.t.Context(), http.MethodPost, "/api2/json/access/ticket",
			strings.NewReader(form)))
	var response struct{ Data struct{ Ticket string } }
	if err := json.Unmarshal(w.Body.Bytes(), &response); err != nil || response.Data.Ticket == "" {
		s.t.Fatalf("%s cannot log in", user)
	}
	return "PVEAuthCookie=" + response.Data.Ticket
}

func (s fixture) token(id string) string {
	testutil.Must(s.t, s.Member.Accounts.UpdateAccessDB(s.t.Context(), func(b *access.Database) error {
		b.Secrets[id] = access.HashToken("secret")
		return b.AddToken(id, access.Token{})
	}))
	return "PVEAPIToken=" + id + "=secret"
}

// checker returns a function that runs the next check of accounts, and compares which credentials work afterwards.
func (s fixture) checker() func(after, want string, credentials ...string) {
	now := time.Now()
	return func(after, want string, credentials ...string) {
		s.t.Helper()
		now = now.Add(time.Minute)
		testutil.Must(s.t, s.Member.RealmSync.CheckAccounts(s.t.Context(), now))
		var got []string
		for _, c := range credentials {
			r := httptest.NewRequestWithContext(s.t.Context(), http.MethodGet, "https://n1/api2/json/version", nil)
			r.Header.Set("Authorization", c)
			w := httptest.NewRecorder()
			server.New(s.Member.Backend, server.Options{}).ServeHTTP(w, r)
			got = append(got, fmt.Sprint(w.Code))
		}
		if strings.Join(got, " ") != want {
			s.t.Errorf("after %s: got %s, want %s", after, got, want)
		}
	}
}

func TestSessionsEndWithTheAccountInOpenLDAP(t *testing.T) {
	s := newFixture(t)
	var many []string
	for i := range 150 { // more than one search
		many = append(many, person(fmt.Sprint("user", i)))
	}
	s.Add(t, many...)
	s.run("sauh realm sync corp")
	check, dn := s.checker(), "uid=ada,"+base
	ada, token, bob := s.ticket("ada@corp", "secret of ada"), s.token("ada@corp!ci"),
		s.ticket("bob@corp", "secret of bob")
	check("no change", "200 200 200", ada, token, bob)
	if disabled := s.Member.Sessions.Revocations().Directory; len(disabled) > 0 {
		t.Errorf("accounts that have not changed are recorded: %v", disabled)
	}

	s.Replace(t, dn, "pwdAccountLockedTime", "20260101000000Z")
	check("a lockout after failed logins", "200 200 200", ada, token, bob)
	s.Replace(t, dn, "pwdAccountLockedTime", "000001010000Z")
	check("a lock", "401 401 200", ada, token, bob)
	s.Replace(t, dn, "pwdAccountLockedTime")
	check("an unlock", "401 200 200", ada, token, bob)

	ada = s.ticket("ada@corp", "secret of ada")
	s.Replace(t, dn, "userPassword", "new")
	check("a password change", "401 200 200", ada, token, bob)
	s.Replace(t, "uid=bob,"+base, "userPassword", "new")
	ada, newBob := s.ticket("ada@corp", "new"), s.ticket("bob@corp", "new")
	check("a password change and a login", "200 401 200", ada, bob, newBob)

	s.Server.Delete(t, dn)
	check("a deletion", "401 401 200", ada, token, newBob)
	s.Stop()
	check("a failure of the server", "401 200", token, newBob)
	if record := s.Get(realmsync.CheckPrefix + "corp"); !strings.Contains(record, "connection refused") {
		t.Errorf("the failure is not recorded: %s", record)
	}
	s.run("sauh realm remove corp")
	if check("the realm's removal", "401", newBob); s.Get(realmsync.CheckPrefix+"corp") != "" {
		t.Error("the record outlives its realm")
	}
}

func TestTheCopiesThatFreeIPAListsBelowCompatAreIgnored(t *testing.T) {
	s := newFixture(t)
	container := func(name, parent string) string {
		return fmt.Sprintf("dn: cn=%s,%s\nobjectClass: organizationalRole\ncn: %[1]s", name, parent)
	}
	for _, tree := range []string{"compat", "accounts"} {
		top := "cn=" + tree + "," + base
		s.Add(t, container(tree, base), container("users", top), container("groups", top),
			strings.Replace(person("eve"), base, "cn=users,"+top, 1),
			strings.Replace(strings.Replace(group("ipa", "eve"), base, "cn=groups,"+top, 1),
				" "+base, "cn=users,"+top, 1))
	}
	s.run("sauh realm sync corp => read 3 users and 2 groups.*added 'eve@corp' to group 'ipa-corp'")
	s.checker()("a login", "200", s.ticket("eve@corp", "secret of eve"))

	s.Add(t, strings.Replace(person("ada"), base, "cn=users,cn=compat,"+base, 1)) // this one is no copy
	s.wantLogins([3]string{"ada@corp", "secret of ada", ""})
}
