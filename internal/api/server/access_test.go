package server_test

import (
	"context"
	"encoding/json"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/access"
)

const tokenSecret = "00000000-0000-4000-8000-000000000000"

// newAuthServer returns a TLS server that requires authentication, its node with these lines in user.cfg, and its log.
// The node authorizes changes to guests, but does not carry them out.
func newAuthServer(t *testing.T, lines string) (*httptest.Server, *demotest.Node, *strings.Builder) {
	t.Helper()
	n, log := demotest.New(t), &strings.Builder{}
	db := newAccessDB(t, lines)
	n.ChangeUsers(func(b *access.Database) { b.Config, b.Passwords, b.Secrets = db.Config, db.Passwords, db.Secrets })
	n.PlanOnly = true
	n.EndEvents()
	opts := server.StopLoginClock(server.Options{Logger: slog.New(slog.NewTextHandler(log, nil))})
	srv := httptest.NewTLSServer(server.New(n.Backend, opts))
	t.Cleanup(srv.Close)
	return srv, n, log
}

// newAccessDB returns a database with these lines in user.cfg, joe's password, and the same secret for each token.
func newAccessDB(t *testing.T, lines string) *access.Database {
	t.Helper()
	c, warnings := access.Parse([]byte(lines))
	if len(warnings) > 0 {
		t.Fatal(warnings)
	}
	db := &access.Database{Config: c, Passwords: access.Secrets{"joe": joesHash()}, Secrets: access.Secrets{}}
	for id, u := range c.Users {
		for name := range u.Tokens {
			db.Secrets[id+"!"+name] = access.HashToken(tokenSecret)
		}
	}
	return db
}

var joesHash = sync.OnceValue(func() string {
	return access.HashPassword("joes password", make([]byte, access.SaltSize))
})

// reply is an HTTP response.
type reply struct {
	status string
	data   map[string]any // if it is an object
	body   string
}

// doRequest sends METHOD PATH [FORM] with headers, given as "Name: value".
func doRequest(t *testing.T, srv *httptest.Server, line string, headers ...string) reply {
	t.Helper()
	method, rest, _ := strings.Cut(line, " ")
	path, form, _ := strings.Cut(rest, " ")
	req, err := http.NewRequestWithContext(t.Context(), method, srv.URL+api.Prefix+path, strings.NewReader(form))
	if err != nil {
		t.Fatal(err)
	}
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	resp, err := srv.Client().Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	var body struct{ Data any }
	_ = json.Unmarshal(b, &body)
	data, _ := body.Data.(map[string]any)
	return reply{resp.Status, data, string(b)}
}

func login(t *testing.T, srv *httptest.Server, user, password string) (cookie, csrf string) {
	t.Helper()
	r := doRequest(t, srv, "POST /access/ticket username="+user+"&password="+url.QueryEscape(password))
	if r.status != "200 OK" {
		t.Fatalf("login of %s: %s", user, r.status)
	}
	ticket, _ := r.data["ticket"].(string)
	token, _ := r.data["CSRFPreventionToken"].(string)
	return "Cookie: PVEAuthCookie=" + url.QueryEscape(ticket), "CSRFPreventionToken: " + token
}

const joe = "user:joe@pve:1:\ntoken:joe@pve!ci:0:1:\ntoken:joe@pve!all:0:0:\nacl:1:/vms:joe@pve:PVEVMUser:\n" +
	"acl:1:/vms/100:joe@pve!ci:PVEVMAdmin:\n"

func TestUsersOfBothRealmsLogIn(t *testing.T) {
	srv, _, log := newAuthServer(t, joe)
	for user, password := range map[string]string{
		"joe@pve": "joes password", "root@pam": demotest.HostPassword, "root&realm=pam": demotest.HostPassword,
	} {
		r := doRequest(t, srv, "POST /access/ticket username="+user+"&password="+url.QueryEscape(password))
		if r.status != "200 OK" || r.data["NeedTFA"] != nil {
			t.Fatalf("%s: %s %s", user, r.status, r.body)
		}
		if caps := r.data["cap"].(map[string]any)["vms"].(map[string]any); caps["VM.Audit"] != 1.0 {
			t.Errorf("%s may see no guests: %v", user, caps)
		}
	}
	for _, wrong := range []string{
		"username=joe@pve&password=x", "username=joe@pam&password=of the host", "username=nobody@pve&password=x",
		"username=joe&password=joes password",
		"username=joe@pve&password=PVE:root@pam:00000000::x",
	} {
		r := doRequest(t, srv, "POST /access/ticket "+strings.ReplaceAll(wrong, " ", "%20"))
		if r.status != "401 authentication failure" || r.body != `{"data":null,"message":"authentication failure\n"}` {
			t.Errorf("%s: %s %s", wrong, r.status, r.body)
		}
	}
	if strings.Contains(log.String(), "joes password") || strings.Contains(log.String(), demotest.HostPassword) {
		t.Errorf("a password is in the log:\n%s", log)
	}
}

