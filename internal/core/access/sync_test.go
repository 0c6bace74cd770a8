package access_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

const syncedConfig = `user:Ada@corp:1:0:Ada:Old:ada@example.com:mine::
user:bob@corp:1:0::::::
token:bob@corp!ci:0:0::
user:joe@pve:1:0::::::
group:ops-corp:Ada@corp,bob@corp,joe@pve::
group:old-corp:Ada@corp::
group:local:bob@corp::
acl:1:/:bob@corp,@old-corp,@local:PVEAuditor:
`

func TestSyncChanges(t *testing.T) {
	listing := access.Listing{
		Users: []access.DirectoryUser{
			{Name: "ada", Properties: map[string]string{"lastname": "New: a\nb", "email": "a:b", "expire": "x"}},
			{Name: "eve"},
			{Name: "twin"},
			{Name: "Twin"},
			{Name: "a:b"},
		},
		Groups: []access.DirectoryGroup{
			{Name: "ops", Members: []string{"ADA", "eve", "twin", "bob"}},
			{Name: "Domain Users"},
			{Name: "double", Members: []string{"eve"}},
			{Name: "double"},
		},
	}
	const ada, eve, local = "user:Ada@corp:1:0:Ada:New%3A a%0Ab:ada@example.com:mine::", "user:eve@corp:1:0::::::",
		"group:local:bob@corp::"
	const ops, old, bob = "group:ops-corp:Ada@corp,eve@corp,joe@pve::", "group:old-corp:Ada@corp::",
		"user:bob@corp:1:0::::::|token:bob@corp!ci:0:0::"
	const acl, localACL = "acl:1:/:@local,@old-corp,bob@corp:PVEAuditor:", "acl:1:/:@local:PVEAuditor:"
	for options, want := range map[string][]string{
		"scope=both":            {ada, bob, eve, local, old, ops, acl},
		"remove-vanished=acl":   {ada, bob, eve, local, old, ops, localACL},
		"remove-vanished=entry": {ada, eve, "group:local:::", ops, localACL},
		"remove-vanished=properties": {
			"user:Ada@corp:1:0::New%3A a%0Ab:ada@example.com:::", bob, eve, local, old, ops, acl,
		},
		"enable-new=0": {ada, bob, "user:eve@corp:0:0::::::", local, old, ops, acl},
		"scope=users":  {ada, bob, eve, local, old, "group:ops-corp:Ada@corp,bob@corp,joe@pve::", acl},
		"scope=groups": {
			"user:Ada@corp:1:0:Ada:Old:ada@example.com:mine::", bob, local, old,
			"group:ops-corp:Ada@corp,joe@pve::", acl,
		},
	} {
		key, value, _ := strings.Cut(options, "=")
		b := testutil.Value(access.ReadDatabase(map[string][]byte{access.UsersFile: []byte(syncedConfig)}))(t)
		o := testutil.Value(access.ParseSyncOptions(map[string]string{key: value}, nil))(t)
		testutil.Value(b.Sync(access.Directory{Realm: "corp"}, listing, o))(t)
		var got []string
		for line := range strings.Lines(string(b.Config.Print())) {
			if line != "\n" && !strings.HasPrefix(line, "user:joe@") && !strings.HasPrefix(line, "user:root@") {
				got = append(got, strings.TrimSpace(line))
			}
		}
		if diff := cmp.Diff(strings.Split(strings.Join(want, "|"), "|"), got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", options, diff)
		}
	}
}

func TestDuplicateGroupLosesMembersButGainsNone(t *testing.T) {
	b := testutil.Value(access.ReadDatabase(map[string][]byte{access.UsersFile: []byte(syncedConfig)}))(t)
	testutil.Value(b.Sync(access.Directory{Realm: "corp"}, access.Listing{
		Users: []access.DirectoryUser{{Name: "ada"}, {Name: "bob"}, {Name: "eve"}},
		Groups: []access.DirectoryGroup{
			{Name: "ops", Members: []string{"ada"}}, {Name: "ops", Members: []string{"eve"}},
		},
	}, access.SyncOptions{Users: true, Groups: true}))(t)
	if got := string(b.Config.Print()); !strings.Contains(got, "group:ops-corp:Ada@corp,joe@pve::") {
		t.Errorf("user.cfg is\n%s", got)
	}
}

func TestProxmoxVERealmLoadsItsBindPassword(t *testing.T) {
	const realm = "ldap: corp\n\tbase_dn dc=example\n\tserver1 ::1\n\tsecure\n\tuser_attr uid\n" +
		"\tsync-defaults-options full=1\n"
	b := testutil.Value(access.ReadDatabase(map[string][]byte{
		access.RealmsFile: []byte(realm), access.BindPasswordFile("corp"): []byte(" hush \r\n"),
	}))(t)
	d := testutil.Value(testutil.Value(b.Realms.Realm("corp"))(t).Directory())(t)
	if d.Password != " hush " || d.Mode != access.ModeTLS || d.Servers[0] != "[::1]:636" || b.Realms.Ignored() != nil {
		t.Errorf("got %+v, %v", d, b.Realms.Ignored())
	}
	if o := testutil.Value(access.ParseSyncOptions(nil, d.SyncDefaults))(t); !o.RemoveEntries || o.RemoveACL {
		t.Errorf("full=1 is read as %+v", o)
	}
	if o := testutil.Value(access.ParseSyncOptions(map[string]string{"remove-vanished": "none"},
		d.SyncDefaults))(t); o.RemoveEntries {
		t.Error("the realm's default overrides the request")
	}
}
