// As in cmd/sauh, for Samba's certificate.
//go:debug x509negativeserial=1

package realmsync_test

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/realmsync"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/directory/directorytest"
	"sauh.dev/sauh/internal/api/rest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/clitest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const base = directorytest.BaseDN

func person(uid string) string {
	return fmt.Sprintf("dn: uid=%s,%s\nobjectClass: inetOrgPerson\nuid: %[1]s\ncn: %[1]s\nsn: Lovelace\n"+
		"mail: someone@example.test\nuserPassword: secret of %[1]s", uid, base)
}

func group(name string, uids ...string) string {
	entry := fmt.Sprintf("dn: cn=%s,%s\nobjectClass: groupOfNames\ncn: %[1]s", name, base)
	for _, uid := range uids {
		entry += "\nmember: UID=" + uid + ", " + base
	}
	return entry
}

type fixture struct {
	*agenttest.Node
	*directorytest.Server
	t *testing.T
}

// newFixture returns a node with the realm corp, whose directory has ada and bob in the group ops.
func newFixture(t *testing.T) fixture {
	s := fixture{agenttest.NewNode(t), directorytest.StartOpenLDAP(t), t}
	s.Add(t, person("ada"), person("bob"), group("ops", "ada", "bob"),
		"dn: cn=reader,"+base+"\nobjectClass: person\ncn: reader\nsn: reader\nuserPassword: "+clitest.Stdin)
	s.run(`sauh realm add corp --type ldap --server1 127.0.0.1 --port ` + s.TLSPort +
		` --mode ldaps --verify --capath ` +
		s.CAFile + ` --base-dn ` + base + ` --user-attr uid --bind-dn cn=reader,` + base +
		` --password-stdin --check-connection => \Arealm corp added`)
	return s
}

func (s fixture) run(table string) {
	s.t.Helper()
	clitest.Run(s.t, s.Member.Backend, table)
}

// login returns the user as whom the login has succeeded, or "".
func (s fixture) login(user, password string) string {
	form := url.Values{"username": {user}, "password": {password}}.Encode()
	r := httptest.NewRequestWithContext(s.t.Context(), http.MethodPost, "/api2/json/access/ticket",
		strings.NewReader(form))
	w := httptest.NewRecorder()
	server.New(s.Member.Backend, server.Options{}).ServeHTTP(w, r) // a new server has counted no failed logins
	var response struct{ Data struct{ Username string } }
	testutil.Must(s.t, json.Unmarshal(w.Body.Bytes(), &response))
	return response.Data.Username
}

func (s fixture) wantLogins(cases ...[3]string) {
	s.t.Helper()
	for _, c := range cases {
		if got := s.login(c[0], c[1]); got != c[2] {
			s.t.Errorf("%q with password %q is logged in as %q, want %q", c[0], c[1], got, c[2])
		}
	}
}

func TestUsersOfOpenLDAPLogInAfterASync(t *testing.T) {
	s := newFixture(t)
	s.wantLogins([3]string{"ada@corp", "secret of ada", ""})
	s.run(`
sauh realm sync corp --dry-run => added user 'ada@corp'.*nothing was changed
! sauh api get /access/users/ada@corp => no such user
sauh realm sync corp => read 2 users and 1 groups.*added 'bob@corp' to group 'ops-corp'
sauh api get /access/users/ada@corp => "email": "someone@example.test".*"ops-corp".*"lastname": "Lovelace"
sauh realm sync corp => \Aread 2 users and 1 groups from the directory\nrealm 'corp' is synchronized\n\z
sauh user add a*@corp
sauh user add ada)(uid=ada@corp
! sauh user passwd ada@corp --password-stdin`)
	s.wantLogins(
		[3]string{"ada@corp", "secret of ada", "ada@corp"}, [3]string{"ada@corp", "secret of bob", ""},
		[3]string{"ada@corp", "", ""}, [3]string{"ADA@corp", "secret of ada", ""},
		[3]string{"a*@corp", "secret of ada", ""}, [3]string{"ada)(uid=ada@corp", "secret of ada", ""},
	)
	s.run(`sauh realm set corp --case-sensitive=false --mode ldap+starttls --port ` + s.Port + ` --check-connection
sauh realm set corp --server1 127.0.0.2 --server2 127.0.0.1
pveum user modify bob@corp --enable 0`)
	s.wantLogins([3]string{"ADA@corp", "secret of ada", "ada@corp"}, [3]string{"bob@corp", "secret of bob", ""})

	const realms = model.ConfigPrefix + "domains.cfg"
	s.Put(realms, strings.Replace(s.Get(realms), "ldap: corp\n", "ldap: corp\n\ttfa type=oath\n", 1))
	s.wantLogins([3]string{"ada@corp", "secret of ada", ""})
}