func TestTicketHasItsUsersPrivileges(t *testing.T) {
	srv, n, log := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	header := "Authorization: " + strings.TrimPrefix(cookie, "Cookie: ")
	for _, tc := range []struct {
		line, want string
		headers    []string
	}{
		{"GET /version", "401 No ticket", nil},
		{"GET /version", "200 OK", []string{cookie}},
		{"GET /version", "200 OK", []string{header}},
		{"GET /nodes/n1/qemu/100/config", "200 OK", []string{cookie}},
		{"GET /nodes/n1/status", "403 Permission check failed (/nodes/n1, Sys.Audit)", []string{cookie}},
		{"POST /nodes/n1/qemu/101/status/start", "401 Permission denied - invalid csrf token", []string{cookie}},
		{"POST /nodes/n1/qemu/101/status/start", "200 OK", []string{cookie, csrf}},
		{
			"POST /nodes/n1/qemu/100/config cores=2", "403 Permission check failed (/vms/100, VM.Config.CPU)",
			[]string{cookie, csrf},
		},
		{"GET /sauh/peer/anything", "401 No ticket", []string{cookie}},
		{"POST /sauh/cluster/key", "403 Permission check failed (user != root@pam)", []string{cookie, csrf}},
		{"GET /version", "401 permission denied - invalid PVE ticket", []string{cookie + "x"}},
		{"GET /version", "401 No ticket", []string{"Sauh-User: root@pam"}},
		{"GET /nodes/n1/status", "403 Permission check failed", []string{cookie, "Sauh-User: root@pam"}},
	} {
		if r := doRequest(t, srv, tc.line, tc.headers...); !strings.HasPrefix(r.status, tc.want) {
			t.Errorf("%s with %q: got %s, want %s", tc.line, tc.headers, r.status, tc.want)
		}
	}
	if want := `msg=audit user=joe@pve from=127.0.0.1 method=POST path=/api2/json/nodes/n1/qemu/101/status/start ` +
		`result=OK`; !strings.Contains(log.String(), want) {
		t.Errorf("no %q in\n%s", want, log)
	}
	n.ChangeUsers(func(b *access.Database) { b.Users["joe@pve"].Enabled = false })
	if r := doRequest(t, srv, "GET /version", cookie); !strings.HasPrefix(r.status, "401") {
		t.Errorf("a disabled user still has access: %s", r.status)
	}
}

func TestCrossOriginUploadIsRejected(t *testing.T) {
	srv, _, _ := newAuthServer(t, joe+"acl:1:/storage:joe@pve:Administrator:\n")
	cookie, _ := login(t, srv, "joe@pve", "joes password")
	const upload = "POST /nodes/n1/storage/nas/upload x"
	if r := doRequest(t, srv, upload, cookie); strings.HasPrefix(r.status, "401") {
		t.Errorf("a program cannot upload without the token: %s", r.status)
	}
	if r := doRequest(t, srv, upload, cookie, "Origin: https://elsewhere.example"); !strings.HasPrefix(r.status,
		"401") {
		t.Errorf("another site's page uploads: %s", r.status)
	}
}

func TestTokenHasItsOwnPrivileges(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	for _, tc := range []struct{ token, line, want string }{
		{"joe@pve!ci=" + tokenSecret, "GET /nodes/n1/qemu/100/config", "200 OK"},
		{"joe@pve!ci=" + tokenSecret, "POST /nodes/n1/qemu/100/config cores=2", "403 "}, // joe himself may not
		{"joe@pve!ci=" + tokenSecret, "GET /nodes/n1/qemu/101/config", "403 "},
		{"joe@pve!all=" + tokenSecret, "GET /nodes/n1/qemu/101/config", "200 OK"},
		{"joe@pve!all=" + tokenSecret, "PUT /access/password userid=joe@pve&password=123456789", "403 "},
		{"joe@pve!ci=x", "GET /version", "401 invalid token value!"},
		{"joe@pve!ci=", "GET /version", "401 invalid token value!"},
		{"joe@pve!ci=" + access.HashToken(tokenSecret), "GET /version", "401 invalid token value!"},
		{"joe@pve!none=" + tokenSecret, "GET /version", "401 invalid token value!"},
		{"joe@pve=" + tokenSecret, "GET /version", "401 invalid token value!"},
	} {
		for _, separator := range []string{"=", " "} {
			if r := doRequest(t, srv, tc.line,
				"Authorization: PVEAPIToken"+separator+tc.token); !strings.HasPrefix(r.status, tc.want) {
				t.Errorf("%s with %s: got %s, want %s", tc.line, tc.token, r.status, tc.want)
			}
		}
	}
	if calls := n.Calls(); len(calls) > 0 {
		t.Errorf("changed: %q", calls)
	}
}

