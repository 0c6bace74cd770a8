package access_test

import (
	"slices"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

const ownersConfig = `user:ann@pve:1:
token:ann@pve!all:0:0:
token:ann@pve!none:0:1:
user:bob@pve:1:
user:eve@pve:1:
user:op@pve:1:
user:shy@pve:1:
group:team:ann@pve::
pool:a::100::
acl:1:/:op@pve,shy@pve:PVEVMAdmin:
acl:1:/pool/a:@team:PVEVMAdmin:
acl:1:/vms/100:bob@pve:PVEVMAdmin:
acl:1:/vms/100:shy@pve:NoAccess:
`

func TestFormerOwnersNeedPastAndPresentPermissions(t *testing.T) {
	c, _ := access.Parse([]byte(ownersConfig))
	owners := c.OwnersOf(100)
	c.ForgetGuest(100)
	want := func(o *access.FormerOwners, ids string) {
		t.Helper()
		all := strings.Fields("ann@pve ann@pve!all ann@pve!none bob@pve eve@pve op@pve shy@pve")
		got := slices.DeleteFunc(all, func(id string) bool { return !c.Privileges(id).MayUseFormerBackups(100, o) })
		if !slices.Equal(got, strings.Fields(ids)) {
			t.Errorf("got %v, want %s", got, ids)
		}
	}
	want(&owners, "ann@pve ann@pve!all bob@pve op@pve")
	want(nil, "op@pve shy@pve")
	testutil.Must(t, c.Join("eve@pve", []string{"team"}, true))
	testutil.Must(t, c.Join("ann@pve", nil, false))
	want(&owners, "bob@pve op@pve")
}

func TestDisownKeepsOnlyRestrictions(t *testing.T) {
	c, _ := access.Parse([]byte(ownersConfig + "acl:1:/vms/100:op@pve,@team,ann@pve!none:PVEVMUser:\n"))
	testutil.Must(t, c.RemoveFromPool("a", []model.VMID{100}, nil))
	if got, want := c.Disown(100), []string{"@team", "ann@pve!none", "bob@pve"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for _, id := range []string{"bob@pve", "op@pve", "shy@pve"} {
		if c.Privileges(id).Has("/vms/100", "VM.Allocate") {
			t.Errorf("%s administers the guest", id)
		}
	}
}

func TestNewUserInheritsNothingAfterManualEdit(t *testing.T) {
	b := testutil.Value(access.ReadDatabase(map[string][]byte{
		access.UsersFile:     []byte("group:team:ann@pve::\nacl:1:/:ann@pve,@team:Administrator:\n"),
		access.PasswordsFile: []byte("ann:hash:\n"),
	}))(t)
	testutil.Must(t, b.AddUser("ann@pve", access.User{Enabled: true}, nil))
	if got := b.Privileges("ann@pve").On("/"); len(got) > 0 || b.Password("ann@pve") != "" {
		t.Errorf("privileges %v, password %q", got, b.Password("ann@pve"))
	}
}