func TestWrongSettingsAreRefusedWithARemedy(t *testing.T) {
	s := newFixture(t)
	before := s.Get(model.ConfigPrefix + "domains.cfg")
	s.run(`
! sauh realm add two --type ldap --server1 a --user-attr uid => base_dn: is required
! sauh realm add two --server1 a => needs --type ldap
! sauh realm add two --type ad --server1 a => domain: is required
! sauh realm set corp --domain a => has no such option
! sauh realm set corp --user-attr uid)(cn => user_attr: invalid name
! sauh realm set corp --filter (uid=a => filter: invalid search filter
! sauh realm set corp --filter (uid=a))(uid=* => filter: invalid search filter
! sauh realm set corp --base-dn example.test => base_dn: invalid distinguished name
! sauh realm set corp --sync-attributes phone=mobile => unknown property 'phone'
! sauh realm set corp --sync-defaults-options scope=all => unknown scope
! sauh realm set corp --capath ca.pem => must be an absolute path
! sauh realm set corp --check-connection --capath /dev/null => has no PEM certificate
! sauh realm set corp --check-connection --delete capath => set capath
! sauh realm set corp --check-connection --delete capath --mode ldap+starttls --port ` + s.Port + ` => set capath
! sauh realm set corp --check-connection --port ` + s.Port + ` => check mode and port
! sauh realm set corp --check-connection --bind-dn uid=ada,` + base + ` => check bind_dn and its password
! sauh realm set corp --check-connection --delete password => bind_dn has no password
! sauh realm set corp --check-connection --base-dn ou=nobody,` + base + ` => check base_dn
! sauh realm sync pam => realm 'pam' is of type pam, which does not support user sync
! sauh realm sync other => domain 'other' does not exist
! sauh realm sync corp --scope all => scope`)
	if after := s.Get(model.ConfigPrefix + "domains.cfg"); after != before {
		t.Errorf("domains.cfg has changed:\n%s", after)
	}
	s.run(`sauh realm set corp --verify=false => certificate is not verified`)
}

func TestConnectionsAreEncryptedAndVerifiedByDefault(t *testing.T) {
	s := newFixture(t)
	plain := directorytest.StartOpenLDAPWithoutTLS(t)
	plain.Add(t, person("ada"))
	const common = "\tserver1 127.0.0.1\n\tbase_dn " + base + "\n\tuser_attr uid\n\tport "
	// Sauh 0.2.0 stored these realms without encryption or verification.
	s.Put(model.ConfigPrefix+"domains.cfg", "ldap: old\n"+common+s.Port+"\n\nldap: tls\n"+common+s.TLSPort+
		"\n\tmode ldaps\n\nldap: plain\n"+common+plain.Port+"\n")
	s.run(`
sauh realm add cli --type ldap --server1 127.0.0.1 --base-dn ` + base + ` --user-attr uid --port ` + s.Port + `
pveum realm add api --type ldap --server1 127.0.0.1 --base_dn ` + base + ` --user_attr uid --secure 0 --port ` + s.Port)
	for realm, remedy := range map[string]struct{ message, flags string }{
		"old":   {"sauh realm set old --capath FILE", "--capath " + s.CAFile},
		"tls":   {"--verify=false", "--verify=false"},
		"plain": {"sauh realm set plain --mode ldap'", "--mode ldap"},
		"cli":   {"sauh realm set cli --capath FILE", "--capath " + s.CAFile},
		"api":   {"sauh realm set api --capath FILE", "--capath " + s.CAFile},
	} {
		user := "ada@" + realm
		s.run("sauh user add " + user + "\n! sauh realm set " + realm + " --check-connection => " + remedy.message)
		s.wantLogins([3]string{user, "secret of ada", ""})
		s.run("sauh realm set " + realm + " --check-connection " + remedy.flags)
		s.wantLogins([3]string{user, "secret of ada", user})
	}
}