func TestSecondFactorIsRequired(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	app := access.TOTP{Secret: []byte("12345678901234567890"), Digits: 6, Period: 30, Algorithm: "SHA1"}
	n.ChangeUsers(func(b *access.Database) {
		b.Factors = access.Factors{"joe@pve": {TOTP: []access.TOTPEntry{{ID: "a", URI: app.URI("Sauh", "joe@pve")}}}}
	})
	r := doRequest(t, srv, "POST /access/ticket username=joe@pve&password=joes%20password")
	challenge, _ := r.data["ticket"].(string)
	if r.data["NeedTFA"] != 1.0 || r.data["cap"] != nil {
		t.Fatalf("got %s", r.body)
	}
	if r := doRequest(t, srv, "GET /version", "Authorization: PVEAuthCookie="+challenge); !strings.HasPrefix(r.status,
		"401") {
		t.Errorf("the password without a second factor grants access: %s", r.status)
	}
	second := "POST /access/ticket username=joe@pve&tfa-challenge=" + url.QueryEscape(challenge) + "&password=totp:"
	if r := doRequest(t, srv, second+"000000"); !strings.HasPrefix(r.status, "401") {
		t.Errorf("a wrong code: %s", r.status)
	}
	code := app.Code(time.Now().Unix() / 30)
	if r := doRequest(t, srv, second+code); r.status != "200 OK" || r.data["cap"] == nil {
		t.Errorf("the right code: %s %s", r.status, r.body)
	}
	if r := doRequest(t, srv, second+code); !strings.HasPrefix(r.status, "401") {
		t.Errorf("the same code again: %s", r.status)
	}
}

func TestSecondFactorsAreAddedWithTheOldPassword(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "joe@pve", "joes password")
	app := access.TOTP{Secret: []byte("12345678901234567890"), Digits: 6, Period: 30, Algorithm: "SHA1"}
	add := "POST /access/tfa/joe@pve type=totp&description=phone&totp=" + url.QueryEscape(app.URI("Sauh", "joe@pve")) +
		"&value=" + app.Code(time.Now().Unix()/30)
	if r := doRequest(t, srv, add, cookie, csrf); !strings.HasPrefix(r.status, "400") {
		t.Errorf("without the password: %s", r.status)
	}
	r := doRequest(t, srv, add+"&password=joes%20password", cookie, csrf)
	id, _ := r.data["id"].(string)
	if id == "" || !strings.Contains(doRequest(t, srv, "GET /access/tfa/joe@pve", cookie).body, id) {
		t.Fatalf("not added: %s %s", r.status, r.body)
	}
	r = doRequest(t, srv, "POST /access/tfa/joe@pve type=recovery&password=joes%20password", cookie, csrf)
	if keys, _ := r.data["recovery"].([]any); len(keys) != 10 {
		t.Errorf("recovery keys: %s %s", r.status, r.body)
	}
	if r := doRequest(t, srv, "DELETE /access/tfa/joe@pve/"+id+"?password=joes%20password", cookie,
		csrf); r.status != "200 OK" || len(n.Users().Factors["joe@pve"].TOTP) > 0 {
		t.Errorf("not removed: %s", r.status)
	}
}

func TestFailedLoginsAreThrottled(t *testing.T) {
	srv, _, _ := newAuthServer(t, joe)
	for range 5 {
		doRequest(t, srv, "POST /access/ticket username=joe@pve&password=PVE:guess")
	}
	if r := doRequest(t, srv,
		"POST /access/ticket username=joe@pve&password=joes%20password"); !strings.HasPrefix(r.status, "401") {
		t.Errorf("the sixth immediate attempt: %s", r.status)
	}
}

