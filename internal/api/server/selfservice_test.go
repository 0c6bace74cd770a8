package server_test

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/testutil"
)

const school = `user:boss@pve:1:
token:boss@pve!tk:0:0:
user:ada@pve:1:
token:ada@pve!tk:0:0:
user:bob@pve:1:
user:bob@pam:1:
user:bob-pam@pve:1:
group:students:ada@pve,bob@pve:
acl:1:/:boss@pve:Administrator:
acl:1:/sdn/zones/localnetwork/vmbr1:ada@pve:PVESDNUser:
`

func TestSelfServiceIsSetUpRepeatedAndUndone(t *testing.T) {
	srv, n := nodeWithUsers(t, school)
	n.NeedQEMU()
	want := func(who, line, answer string) {
		t.Helper()
		r := ask(t, srv, line, "Authorization: PVEAPIToken="+who+"@pve!tk="+tokenSecret)
		n.Settle()
		if !strings.Contains(r.status+" "+r.body, answer) {
			t.Errorf("%s, %s: got %s %s, want %s", who, line, r.status, r.body, answer)
		}
	}
	everything := func() (all []string) {
		for _, network := range n.Backend.Networks.Networks() {
			all = append(all, network.Name)
		}
		files := testutil.Value(n.Backend.Access.Book())(t).Print()
		return append(all, string(files[access.UsersFile]), string(files[access.PoolsFile]))
	}
	same := func(what string, before []string) {
		t.Helper()
		if diff := cmp.Diff(before, everything()); diff != "" {
			t.Errorf("%s (-before +after):\n%s", what, diff)
		}
	}
	const setup = "POST /sauh/pools/setup poolid=class&each=1&new-network=class&"
	const class = setup + "users=@students&storage=nas&cores=2&disk=8"
	empty := everything()
	want("boss", setup+"users=eve@pve", "user 'eve@pve' does not exist")
	want("boss", setup+"users=ada@pve&storage=none", "storage 'none' does not exist")
	want("boss", setup+"users=ada@pve&memory=lots", "not a valid limit")
	want("boss", setup+"users=ada@pve&bridge=vmbr0", "only one of")
	want("boss", setup+"users=bob@pam,bob-pam@pve", "would share the pool 'class/bob-pam'")
	want("ada", class, "403 Permission check failed (/sdn/zones, Permissions.Modify)")
	same("refused setups", empty)

	want("boss", class, `["class/ada","class/bob"]`)
	once := everything()
	want("boss", class, "200 OK")
	same("the second setup", once)

	want("ada", "GET /pools", `[{"limits":{"cores":2,"disk":8589934592},"poolid":"class/ada","usage":{"guests":0,`)
	const create = "POST /nodes/n1/qemu vmid=300&scsi0=nas:1&net0=virtio,bridge=class"
	want("ada", create, "or /pool/{pool}, VM.Allocate with the parameter 'pool'")
	want("ada", create+"&pool=class/bob", "or /pool/class/bob, VM.Allocate")
	want("ada", create+"&pool=class/ada", "200 OK")
	want("ada", "POST /nodes/n1/storage/nas/content vmid=999&filename=vm-999-disk-0.raw&size=1G", "add a disk to the guest")

	// Not even the administrator of the pool gets around its limits.
	want("boss", "PUT /access/acl path=/pool/class/ada&users=ada@pve&roles=Administrator", "200 OK")
	want("boss", "PUT /pools poolid=class/ada&vms=100", "cores: 1 of 2 in use, 2 more requested")
	want("boss", "PUT /pools poolid=class/ada&vms=101", "200 OK")
	for _, line := range []string{
		"PUT /sauh/pools/quota poolid=class/ada&cores=9", "PUT /pools poolid=class/ada&vms=101&delete=1",
		"POST /sauh/pools/setup poolid=class/ada&users=ada@pve&cores=9", "DELETE /pools?poolid=class/ada",
		"DELETE /sauh/pools/setup?poolid=class/ada",
	} {
		want("ada", line, "403 Permission check failed (/pool/class, Pool.Allocate)")
	}

	want("boss", "DELETE /sauh/pools/setup?poolid=class", "is not empty (contains VM 101")
	want("boss", "PUT /pools poolid=class/ada&vms=101&delete=1", "200 OK")
	want("ada", "DELETE /nodes/n1/qemu/300", "200 OK")
	want("boss", "POST /sauh/pools/setup poolid=class/x&users=ada@pve&bridge=vmbr1", "200 OK") // she has it already
	want("boss", "DELETE /sauh/pools/setup?poolid=class", "200 OK")
	same("the teardown", empty)
}

func TestPoolsAreListedForWhoMayCreateGuestsInThem(t *testing.T) {
	srv, _, _ := office(t, school+"pool:mine:secret:::\npool:theirs::::\nacl:1:/pool/mine:ada@pve:PVEVMAdmin:\n")
	r := ask(t, srv, "GET /pools", "Authorization: PVEAPIToken=ada@pve!tk="+tokenSecret)
	if !strings.Contains(r.body, `[{"poolid":"mine"}]`) {
		t.Errorf("got %s", r.body)
	}
}
