package access_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
)

const officeConfig = `user:boss@pve:1:
user:clerk@pve:1:
user:guest@pve:1:
user:temp@pve:1:
token:boss@pve!t1:0:0:
group:staff:clerk@pve,temp@pve:
group:others:guest@pve:
acl:1:/access/groups/staff:boss@pve:PVEUserAdmin:
acl:1:/access/realm/pve:boss@pve:PVEUserAdmin:
acl:1:/vms/100:clerk@pve:PVEVMAdmin:
acl:1:/pool/p:clerk@pve:PVEVMUser:
pool:p:::
`

func TestAllowEvaluatesSchemaPermissionChecks(t *testing.T) {
	c := parse(t, officeConfig)
	const (
		self    = `{"check":["or",["userid-param","self"],["userid-group",["User.Modify"]]]}`
		newUser = `{"check":["and",["userid-param","Realm.AllocateUser"],["userid-group",["User.Modify"],` +
			`"groups_param","create"]]}`
		update   = `{"check":["userid-group",["User.Modify"],"groups_param","update"]}`
		onVM     = `{"check":["perm","/vms/{vmid}",["VM.Audit","VM.Config.Disk"]]}`
		anyOnVM  = `{"check":["perm","/vms/{vmid}",["Sys.Modify","VM.Config.Disk"],"any",1]}`
		withPool = `{"check":["perm","/pool/{pool}",["VM.Audit"],"require_param","pool"]}`
		modify   = `{"check":["perm-modify","{path}"]}`
	)
	for _, tc := range []struct{ who, check, params, want string }{
		{"", `{"user":"world"}`, "", ""},
		{"", `{"user":"all"}`, "", "user != null"},
		{"guest@pve", `{"user":"all"}`, "", ""},
		{"guest@pve", `null`, "", "user != root@pam"},
		{"root@pam", `null`, "", ""},
		{"root@pam", onVM, "vmid=1", ""},
		{"clerk@pve", onVM, "vmid=100", ""},
		{"clerk@pve", onVM, "vmid=101", "/vms/101, VM.Audit"},
		{"clerk@pve", anyOnVM, "vmid=100", ""},
		{"clerk@pve", anyOnVM, "vmid=101", "/vms/101, Sys.Modify|VM.Config.Disk"},
		{"clerk@pve", onVM, "", "/vms, VM.Audit"},
		{"clerk@pve", withPool, "pool=p", ""},
		{"clerk@pve", withPool, "", "(/pool/{pool}, VM.Audit with the parameter 'pool')"},
		{"clerk@pve", self, "userid=clerk@pve", ""},
		{
			"clerk@pve", self, "userid=guest@pve",
			"(user != guest@pve; or /access/groups or a group of that user, User.Modify)",
		},
		{
			"clerk@pve", self, "userid=none@pve",
			"(user != none@pve; or /access/groups or a group of that user, User.Modify)",
		},
		{"boss@pve!t1", self, "userid=boss@pve", "Permission check failed"},
		{"boss@pve", self, "userid=temp@pve", ""},
		{"boss@pve", self, "userid=guest@pve", "Permission check failed"},
		{"boss@pve", newUser, "userid=new@pve groups=staff", ""},
		{"boss@pve", newUser, "userid=new@pve groups=staff,others", "/access/groups/others, User.Modify"},
		{"boss@pve", newUser, "userid=new@pve", "/access/groups, User.Modify"},
		{"boss@pve", newUser, "userid=new@pam groups=staff", "/access/realm/pam, Realm.AllocateUser"},
		{"boss@pve", newUser, "userid=new groups=staff", "valid user name"},
		{"boss@pve", update, "userid=clerk@pve groups=staff", ""},
		{"boss@pve", update, "userid=guest@pve groups=staff", "Permission check failed"},
		{"boss@pve", update, "userid=nobody@pve groups=staff", "no such user ('nobody@pve')"},
		{"clerk@pve", modify, "path=/vms/100", ""},
		{"clerk@pve", modify, "path=/", "/, Permissions.Modify"},
		{"clerk@pve", modify, "path=/v?", "Permission check failed"},
	} {
		check, err := access.ParseCheck([]byte(tc.check))
		if err != nil {
			t.Fatal(err)
		}
		params := map[string]string{}
		for p := range strings.FieldsSeq(tc.params) {
			k, v, _ := strings.Cut(p, "=")
			params[k] = v
		}
		var r *access.Privileges
		if tc.who != "" {
			r = c.Privileges(tc.who)
		}
		err = access.Allow(check, r, params)
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s, %s, %s: got %v, want %q", tc.who, tc.check, tc.params, err, tc.want)
		}
	}
}