func TestValidSecondFactorWithoutQuorumIsNotThrottled(t *testing.T) {
	srv, n, _ := newAuthServer(t, joe)
	login(t, srv, "joe@pve", "joes password")
	app := access.TOTP{Secret: []byte("12345678901234567890"), Digits: 6, Period: 30, Algorithm: "SHA1"}
	n.ChangeUsers(func(b *access.Database) {
		b.Factors = access.Factors{"joe@pve": {TOTP: []access.TOTPEntry{{ID: "a", URI: app.URI("Sauh", "joe@pve")}}}}
	})
	n.Store.SetQuorate(false)
	logIn := func() string {
		return doRequest(t, srv,
			"POST /access/ticket username=joe@pve&password=joes%20password&otp="+app.Code(time.Now().Unix()/30)).status
	}
	for range 6 {
		if status := logIn(); !strings.HasPrefix(status, "401") {
			t.Fatalf("without a quorum: %s", status)
		}
	}
	n.Store.SetQuorate(true)
	if status := logIn(); status != "200 OK" {
		t.Errorf("with quorum restored: %s", status)
	}
}

// slowHost blocks host password checks until free is closed.
type slowHost struct {
	api.Access
	busy, free chan struct{}
}

func (h slowHost) HostPassword(ctx context.Context, name, password string) error {
	h.busy <- struct{}{}
	<-h.free
	return h.Access.HostPassword(ctx, name, password)
}

func TestCancelledQueuedLoginIsNotAFailure(t *testing.T) {
	_, n, _ := newAuthServer(t, joe)
	b := n.Backend
	host := slowHost{b.Access, make(chan struct{}), make(chan struct{})}
	b.Access = host
	srv := server.New(b, server.StopLoginClock(server.Options{}))
	logIn := func(ctx context.Context, user, password string) int {
		form := url.Values{"username": {user}, "password": {password}}.Encode()
		w := httptest.NewRecorder()
		srv.ServeHTTP(w,
			httptest.NewRequestWithContext(ctx, http.MethodPost, api.Prefix+"/access/ticket", strings.NewReader(form)))
		return w.Code
	}
	var others sync.WaitGroup
	for range 2 { // the number of concurrent checks
		others.Go(func() { logIn(t.Context(), "root@pam", demotest.HostPassword) })
		<-host.busy
	}
	gone, leave := context.WithCancel(t.Context())
	leave()
	for range 6 {
		logIn(gone, "joe@pve", "joes password")
	}
	close(host.free)
	others.Wait()
	if code := logIn(t.Context(), "joe@pve", "joes password"); code != http.StatusOK {
		t.Errorf("a login that waits: %d", code)
	}
}

func TestOtherUsersLoginDoesNotResetThrottle(t *testing.T) {
	srv, _, _ := newAuthServer(t, joe)
	for range 5 {
		doRequest(t, srv, "POST /access/ticket username=root@pam&password=PVE:guess")
		if r := doRequest(t, srv,
			"POST /access/ticket username=joe@pve&password=joes%20password"); r.status != "200 OK" {
			t.Fatalf("joe: %s", r.status)
		}
	}
	if r := doRequest(t, srv, "POST /access/ticket username=root@pam&password="+
		url.QueryEscape(demotest.HostPassword)); !strings.HasPrefix(r.status, "401") {
		t.Errorf("the sixth immediate attempt: %s", r.status)
	}
}

func TestConcurrentGuessesAreThrottled(t *testing.T) {
	srv, _, log := newAuthServer(t, joe)
	var all sync.WaitGroup
	for range 30 {
		all.Go(func() { doRequest(t, srv, "POST /access/ticket username=joe@pve&password=guess") })
	}
	all.Wait()
	if tried := strings.Count(log.String(), `why="wrong password"`); tried > 10 {
		t.Errorf("%d of 30 attempts were checked", tried)
	}
}

func TestMigrationNetworkAndStorageNeedPrivileges(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n")
	for more, ok := range map[string]bool{
		"": true, "&targetstorage=1": true, "&targetstorage=nas": true, "&targetstorage=ssd": false,
		"&targetstorage=ssd:nas": true, "&targetstorage=ssd:nas,nas:ssd": false, "&targetstorage=ssd:nas,ssd": false,
		"&migration_type=insecure": false, "&migration_network=10.0.0.0/8": false,
	} {
		r := doRequest(t, srv, "POST /nodes/n1/qemu/101/migrate target=n2"+more,
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if strings.HasPrefix(r.status, "403") == ok {
			t.Errorf("%s: %s", more, r.status)
		}
	}
}

func TestSideEffectsNeedTheirOwnPrivileges(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\n"+
		"role:Keeper:VM.Allocate,VM.Migrate,VM.Snapshot.Rollback:\n"+
		"acl:1:/vms/100:joe@pve:Keeper:\nacl:1:/vms/101:joe@pve:Keeper,PVEVMAdmin:\nacl:1:/vms/200:joe@pve:Keeper:\n"+
		"acl:1:/pool/mine:joe@pve:PVEVMAdmin:\nacl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n")
	for line, want := range map[string]string{
		"POST /nodes/n1/qemu/100/snapshot/one/rollback start=0": "200 OK",
		"POST /nodes/n1/qemu/100/snapshot/one/rollback start=1": "403 Permission check failed (/vms/100, " +
			"VM.PowerMgmt)",
		"POST /nodes/n1/qemu vmid=200": "200 OK",
		"POST /nodes/n1/qemu vmid=200&start=1": "403 Permission check failed (/vms/200, " +
			"VM.PowerMgmt)",
		"POST /nodes/n1/qemu vmid=201&start=1&pool=mine":            "200 OK",
		"POST /nodes/n1/qemu/100/migrate target=n2&targetstorage=1": "200 OK",
		"POST /nodes/n1/qemu/100/migrate target=n2&targetstorage=nas": "403 Permission check failed (/vms/100, " +
			"VM.Config.Disk)",
		"POST /nodes/n1/qemu/101/migrate target=n2&targetstorage=local": "403 Permission check failed " +
			"(/storage/local, Datastore.AllocateSpace)",
	} {
		if r := doRequest(t, srv, line, hostileToken); !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", line, r.status, want)
		}
	}
}