func TestTheBindPasswordIsOnlyInItsFile(t *testing.T) {
	s := newFixture(t)
	var log, responses strings.Builder
	handler := server.New(s.Member.Backend, server.Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	for _, request := range []string{"PUT /corp?password=hush-hush", "GET /corp", "GET "} {
		method, path, _ := strings.Cut(request, " ")
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(rest.WithLocal(t.Context()), method,
			"/api2/json/access/domains"+path, nil))
		responses.WriteString(w.Body.String())
	}
	const file = model.ConfigPrefix + "priv/realm/corp.pw"
	public := log.String() + responses.String() + s.Get(model.ConfigPrefix+"domains.cfg")
	if strings.Contains(public, "hush") || !strings.Contains(public, "hidden=password") ||
		s.Get(file) != "hush-hush\n" {
		t.Errorf("the file has %q, and visible is:\n%s", s.Get(file), public)
	}
	s.Put(file, clitest.Stdin) // as Proxmox VE's manual sets it
	s.run(`sauh realm sync corp
sauh realm job add nightly --realm corp --schedule daily
sauh realm remove corp => users \(2\) keep their API tokens
! sauh api get /cluster/jobs/realm-sync/nightly => does not exist`)
	if left := s.Get(file); left != "" {
		t.Errorf("the password %q outlives its realm", left)
	}
}

func TestSyncReadsAllPagesOrDeletesNoUser(t *testing.T) {
	s := newFixture(t)
	var many []string
	for i := range 600 {
		many = append(many, person(fmt.Sprint("user", i)))
	}
	s.Add(t, many...)
	s.run(`sauh realm sync corp => read 602 users
sauh token add bob@corp!ci
sauh realm set corp --sync-defaults-options remove-vanished=entry;acl`)
	before := s.Get(state.UserCfgKey)
	s.run(`
sauh realm set corp --filter uid=nobody
! sauh realm sync corp => returned no users
sauh realm set corp --delete filter --group-filter cn=none
! sauh realm sync corp => returned no groups
sauh realm set corp --delete group-filter --group-dn ou=gone,` + base + `
! sauh realm sync corp => No Such Object.*nothing was changed
sauh realm set corp --delete group-dn,bind-dn
! sauh realm sync corp => only a part of the result
sauh realm set corp --bind-dn cn=reader,` + base)
	if s.Get(state.UserCfgKey) != before {
		t.Fatal("a failed sync has changed user.cfg")
	}
	s.Server.Delete(t, "uid=bob,"+base)
	s.run(`sauh realm sync corp --remove-vanished none => 'bob@corp' is not in the directory, but keeps
sauh realm sync corp => removed user 'bob@corp'`)
	if left := s.Get(state.UserCfgKey) + s.Get(model.ConfigPrefix+"priv/token.cfg"); strings.Contains(left, "bob@") {
		t.Error("bob or his token remains")
	}
	before = s.Get(state.UserCfgKey)
	s.Add(t, "dn: ou=branch,"+base+
		"\nobjectClass: referral\nobjectClass: extensibleObject\nou: branch\nref: ldap://127.0.0.2/")
	s.run(`! sauh realm sync corp => refers to another one.*nothing was changed
sauh realm sync corp --remove-vanished none => warning: the server refers`)
	s.Stop()
	s.run(`! sauh realm sync corp => connection refused.*nothing was changed`)
	if s.Get(state.UserCfgKey) != before {
		t.Error("a sync without a server has changed user.cfg")
	}
}

