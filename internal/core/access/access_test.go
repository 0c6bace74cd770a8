package access_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/schema"
)

// sampleConfig has every kind of line and every way to obtain privileges.
const sampleConfig = `user:ada@pve:1:0:Ada:L%C3%B6f:ada@example.org:one%3A two%25::
token:ada@pve!all:0:0::
token:ada@pve!ci:0:1::
user:ben@pve:1:0::::::
user:cyd@pam:1:0::::::
user:dan@pve:0:0::::::
user:eve@pve:1:1000::::::
user:root@pam:1:0:::root@example.org:::

group:night:ben@pve,cyd@pam::
group:ops:ada@pve,ben@pve:the ones with keys:

pool:shop::100,101:nas,ssd:
pool:shop/web::102:nas:

role:Look:VM.Audit:
role:Power:VM.Audit,VM.PowerMgmt:

acl:1:/pool/shop:cyd@pam:Power:
acl:0:/storage/nas:cyd@pam:PVEDatastoreUser:
acl:1:/vms:@ops:PVEVMUser:
acl:0:/vms/100:ada@pve:Look:
acl:1:/vms/200:@night:NoAccess:
acl:1:/vms/200:ada@pve!ci:Administrator:
acl:1:/vms/200:@ops:Power:
acl:0:/vms/300:ben@pve:Look:
acl:1:/vms/300:ben@pve:Power:
`

func parse(t *testing.T, text string) *access.Config {
	t.Helper()
	c, warnings := access.Parse([]byte(text))
	if len(warnings) > 0 {
		t.Fatalf("warnings: %q", warnings)
	}
	return c
}

func TestUserFileRoundTrips(t *testing.T) {
	got := string(parse(t, sampleConfig).Print())
	want := strings.ReplaceAll(sampleConfig,
		"acl:1:/vms/200:@night:NoAccess:\nacl:1:/vms/200:ada@pve!ci:Administrator:\nacl:1:/vms/200:@ops:Power:\n",
		// sorted by role
		"acl:1:/vms/200:ada@pve!ci:Administrator:\nacl:1:/vms/200:@night:NoAccess:\nacl:1:/vms/200:@ops:Power:\n")
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	c := parse(t, sampleConfig)
	if u := c.Users["ada@pve"]; u.LastName != "Löf" || u.Comment != "one: two%" {
		t.Errorf("got %+v", u)
	}
}

func TestPathPrivilegesMatchProxmoxVE(t *testing.T) {
	c := parse(t, sampleConfig)
	for _, tc := range []struct{ who, path, want string }{
		{"ben@pve", "/", ""},
		{"ben@pve", "/vms/999", "user"},
		{"ada@pve", "/vms/100", "VM.Audit"}, // her own entry replaces the group's
		{"ada@pve", "/vms/100/x", "user"},   // but only on that path, because it does not propagate
		{"ada@pve", "/vms/200", "VM.Audit,VM.PowerMgmt"},
		{"ben@pve", "/vms/200", ""}, // one of his groups has NoAccess
		{"ben@pve", "/vms/300", "VM.Audit,VM.PowerMgmt"},
		{"ben@pve", "//vms//300/", "VM.Audit,VM.PowerMgmt"},
		{"ben@pve", "/vms/30 0", ""},
		{"cyd@pam", "/vms/100", "VM.Audit,VM.PowerMgmt"}, // from the pool
		{"cyd@pam", "/vms/102", "VM.Audit,VM.PowerMgmt"}, // from the parent pool
		{"cyd@pam", "/vms/103", ""},
		{"cyd@pam", "/storage/nas", "Datastore.AllocateSpace,Datastore.Audit,VM.Audit,VM.PowerMgmt"},
		{"ada@pve!all", "/vms/100", "VM.Audit"},
		{"ada@pve!ci", "/vms/100", ""},
		{"ada@pve!ci", "/vms/200", "VM.Audit,VM.PowerMgmt"}, // the intersection
		{"ada@pve!gone", "/vms/200", ""},
		{"root@pam!gone", "/vms/200", ""},
		{"nobody@pve", "/vms/200", ""},
		{"", "/vms/200", ""},
	} {
		got := strings.Join(slices.Sorted(maps.Keys(c.Privileges(tc.who).On(tc.path))), ",")
		if tc.want == "user" {
			tc.want = strings.Join(slices.Sorted(maps.Keys(c.Roles["PVEVMUser"])), ",")
		}
		if got != tc.want {
			t.Errorf("%s on %s: got %q, want %q", tc.who, tc.path, got, tc.want)
		}
	}
	if got := len(c.Privileges(access.Root).On("/anything")); got != len(c.Roles[access.Administrator]) {
		t.Errorf("root has %d privileges", got)
	}
}

// Privileges caches results for the siblings of a path.
func TestPrivilegesDoNotDependOnLookupOrder(t *testing.T) {
	c := parse(t, sampleConfig)
	paths := strings.Fields("/ /vms /vms/999 /vms/100 /vms/101 /vms/102 /vms/200 /vms/201 /vms/300 /vms/301 /storage " +
		"/storage/x /storage/nas /storage/ssd /storage/y /pool/shop /pool/shop/web /pool/x /nodes/n1")
	for id := range strings.FieldsSeq("ada@pve ada@pve!all ada@pve!ci ben@pve cyd@pam eve@pve root@pam nobody@pve") {
		for _, backwards := range []bool{false, true} {
			r := c.Privileges(id)
			for i := range paths {
				path := paths[i]
				if backwards {
					path = paths[len(paths)-1-i]
				}
				if diff := cmp.Diff(c.Privileges(id).On(path), r.On(path)); diff != "" {
					t.Errorf("%s on %s: %s", id, path, diff)
				}
			}
		}
	}
}