func TestOnlyRootSetsStorageLocation(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/:joe@pve:PVEAdmin:\n"+
		"acl:1:/storage:joe@pve:PVEDatastoreAdmin:\n")
	for line, want := range map[string]string{
		"POST /storage storage=mine&type=nfs&server=192.0.2.1&export=/x&path=/root/.ssh": "403 Permission check " +
			"failed (only root can set 'path' of a storage)",
		"POST /storage storage=mine&type=nfs&server=192.0.2.1&export=/x": "403 Permission check " +
			"failed (only root can set 'server' of a storage)",
		"POST /storage storage=mine&type=dir&path=/tmp/mine": "403 Permission check " +
			"failed (only root can set 'path' of a storage)",
		"PUT /storage/nas server=192.0.2.1": "403 Permission check " +
			"failed (only root can set 'server' of a storage)",
		"PUT /storage/nas options=addr%3D192.0.2.1": "403 Permission check " +
			"failed (only root can set 'options' of a storage)",
		"PUT /storage/nas delete=content,options": "403 Permission check " +
			"failed (only root can set 'options' of a storage)",
		"POST /storage storage=fast&type=zfspool&pool=tank&nodes=n2": "200 OK",
		"PUT /storage/nas content=images,iso":                        "200 OK",
	} {
		if r := doRequest(t, srv, line,
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret); !strings.HasPrefix(r.status, want) {
			t.Errorf("%s: got %s, want %s", line, r.status, want)
		}
	}
	if file := n.Get(state.StorageCfgKey); strings.Contains(file, "192.0.2.1") || strings.Contains(file, "/tmp/mine") {
		t.Errorf("a refused change was applied:\n%s", file)
	}
}

func TestPoolAdminCreatesGuestsInPool(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\npool:theirs:::\n"+
		"acl:1:/pool/mine:joe@pve:PVEVMAdmin:\nacl:1:/vms/100:joe@pve:PVETemplateUser:\n"+
		"acl:1:/vms/250:joe@pve:PVEVMAdmin:\nacl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n"+
		"acl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	n.Storage("old", "\tdisable 1\n")
	n.AddFile("nas/images/500/vm-500-disk-0.raw", 1<<20)
	for _, tc := range []struct{ line, want string }{
		{" vmid=200&cores=2&scsi0=nas:1&net0=virtio,bridge=vmbr0", "403 Permission check failed"},
		{" vmid=200&pool=mine&cores=2&scsi0=nas:1&net0=virtio,bridge=vmbr0", "200 OK"},
		{" vmid=201&pool=theirs", "403 Permission check failed"},
		{" vmid=250&pool=theirs", "403 Permission check failed (/pool/theirs, VM.Allocate|Pool.Allocate)"},
		// the volume of an earlier guest with this ID
		{
			" vmid=202&pool=mine&scsi0=nas:202/vm-202-disk-0.raw",
			"403 Permission check failed (/vms/202, VM.Config.Disk)",
		},
		{" vmid=202&pool=mine&args=-x", "403 Permission check failed (only root can set 'args' config)"},
		{" vmid=202&pool=mine&scsi0=ssd:1", "403 Permission check failed (/storage/ssd, Datastore.AllocateSpace)"},
		// the caller would get them with the guest
		{" vmid=500&pool=mine", "403 storage 'nas' has volumes of a previous guest 500; choose another ID"},
		{"/100/clone newid=500&pool=mine", "403 storage 'nas' has volumes"},
		{"/100/clone newid=300", "403 Permission check failed"},
		{"/100/clone newid=300&pool=mine", "200 OK"}, // on the storage and the bridge that the original has
		{
			"/100/clone newid=301&pool=mine&full=1&storage=ssd",
			"403 Permission check failed (/storage/ssd, Datastore.AllocateSpace)",
		},
	} {
		if r := doRequest(t, srv, "POST /nodes/n1/qemu"+tc.line,
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret); !strings.HasPrefix(r.status, tc.want) {
			t.Errorf("%s: got %s, want %s", tc.line, r.status, tc.want)
		}
	}
	if calls := strings.Join(n.Calls(), "\n"); strings.Count(calls, "ool:mine") != 2 {
		t.Errorf("not in the pool:\n%s", calls)
	}
}