func TestAnUnknownCheckIsAnError(t *testing.T) {
	for _, text := range []string{
		`{"check":["moon","/"]}`, `{"check":["perm"]}`, `{"check":["perm","/"]}`,
		`{"check":["perm","/",["VM.Audit"],"unless",1]}`, `{"check":["and",["or"]]}`,
		`{"check":["userid-param","other"]}`, `{"check":1}`, `[]`,
	} {
		if c, err := access.ParseCheck([]byte(text)); err == nil {
			t.Errorf("%s was read as %#v", text, c)
		}
	}
}

func TestCallerCannotGrantMoreThanOwnPrivileges(t *testing.T) {
	grant := func(subject, path, role string, propagate, remove bool) (*access.Config, error) {
		c := parse(t, officeConfig)
		return c, c.Grant(c.Privileges(subject), access.ACLChange{
			Path: path, Users: []string{"guest@pve"}, Roles: []string{role}, Propagate: propagate, Remove: remove,
		})
	}
	for _, tc := range []struct {
		who, path, role string
		want            string
	}{
		{"clerk@pve", "/vms/100", "PVEVMUser", ""},
		{"clerk@pve", "/vms/100", "PVEAdmin", "superset of privileges"},
		{"clerk@pve", "/vms/100", "NoAccess", "requires 'Permissions.Modify'"},
		{"clerk@pve", "/vms/100", "Nothing", "role 'Nothing' does not exist"},
		{"root@pam", "/vms/100", "Administrator", ""},
		{"root@pam", "/moon", "Administrator", "invalid ACL path '/moon'"},
	} {
		c, err := grant(tc.who, tc.path, tc.role, true, false)
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%+v: got %v", tc, err)
		}
		if _, has := c.Privileges("guest@pve").On("/vms/100")["VM.Audit"]; has != (tc.want == "") {
			t.Errorf("%+v: granted %v", tc, has)
		}
	}
	c, err := grant("root@pam", "/", "PVEAuditor", true, false)
	if err != nil || !c.Privileges("guest@pve").Has("/vms/7", "VM.Audit") {
		t.Fatalf("not granted: %v", err)
	}
	before := parse(t, officeConfig).Print()
	if err := c.Grant(c.Privileges(access.Root), access.ACLChange{
		Path: "/", Users: []string{"guest@pve"}, Roles: []string{"PVEAuditor"}, Remove: true,
	}); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(string(before), string(c.Print())); diff != "" {
		t.Errorf("revoking leaves an entry:\n%s", diff)
	}
}

func TestRecreatedNameInheritsNothing(t *testing.T) {
	c := parse(t,
		officeConfig+"acl:1:/vms:@staff:PVEVMUser:\nrole:R:VM.Audit:\nacl:1:/:@others:R:\nacl:1:/:boss@pve!t1:R:\n")
	for _, err := range []error{
		c.RemoveUser("boss@pve"), c.RemoveUser("clerk@pve"), c.RemoveGroup("staff"), c.RemoveRole("R"),
		c.RemovePool("p"),
	} {
		if err != nil {
			t.Fatal(err)
		}
	}
	if diff := cmp.Diff("user:guest@pve:1:0::::::\nuser:root@pam:1:0::::::\nuser:temp@pve:1:0::::::\n\n"+
		"group:others:guest@pve::\n\n\n\n", string(c.Print())); diff != "" {
		t.Error(diff)
	}
}