func TestPoolNoAccessOverridesMemberRole(t *testing.T) {
	c := parse(t, "user:u@pve:1:\npool:p::100:\nacl:1:/pool/p:u@pve:NoAccess:\nacl:1:/vms/100:u@pve:PVEAdmin:\n"+
		"acl:1:/vms/101:u@pve:PVEAdmin:\n")
	r := c.Privileges("u@pve")
	if r.Has("/vms/100", "VM.Audit") || !r.Has("/vms/101", "VM.Audit") {
		t.Error("the pool's NoAccess does not apply to exactly its members")
	}
}

func TestRootTokenPrivileges(t *testing.T) {
	c := parse(t, "token:root@pam!all:0:0:\ntoken:root@pam!some:0:1:\nacl:1:/vms:root@pam!some:PVEAuditor:\n")
	all, some := c.Privileges("root@pam!all"), c.Privileges("root@pam!some")
	if !all.Has("/", "Sys.Modify") || some.Has("/", "Sys.Modify") || !some.Has("/vms/100", "VM.Audit") ||
		some.Has("/vms/100", "VM.Allocate") {
		t.Error("wrong privileges")
	}
	if err := access.Allow(access.RootOnly{}, all, nil); !errors.Is(err, model.ErrForbidden) {
		t.Errorf("a token passes a root-only check: %v", err)
	}
}

func TestBuiltInRoles(t *testing.T) {
	c := parse(t, "")
	want := map[string]int{
		"Administrator": 47, "NoAccess": 0, "PVEAdmin": 0, "PVEAuditor": 7, "PVEDatastoreAdmin": 4,
		"PVEDatastoreUser": 2, "PVEMappingAdmin": 3,
		"PVEMappingUser": 2, "PVEPoolAdmin": 2, "PVEPoolUser": 1, "PVESDNAdmin": 3, "PVESDNUser": 2, "PVESysAdmin": 3,
		"PVETemplateUser": 2,
		"PVEUserAdmin":    3, "PVEVMAdmin": 23, "PVEVMUser": 10,
	}
	// All except the four root-only Sys privileges, Realm.Allocate, Permissions.Modify and Mapping.Modify.
	want["PVEAdmin"] = want["Administrator"] - 7
	got := map[string]int{}
	for name, privs := range c.Roles {
		got[name] = len(privs)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestInvalidLinesAreSkippedWithWarning(t *testing.T) {
	_, warnings := access.Parse([]byte("# by hand\nuser:no realm:1:\nuser:a@pve:1:soon:\ntoken:x@pve!t:0:\n" +
		"group:a b::\nrole:r:VM.Fly:\nrole:PVEAdmin:Sys.Modify:\n" +
		"pool:a/b/c/d::\npool:p::100,x,100:-:\nacl:1:/vms:b@pve!t,!:NoAccess:\nacl:1:/v s:root@pam:NoAccess:\n" +
		"acl:1:/vms:root@pam:Nothing:\n"))
	got := strings.Join(warnings, "\n")
	for n, want := range strings.Split(
		"by hand|no realm|a@pve|x@pve!t|a b|VM.Fly|PVEAdmin|a/b/c/d|'x'|b@pve!t|/v s|Nothing", "|",
	) {
		if !strings.Contains(got, want) {
			t.Errorf("line %d: %q is not named in\n%s", n+1, want, got)
		}
	}
	if c, _ := access.Parse(
		[]byte("role:PVEAuditor:Sys.Modify:\nuser:a@pve:1:\nacl:1:/:a@pve:PVEAuditor:"),
	); c.Privileges("a@pve").Has("/", "Sys.Modify") {
		t.Error("a line of the file changed a built-in role")
	}
}

func TestMayLogIn(t *testing.T) {
	c := parse(t, sampleConfig+"token:ada@pve!old:5:0::\ntoken:dan@pve!t1:0:0::\n")
	for id, want := range map[string]string{
		"ada@pve": "", "ada@pve!ci": "", "dan@pve": "disabled", "dan@pve!t1": "disabled", "eve@pve": "expired",
		"ada@pve!old": "expired", "x@pve": "no such user", "ada@pve!xx": "no such token",
	} {
		err := c.MayLogIn(id, time.Unix(2000, 0))
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", id, err, want)
		}
	}
}

// Every permission check in the Proxmox VE schema must parse.
func TestEverySchemaPermissionCheckParses(t *testing.T) {
	for _, m := range schema.Load().Methods {
		if _, err := access.ParseCheck([]byte(m.Permissions)); err != nil {
			t.Errorf("%s: %v", m.Name, err)
		}
	}
}

// These characters are separators or are trimmed, so such a name would be read back as another user's.
func TestUserNamesCannotAliasOtherUsers(t *testing.T) {
	for _, name := range []string{
		"x,ada@pve", "x;ada@pve", "x ada@pve", "\u00a0ada@pve", "\u0085ada@pve", "\u2028ada@pve", "\vada@pve",
		"x\nada@pve", "x:ada@pve", "\xffada@pve",
	} {
		c := parse(t, sampleConfig)
		if err := c.AddUser(name, access.User{Enabled: true}, []string{"night"}); !errors.Is(err, model.ErrInvalid) {
			t.Errorf("%q: %v", name, err)
		}
	}
	c := parse(t, sampleConfig)
	if err := c.AddUser("jürgen+x@pve", access.User{}, nil); err != nil ||
		parse(t, string(c.Print())).Users["jürgen+x@pve"] == nil {
		t.Errorf("a valid name: %v", err)
	}
}