func TestAddingPoolMemberNeedsGrantPrivilege(t *testing.T) {
	srv, n, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\npool:mine:::\npool:theirs::102::\n"+
		"acl:1:/pool/mine:joe@pve:PVEPoolAdmin:\nacl:1:/vms/100:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/vms/102:joe@pve:PVEVMAdmin:\n")
	for _, tc := range []struct{ form, want string }{
		{"vms=100", "200 OK"},
		{"vms=101", "403 Permission check failed (/vms/101, "},
		{"storage=nas", "403 Permission check failed (/storage/nas, "},
		{"vms=102", "403 Permission check failed (/pool/theirs, "},
		{"vms=102&allow-move=1", "403 Permission check failed (/pool/theirs, "},
	} {
		if r := doRequest(t, srv, "PUT /pools poolid=mine&"+tc.form,
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret); !strings.HasPrefix(r.status, tc.want) {
			t.Errorf("%s: got %s, want %s", tc.form, r.status, tc.want)
		}
	}
	if guests := n.Users().Pools["mine"].Guests; len(guests) != 1 {
		t.Errorf("in the pool: %v", guests)
	}
}

func TestListsAreFilteredByPrivileges(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMUser:\n")
	header := "Authorization: PVEAPIToken=joe@pve!tk=" + tokenSecret
	for line, want := range map[string]string{
		"GET /nodes/n1/qemu":             `"vmid":100`,
		"GET /cluster/resources":         `"vmid":100`,
		"GET /storage":                   `"data":[]`,
		"GET /nodes/n1/storage":          `"data":[]`,
		"GET /nodes/n1/tasks?source=all": `"data":[]`,
		"GET /access/users":              `"data":[]`,
		"GET /access/acl":                `"data":[]`,
		"GET /access/groups":             `"data":[]`,
		"GET /access/permissions":        `"/vms/100"`,
	} {
		r := doRequest(t, srv, line, header)
		if r.status != "200 OK" || !strings.Contains(r.body, want) {
			t.Errorf("%s: %s %s, want %s", line, r.status, r.body, want)
		}
		for _, hidden := range []string{`"vmid":101`, `"vmid":102`, `"maxmem":`, `storage/`} {
			if strings.Contains(r.body, hidden) && !(hidden == `"maxmem":` && strings.Count(r.body, hidden) == 1) {
				t.Errorf("%s shows %s: %s", line, hidden, r.body)
			}
		}
	}
}

