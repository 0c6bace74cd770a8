package server_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/model"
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

func TestSelfServiceSetupIsIdempotentAndReversible(t *testing.T) {
	srv, n := nodeWithUsers(t, school)
	n.NeedQEMU()
	want := func(user, line, wantText string) {
		t.Helper()
		r := doRequest(t, srv, line, "Authorization: PVEAPIToken="+user+"@pve!tk="+tokenSecret)
		n.Settle()
		if !strings.Contains(r.status+" "+r.body, wantText) {
			t.Errorf("%s, %s: got %s %s, want %s", user, line, r.status, r.body, wantText)
		}
	}
	everything := func() (all []string) {
		for _, network := range n.Backend.Networks.Networks() {
			all = append(all, network.Name)
		}
		files := testutil.Value(n.Backend.Access.AccessDB())(t).Print()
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

	want("ada", "GET /pools",
		`[{"limits":{"cores":2,"disk":8589934592},"network":"class1","poolid":"class/ada","usage":{"guests":0,`)
	want("boss", "GET /pools", `"network":"class2","poolid":"class/bob"`)
	const create = "POST /nodes/n1/qemu vmid=300&scsi0=nas:1&net0=virtio,bridge=class1"
	want("ada", create+"&pool=class/ada&net1=virtio,bridge=class2", "(/sdn/zones/class2/class2, SDN.Use)")
	want("ada", create+",tag=5&pool=class/ada", "network class1 has no VLANs")
	want("ada", create, "or /pool/{pool}, VM.Allocate with the parameter 'pool'")
	want("ada", create+"&pool=class/bob", "or /pool/class/bob, VM.Allocate")
	want("ada", create+"&pool=class/ada", "200 OK")
	want("ada", "POST /nodes/n1/storage/nas/content vmid=999&filename=vm-999-disk-0.raw&size=1G",
		"add a disk to the guest")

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

func TestRerunningLegacySetupGivesEachPoolItsOwnNetwork(t *testing.T) {
	const grants = "acl:1:/sdn/zones/students/students:ada@pve,bob@pve:PVESDNUser:\n" +
		"acl:1:/pool/class/ada:ada@pve:PVEVMAdmin,PVEPoolUser:\nacl:1:/pool/class/bob:bob@pve:PVEVMAdmin:\n"
	srv, n := nodeWithUsers(t, school+"pool:class::::\npool:class/ada::100::\npool:class/bob::101::\n"+grants)
	n.Put(model.ConfigPrefix+access.PoolsFile, "pool: class\n\tcreated-network students\n\n"+
		"pool: class/ada\n\tnetwork-grant /sdn/zones/students/students ada@pve\n\n"+
		"pool: class/bob\n\tnetwork-grant /sdn/zones/students/students bob@pve\n")
	as := func(user, line string) string {
		r := doRequest(t, srv, line, "Authorization: PVEAPIToken="+user+"@pve!tk="+tokenSecret)
		if n.Settle(); r.status != "200 OK" {
			t.Fatalf("%s, %s: %s", user, line, r.status)
		}
		return r.body
	}
	as("boss", "POST /sauh/sdn/networks name=students")
	for _, id := range []model.VMID{100, 101} {
		as("boss", "PUT /nodes/n1/qemu/"+id.String()+"/config net0=virtio,bridge=students")
		testutil.Must(t, n.Member.GuestNetworks.Ready(t.Context(), id))
	}
	if got := as("ada", "GET /cluster/sdn/ipams/pve/status"); !strings.Contains(got, `"web"`) ||
		strings.Count(got, `"mac"`) != 1 {
		t.Errorf("in the shared network, a user sees %s", got)
	}
	w := requestAs(t, srv.Config.Handler, "boss@pve", "POST", "/sauh/pools/setup",
		url.Values{"poolid": {"class"}, "each": {"1"}, "new-network": {"students"}, "users": {"@students"}})
	got, _ := url.PathUnescape(w.Header().Get(api.WarningHeader))
	if want := "change the bridge of their NICs: 100 to student1, 101 to student2"; !strings.Contains(got, want) {
		t.Errorf("got %s, want %q", got, want)
	}
	if got := as("ada", "GET /sauh/sdn/networks"); !strings.Contains(got, "student1") ||
		strings.Count(got, `"zone"`) != 1 {
		t.Errorf("the user's networks are %s", got)
	}
	as("ada", "PUT /nodes/n1/qemu/100/config net0=virtio,bridge=student1")
}

func TestPoolsAreListedForUsersWhoMayCreateGuests(t *testing.T) {
	srv, _, _ := newAuthServer(t, school+"pool:mine:secret:::\npool:theirs::::\nacl:1:/pool/mine:ada@pve:PVEVMAdmin:\n")
	r := doRequest(t, srv, "GET /pools", "Authorization: PVEAPIToken=ada@pve!tk="+tokenSecret)
	if !strings.Contains(r.body, `[{"poolid":"mine"}]`) {
		t.Errorf("got %s", r.body)
	}
}

// requestAs sends a request as the user whom a member names. It ends a stream once that has sent something.
func requestAs(t *testing.T, h http.Handler, user, method, path string, form url.Values) *httptest.ResponseRecorder {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	target, body := api.Prefix+path, form.Encode()
	if method == http.MethodGet || method == http.MethodDelete {
		target, body = target+"?"+body, ""
	}
	r := httptest.NewRequestWithContext(ctx, method, target, strings.NewReader(body))
	r.TLS = &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{}}}
	r.Header.Set("Sauh-User", user)
	w := endOnFlush{httptest.NewRecorder(), cancel}
	h.ServeHTTP(w, r)
	return w.ResponseRecorder
}

type endOnFlush struct {
	*httptest.ResponseRecorder
	end func()
}

func (w endOnFlush) Flush() { w.end() }