func TestErrorsUseProxmoxVEMessages(t *testing.T) {
	for want, f := range map[string]func(*access.Config) error{
		"user 'boss@pve' already exists": func(c *access.Config) error {
			return c.AddUser("boss@pve", access.User{}, nil)
		},
		"no such group 'x'": func(c *access.Config) error {
			return c.AddUser("n@pve", access.User{}, []string{"x"})
		},
		"email": func(c *access.Config) error {
			return c.AddUser("n@pve", access.User{Email: "a:1:b\nuser:x@pve"}, nil)
		},
		"no such user ('x@pve')":     func(c *access.Config) error { return c.RemoveUser("x@pve") },
		"root@pam cannot be deleted": func(c *access.Config) error { return c.RemoveUser("root@pam") },
		"Token already exists.": func(c *access.Config) error {
			return c.AddToken("boss@pve!t1", access.Token{})
		},
		"no such token 'xx' for user 'boss@pve'": func(c *access.Config) error { return c.RemoveToken("boss@pve!xx") },
		"delete group failed: group 'x' does":    func(c *access.Config) error { return c.RemoveGroup("x") },
		"group 'staff' already exists":           func(c *access.Config) error { return c.AddGroup("staff", "") },
		"role 'PVEAdmin' cannot be modified": func(c *access.Config) error {
			return c.SetRole("PVEAdmin", nil, false, false)
		},
		"role 'PVEAdmin' already exists": func(c *access.Config) error {
			return c.SetRole("PVEAdmin", nil, true, false)
		},
		"role 'PVEAdmin' can not be deleted": func(c *access.Config) error { return c.RemoveRole("PVEAdmin") },
		"invalid privilege 'VM.Fly'": func(c *access.Config) error {
			return c.SetRole("r", []string{"VM.Fly"}, true, false)
		},
		"pool 'x' does not exist":  func(c *access.Config) error { return c.RemovePool("x") },
		"parent 'x' of pool 'x/y'": func(c *access.Config) error { return c.AddPool("x/y", "") },
		"pool 'p' already exists":  func(c *access.Config) error { return c.AddPool("p", "") },
		"is not empty (contains pool 'p/q')": func(c *access.Config) error {
			return errors.Join(c.AddPool("p/q", ""), c.RemovePool("p"))
		},
		"pool 'p' is not empty (contains VM 100)": func(c *access.Config) error {
			return errors.Join(c.AddToPool("p", []model.VMID{100}, nil, false), c.RemovePool("p"))
		},
		"VM 100 belongs already to pool 'p'": func(c *access.Config) error {
			return errors.Join(c.AddPool("q", ""), c.AddToPool("p", []model.VMID{100}, nil, false),
				c.AddToPool("q", []model.VMID{100}, nil, false))
		},
		"VM 100 is not a pool member": func(c *access.Config) error {
			return errors.Join(c.AddPool("q", ""), c.AddToPool("p", []model.VMID{100}, nil, false),
				c.AddToPool("q", []model.VMID{100}, []string{"nas"}, true),
				c.RemoveFromPool("q", nil, []string{"nas"}), c.RemoveFromPool("p", []model.VMID{100}, nil))
		},
	} {
		if err := f(parse(t, officeConfig)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestForgetStorageRemovesPermissions(t *testing.T) {
	c := parse(t,
		officeConfig+
			"acl:1:/storage/nas:clerk@pve:PVEDatastoreUser:\nacl:1:/storage/nas2:clerk@pve:PVEDatastoreUser:\n")
	both := []string{"nas", "nas2"}
	if err := errors.Join(c.AddPool("q", ""), c.AddToPool("p", nil, both, false),
		c.AddToPool("q", nil, both, false)); err != nil {
		t.Fatal(err)
	}
	if !c.ForgetStorage("nas") || c.ForgetStorage("nas") || len(c.Privileges("clerk@pve").On("/storage/nas")) > 0 {
		t.Error("a permission remains")
	}
	if len(c.Privileges("clerk@pve").On("/storage/nas2")) == 0 || !c.Pools["p"].Storages["nas2"] ||
		!c.Pools["q"].Storages["nas2"] {
		t.Error("another storage's permissions were removed too")
	}
}

func TestForgetGuestRemovesPermissions(t *testing.T) {
	c := parse(t, officeConfig)
	if err := c.AddToPool("p", []model.VMID{100}, nil, false); err != nil {
		t.Fatal(err)
	}
	if !c.ForgetGuest(100) || c.ForgetGuest(100) || c.PoolOf(100) != "" ||
		len(c.Privileges("clerk@pve").On("/vms/100")) > 0 {
		t.Error("a permission remains")
	}
}