// Each of these lists has an entry that joe may see and one that he may not.
func TestListsHideOtherUsersObjects(t *testing.T) {
	srv, n, _ := newAuthServer(t,
		"user:joe@pve:1:\nuser:ann@pve:1:\ntoken:ann@pve!tk:0:0:\npool:mine:::\npool:theirs:::\n"+
			"acl:1:/pool/mine:joe@pve:PVEPoolUser:\nacl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	joe, _ := login(t, srv, "joe@pve", "joes password")
	n.ChangeUsers(func(b *access.Database) {
		b.Factors = access.Factors{
			"joe@pve": {TOTP: []access.TOTPEntry{{ID: "joes-app"}}},
			"ann@pve": {TOTP: []access.TOTPEntry{{ID: "anns-app"}}},
		}
	})
	for _, user := range []string{"joe@pve", "ann@pve"} {
		startTask(t, n, user, "qmstart", 100, nil)
	}
	for line, want := range map[string][2]string{
		"GET /pools":            {`"mine"`, `"theirs"`},
		"GET /access/tfa":       {`"joes-app"`, `"anns-app"`},
		"GET /nodes/n1/network": {`"vmbr0"`, `"eno1"`},
		"GET /cluster/log":      {"100:joe@pve:", "100:ann@pve:"},
		"GET /cluster/tasks":    {"100:joe@pve:", "100:ann@pve:"},
		"GET /access/users":     {`"joe@pve"`, `"ann@pve"`},
	} {
		r := doRequest(t, srv, line, joe)
		if r.status != "200 OK" || !strings.Contains(r.body, want[0]) || strings.Contains(r.body, want[1]) {
			t.Errorf("%s: %s %s, want %s and not %s", line, r.status, r.body, want[0], want[1])
		}
		if r := doRequest(t, srv, line, "Authorization: PVEAPIToken=ann@pve!tk="+tokenSecret); r.status != "200 OK" ||
			strings.Contains(r.body, want[0]) {
			t.Errorf("%s shows ann %s: %s %s", line, want[0], r.status, r.body)
		}
	}
}

func TestTaskIsVisibleToItsUser(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nuser:ann@pve:1:\ntoken:ann@pve!tk:0:0:\n"+
		"acl:1:/vms:ann@pve,joe@pve:PVEVMUser:\n")
	of := func(user string) string { return "Authorization: PVEAPIToken=" + user + "@pve!tk=" + tokenSecret }
	r := doRequest(t, srv, "POST /nodes/n1/qemu/101/status/start", of("joe"))
	upid := regexp.MustCompile(`UPID:[^"]*`).FindString(r.body)
	if !strings.HasSuffix(upid, ":joe@pve!tk:") {
		t.Errorf("joe's task is %s", upid)
	}
	if got := doRequest(t, srv, "GET /nodes/n1/tasks/"+strings.Replace(upid, "joe", "ann", 1)+"/status",
		of("ann")).status; !strings.HasPrefix(got, "400") {
		t.Errorf("ann, with her own name substituted in the ID: %s", got)
	}
	if got := doRequest(t, srv, "GET /nodes/n1/tasks/"+upid+"/status", of("joe")).status; got != "200 OK" {
		t.Errorf("joe: %s", got)
	}
	if got := doRequest(t, srv, "GET /nodes/n1/tasks/"+upid+"/status", of("ann")).status; !strings.HasPrefix(got,
		"403") {
		t.Errorf("ann: %s", got)
	}
}

func TestGuestConfigCannotReferenceForbiddenResources(t *testing.T) {
	srv, _, _ := newAuthServer(t, "user:joe@pve:1:\ntoken:joe@pve!tk:0:0:\nacl:1:/vms/100:joe@pve:PVEVMAdmin:\n"+
		"acl:1:/vms/102:joe@pve:PVEVMAdmin:\nacl:1:/storage/nas:joe@pve:PVEDatastoreUser:\n"+
		"acl:1:/sdn/zones/localnetwork/vmbr0:joe@pve:PVESDNUser:\n")
	for value, ok := range map[string]bool{
		"cores=2": true, "scsi1=nas:5": true, "scsi1=nas:100/vm-100-disk-1.qcow2": true,
		"scsi1=nas:vm-100-disk-1":            true,
		"scsi1=ssd:vm-100-disk-1,discard=on": true, "scsi1=nas:9000/base-9000-disk-0.raw/100/vm-100-disk-0.qcow2": true,
		"scsi1=ssd:base-9000-disk-0/vm-100-disk-0":                    true,
		"scsi1=nas:9000/base-9000-disk-0.raw/101/vm-101-disk-0.qcow2": false,
		"scsi1=nas:9000/base-9000-disk-0.raw":                         false,
		"scsi1=nas:102/vm-102-disk-0.qcow2":                           true, "scsi1=ssd:vm-102-disk-0": false,
		"ide2=nas:iso/debian.iso,media=cdrom": true, "ide2=none,media=cdrom": true,
		"net0=virtio,bridge=vmbr0": true, "net0=virtio": false, "serial0=socket": true, "delete=scsi1": true,
		"delete=scsi1\tnet0":                true,
		"scsi1=nas:101/vm-101-disk-0.qcow2": false, "scsi1=nas:101/vm-100-disk-0.qcow2": false,
		"scsi1=iothread=1,nas:101/vm-101-disk-0.qcow2": false,
		"scsi1=file=nas:101/vm-101-disk-0.qcow2":       false, "scsi1=nas:0,import-from=/etc/shadow": false,
		"scsi1=nas:0,import-from=nas:101/vm-101-disk-0.qcow2": false,
		"scsi1=/dev/sda": false, "scsi1=ssd:5": false, "ide2=nas:101/vm-101-disk-0.qcow2,media=cdrom": false,
		"net0=virtio,bridge=vmbr1": false,
		"args=-device x":           false, "hookscript=nas:snippets/x": false, "serial0=/dev/ttyS0": false,
		"hostpci0=01:00": false, "lock=backup": false, "delete=args": false, "skiplock=1": false,
		"cores=2&vmid=0100": true,
		"scsi1=nas:0,import-from=nas:import/a.ova/disk.vmdk":           true,
		"scsi1=nas:0,import-from=ssd:import/a.ova/disk.vmdk":           false,
		"scsi1=nas:0,import-from=nas:import/a/disk.vmdk":               false,
		"scsi1=nas:0,import-from=nas:iso/a.ova/disk.vmdk":              false,
		"cicustom=user=nas:snippets/a.yaml":                            false,
		"cicustom=user=nas:snippets/a.yaml,vendor=ssd:snippets/a.yaml": false, "delete=cicustom": true,
	} {
		key, v, _ := strings.Cut(value, "=")
		v, more, _ := strings.Cut(v, "&")
		r := doRequest(t, srv, "PUT /nodes/n1/qemu/100/config "+key+"="+url.QueryEscape(v)+"&"+more,
			"Authorization: PVEAPIToken=joe@pve!tk="+tokenSecret)
		if strings.HasPrefix(r.status, "403") == ok {
			t.Errorf("%s: %s", value, r.status)
		}
	}
}