func TestAJobSyncsWhenItIsDue(t *testing.T) {
	s := newFixture(t)
	const backup = "# mine\nvzdump: nightly\n\tschedule 03:00\n\tall 1\n"
	s.Put(model.ConfigPrefix+"jobs.cfg", backup)
	s.run(`
! sauh realm job add nightly --realm corp --schedule hourly => already exists
! sauh realm job add sync --realm pve --schedule hourly => does not support user sync
! sauh realm job add sync --realm corp --schedule often => schedule
! sauh realm job set sync --scope users => does not exist
sauh realm job add sync --realm corp --schedule hourly --comment 'from HR'
sauh realm job set sync --scope users
sauh realm job list -o json => "schedule": "hourly".*"comment": "from HR".*"scope": "users".*"next-run"`)
	now := time.Now()
	stepAfter := func(d time.Duration) (tasks int) {
		now = now.Add(d)
		testutil.Must(t, s.Member.RealmSync.Step(t.Context(), now))
		s.WaitForTasks()
		s.Sync()
		return len(testutil.Value(s.Agent.Tasks.ListTasks(t.Context()))(t))
	}
	if got := fmt.Sprint(stepAfter(0), stepAfter(5*time.Hour), stepAfter(0)); got != "0 1 1" {
		t.Errorf("tasks: %s", got)
	}
	if users := s.Get(state.UserCfgKey); !strings.Contains(users, "ada@corp") || strings.Contains(users, "ops-corp") {
		t.Errorf("user.cfg:\n%s", users)
	}
	s.Stop()
	stepAfter(time.Hour)
	s.run("sauh realm job list => connection refused\nsauh realm job set sync --enabled=false")
	if tasks := stepAfter(time.Hour); tasks != 2 || s.Get(realmsync.RunPrefix+"sync") != "" {
		t.Errorf("a disabled job has run or kept its record: %d tasks", tasks)
	}
	s.run("sauh realm job remove sync")
	if got := s.Get(model.ConfigPrefix + "jobs.cfg"); strings.TrimSpace(got) != strings.TrimSpace(backup) {
		t.Errorf("jobs.cfg:\n%s", got)
	}
}

func TestUsersOfActiveDirectoryLogInAfterASync(t *testing.T) {
	testutil.Slow(t, "provisions a Samba domain")
	s := fixture{agenttest.NewNode(t), directorytest.StartSamba(t), t}
	const password = "Secret-0f-ada"
	var quoted strings.Builder // in UTF-16
	for _, c := range []byte(`"` + password + `"`) {
		quoted.Write([]byte{c, 0})
	}
	user := func(name, cn, control string) string {
		return "dn: cn=" + cn + ",cn=Users," + base + "\nobjectClass: user\nsAMAccountName: " + name +
			"\ngivenName: Ada\nunicodePwd: " + quoted.String() + "\nuserAccountControl: " + control
	}
	s.Add(t, user("ada", `Lovelace\, Ada`, "512"), user("left", "left", "514"),
		"dn: cn=ops,cn=Users,"+base+"\nobjectClass: group\nsAMAccountName: ops\nmember: cn=Lovelace\\, Ada,cn=Users,"+
			base)
	s.run(`
sauh realm add office --type ad --domain example.test --server1 ` + s.Host + ` --case-sensitive=false --mode ldap
! sauh realm sync office => set bind_dn
pveum realm modify office --bind_dn ada@example.test --password ` + password + `
! sauh realm sync office => requires encryption
sauh realm set office --delete mode --capath ` + s.CAFile + ` --check-connection
sauh realm sync office => added 'ada@office' to group 'ops-office'
sauh api get /access/users/ada@office => "firstname": "Ada"
! sauh api get /access/users/DC$@office => no such user
sauh realm set office --mode ldaps`)
	s.wantLogins([3]string{"Ada@office", password, "ada@office"}, [3]string{"ada@office", "wrong", ""},
		[3]string{"ada@office", "", ""}, [3]string{"left@office", password, ""})
	s.run("pveum realm modify office --bind_dn " + s.Admin + " --password " + directorytest.AdminPassword)
	check, dn, token := s.checker(), `cn=Lovelace\, Ada,cn=Users,`+base, s.token("ada@office!ci")
	for _, c := range [][3]string{{"userAccountControl", "514", "512"}, {"accountExpires", "130000000000000000", "0"}} {
		ada := s.ticket("ada@office", password)
		check("a login", "200 200", ada, token)
		s.Replace(t, dn, c[0], c[1])
		check("a change of "+c[0], "401 401", ada, token)
		s.Replace(t, dn, c[0], c[2])
		check("its reversal", "401 200", ada, token)
	}
	if s.Member.Sessions.Revocations().Directory["ada@office"].PasswordChanged == 0 {
		t.Error("the time of the password change is not read")
	}
	s.run(`sauh realm set office --filter (!(userAccountControl:1.2.840.113556.1.4.803:=2))
sauh realm sync office --remove-vanished entry => removed user 'left@office'`)
}