func TestUsersAreManagedAsInProxmoxVE(t *testing.T) {
	srv, n, log := newAuthServer(t, joe)
	cookie, csrf := login(t, srv, "root@pam", demotest.HostPassword)
	do := func(line, want string) reply {
		t.Helper()
		r := doRequest(t, srv, line, cookie, csrf)
		if !strings.Contains(r.status+r.body, want) {
			t.Errorf("%s: %s %s, want %s", line, r.status, r.body, want)
		}
		return r
	}
	do("POST /access/groups groupid=staff&comment=All", "200")
	do("POST /access/users userid=ann@pve&password=anns-password&groups=staff&email=ann@example.org", "200")
	do("POST /access/users userid=ann@pve", "user 'ann@pve' already exists")
	do("POST /access/users userid=bob@pve&password=short", "at least 8 characters")
	do("POST /access/users userid=bob@ldap", "'bob@ldap' has no valid realm")
	do("PUT /access/acl path=/vms/100&roles=PVEVMUser&groups=staff", "200")
	do("GET /access/acl", `{"path":"/vms/100","propagate":1,"roleid":"PVEVMUser","type":"group","ugid":"staff"}`)
	do("GET /access/users/ann@pve", `"groups":["staff"]`)
	do("GET /access/groups/staff", `"members":["ann@pve"]`)
	do("POST /access/roles roleid=Look&privs=VM.Audit,Sys.Audit", "200")
	do("GET /access/roles/Look", `{"data":{"Sys.Audit":1,"VM.Audit":1}}`)
	r := do("POST /access/users/ann@pve/token/ci privsep=0&comment=x", `"full-tokenid":"ann@pve!ci"`)
	do("POST /access/users/ann@pve/token/ci", "Token already exists.")
	token := "Authorization: PVEAPIToken=ann@pve!ci=" + r.data["value"].(string)
	if r := doRequest(t, srv, "GET /nodes/n1/qemu/100/config", token); r.status != "200 OK" {
		t.Errorf("the new token: %s", r.status)
	}
	ann, annCSRF := login(t, srv, "ann@pve", "anns-password")
	change := "PUT /access/password userid=ann@pve&password=another-one"
	if r := doRequest(t, srv, change, ann, annCSRF); !strings.HasPrefix(r.status, "400") {
		t.Errorf("a password was changed without the old one: %s", r.status)
	}
	if r := doRequest(t, srv, change+"&confirmation-password=anns-password", ann, annCSRF); r.status != "200 OK" {
		t.Errorf("ann cannot change her password: %s", r.status)
	}
	if r := doRequest(t, srv, "GET /version", ann); !strings.HasPrefix(r.status, "401") {
		t.Errorf("her old ticket outlives her old password: %s", r.status)
	}
	login(t, srv, "ann@pve", "another-one")
	do("PUT /access/password userid=root@pam&password=123456789",
		"passwords in realm pam are managed by the node's operating system")
	do("DELETE /access/users/ann@pve", "200")
	if r := doRequest(t, srv, "GET /version", token); !strings.HasPrefix(r.status, "401") {
		t.Errorf("a token outlives its user: %s", r.status)
	}
	if _, left := n.Users().Passwords["ann"]; left || len(n.Users().Secrets) != 2 {
		t.Errorf("left: %v", slices.Collect(maps.Keys(n.Users().Secrets)))
	}
	for _, secret := range []string{"anns-password", "another-one", r.data["value"].(string)} {
		if strings.Contains(log.String(), secret) {
			t.Errorf("%s is in the log", secret)
		}
	}
}
