package server_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent/admin/nodesystem"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cluster/configfs"
	"sauh.dev/sauh/internal/core/access"
	"sauh.dev/sauh/internal/core/audit"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

// newTrailFixture has the administrator ann, and joe, who manages the guests of the pool p.
func newTrailFixture(t *testing.T) *tenantFixture {
	n := demotest.New(t)
	n.Put(state.UserCfgKey, "user:ann@pve:1:0::::::\nuser:joe@pve:1:0::::::\npool:p::100::\n"+
		"acl:1:/:ann@pve:Administrator:\nacl:1:/pool/p:joe@pve:PVEVMAdmin:\n")
	return &tenantFixture{Node: n, t: t, api: server.New(n.Backend, server.Options{})}
}

func dataOf[T any](t *testing.T, body string) T {
	t.Helper()
	var response struct{ Data T }
	testutil.Must(t, json.Unmarshal([]byte(body), &response))
	return response.Data
}

// trail returns a line for each entry that a user sees, oldest first. It omits the creation of the cluster.
func (w *tenantFixture) trail(user, query string) (lines []string) {
	for _, e := range slices.Backward(dataOf[[]audit.Entry](w.t, w.must(user, "GET /sauh/audit "+query))) {
		line := strings.Join(strings.Fields(e.User+" "+e.From+" "+e.Node+" "+e.Request+" "+e.Result), " ")
		if e.Params != nil {
			line += fmt.Sprint(" ", e.Params)
		}
		for _, s := range e.Subjects {
			line += fmt.Sprint(" ", s.Changes)
		}
		if e.User != "" {
			lines = append(lines, strings.ReplaceAll(line, " 192.0.2.1 ", " ADDRESS "))
		}
	}
	return lines
}

func (w *tenantFixture) wantTrail(user, query string, want ...string) {
	w.t.Helper()
	if diff := cmp.Diff(want, w.trail(user, query)); diff != "" {
		w.t.Errorf("%s, %q (-want +got):\n%s", user, query, diff)
	}
}

func (w *tenantFixture) writeFile(path, text string) {
	w.t.Helper()
	testutil.Value(w.Member.ConfigFiles.Put(w.t.Context(), path, []byte(text), configfs.Any))(w.t)
}

func TestTheAuditTrailSaysWhoChangedWhat(t *testing.T) {
	w := newTrailFixture(t)
	w.StartMember("n2", server.Options{}) // its requests stay in its queue, because it does not start recording
	w.must("joe@pve", "PUT /nodes/n1/qemu/100/config cores=4")
	w.send("ann@pve", "POST /nodes/n2/qemu/102/config onboot=1") // a task on another node
	w.writeFile("nodes/n2/qemu-server/102.conf", "name: post\nonboot: 1\n")
	w.send("joe@pve", "PUT /nodes/n1/qemu/101/config cores=8")
	w.must("ann@pve", "PUT /nodes/n1/time timezone=Asia/Jakarta", "POST /nodes/n1/services/chrony/restart")
	all := []string{
		"joe@pve ADDRESS n1 PUT /nodes/n1/qemu/100/config [{cores 2 4}]",
		"ann@pve ADDRESS n2 POST /nodes/n2/qemu/102/config [{onboot  1}]",
		"root@pam file@n1 n2 [{name mail post}]",
		"joe@pve ADDRESS n1 PUT /nodes/n1/qemu/101/config denied",
		"ann@pve ADDRESS n1 PUT /nodes/n1/time OK [{timezone UTC Asia/Jakarta}]",
		"ann@pve ADDRESS n1 POST /nodes/n1/services/chrony/restart OK",
	}
	w.Store.SetQuorate(false)
	w.wantTrail("ann@pve", "", all...)
	w.wantTrail("ann@pve", "vmid=102", all[1:3]...)
	w.wantTrail("ann@pve", "user=joe@pve", all[0], all[3])
	w.wantTrail("ann@pve", "limit=1 since=1", all[5])
	w.wantTrail("ann@pve", "until=1")
	w.wantTrail("ann@pve", fmt.Sprint("since=", time.Now().Unix()+3600))
}

func TestAPoolUserSeesOnlyTheTrailOfItsGuests(t *testing.T) {
	w := newTrailFixture(t)
	w.must("ann@pve", "PUT /nodes/n1/qemu/100/config cores=3", "PUT /nodes/n1/qemu/101/config cores=3",
		"POST /pools poolid=other", "PUT /pools poolid=p vms=101", "PUT /nodes/n1/qemu/101/config cores=4")
	w.must("joe@pve", "PUT /nodes/n1/qemu/100/config cores=5")
	w.wantTrail("joe@pve", "", "(hidden) n1 [{cores 2 3}]", "(hidden) n1 [{cores 3 4}]",
		"joe@pve ADDRESS n1 PUT /nodes/n1/qemu/100/config [{cores 3 5}]")
	w.wantTrail("joe@pve", "user=ann@pve")

	w.Put(model.VMIDPrefix+"100", string(model.VM.IdentifiedRecord("n1", model.Identity{UID: "another"})))
	w.wantTrail("joe@pve", "vmid=100")
}

func encoded(text string) string { return base64.StdEncoding.EncodeToString([]byte(text)) }

// plantSecrets stores secrets of every kind through the API and the files, and returns those that the cluster keeps.
func (w *tenantFixture) plantSecrets() (secrets []string) {
	next := func() string {
		secrets = append(secrets, fmt.Sprintf("planted%05d", len(secrets)))
		return secrets[len(secrets)-1]
	}
	w.Put(model.CT.ConfigKey("n1", 200), "hostname: ct\nostype: debian\n")
	w.Put(model.GuestConfigKey("n1", 101), "name: db\nostype: win11\n") // its password is not hashed
	const notify = "POST /cluster/notifications/endpoints/"
	w.must(access.Root,
		"PUT /nodes/n1/qemu/100/config cipassword=planted-hashed description=planted-note args="+next(),
		"PUT /nodes/n1/qemu/101/config cipassword="+next(),
		"PUT /nodes/n1/lxc/200/config env=DATABASE="+next(),
		"POST /nodes/n1/qemu/100/firewall/rules type=in action=ACCEPT comment=planted-note",
		"POST /access/users userid=bob@pve password=planted-hashed comment=planted-note",
		"POST /access/domains realm=sso type=openid issuer-url=https://sso.example client-id=a client-key="+next(),
		"POST /access/domains realm=dir type=ldap server1=ldap.example base_dn=dc=a user_attr=uid bind_dn=cn=a "+
			"check-connection=0 password="+next(),
		"PUT /sauh/ha/fence/secrets/n2 secret="+next(),
		"PUT /cluster/options http_proxy=http://user:"+next()+"@127.0.0.1:1",
		"POST /cluster/acme/plugins id=dns type=dns api=nsupdate data="+
			encoded("NSUPDATE_SERVER=127.0.0.1\nNSUPDATE_TSIG=hmac-sha256:a:"+next()+"\n"),
		notify+"webhook name=hook disable=1 method=post url=https://example.com/planted-path body="+encoded(next())+
			" header=name=X-A,value="+encoded(next())+" secret=name=a,value="+encoded(next()),
		notify+"smtp name=mail disable=1 server=example.com username=u from-address=a@example.com "+
			"mailto=b@example.com password="+next(),
		notify+"gotify name=phone disable=1 server=https://example.com token="+next())
	w.writeFile("priv/storage/vault.pw", next()+"\n")
	w.writeFile("status.cfg", "influxdb: a\n\ttoken planted-unread\n")
	w.send(access.Root, "POST /storage storage=planted-by-mistake! type=dir")
	token := w.must(access.Root, "POST /access/users/bob@pve/token/ci")
	w.secrets = []string{"planted", dataOf[struct{ Value string }](w.t, token).Value}
	app := access.TOTP{Secret: []byte("12345678901234567890"), Digits: 6, Period: 30, Algorithm: "SHA1"}
	w.must(access.Root, "POST /access/tfa/bob@pve type=totp description=phone totp="+app.URI("Sauh", "bob@pve")+
		" value="+app.Code(time.Now().Unix()/30))

	// what the cluster has derived or generated
	uri := testutil.Value(url.Parse(app.URI("Sauh", "bob@pve")))(w.t)
	hash := testutil.Value(state.ReadGuest(w.t.Context(), w.Other, "n1", 100))(w.t).Values()["cipassword"]
	return append(secrets, hash, w.Users().Passwords["bob"], w.Users().Secrets["bob@pve!ci"], uri.Query().Get("secret"),
		strings.Split(w.Get(state.CAKeyKey), "\n")[1])
}

func unpack(t *testing.T, archive []byte) map[string]string {
	files := map[string]string{}
	r := tar.NewReader(testutil.Value(gzip.NewReader(bytes.NewReader(archive)))(t))
	for {
		header, err := r.Next()
		if err == io.EOF {
			return files
		}
		testutil.Must(t, err)
		_, name, _ := strings.Cut(header.Name, "/")
		files[name] = string(testutil.Value(io.ReadAll(r))(t))
	}
}

func TestNoSecretIsInTheAuditTrailOrTheSupportBundle(t *testing.T) {
	w := newTrailFixture(t)
	n2 := w.StartMember("n2", server.Options{})
	n2.Member.StartRecording()
	secrets := w.plantSecrets()

	// Another node's journal and a task's log have every secret, without anything that marks it as one.
	leak := "said " + strings.Join(secrets, " and ") + " to https://example.com/planted-path"
	root := n2.Backend.System.(*nodesystem.System).Root
	testutil.Must(t, os.RemoveAll(filepath.Join(root, "run/systemd")))
	testutil.Must(t, os.MkdirAll(filepath.Join(root, "var/log/sauh"), 0o700))
	testutil.Must(t, os.WriteFile(filepath.Join(root, "var/log/sauh/sauh-agent.log"), []byte(leak+"\n"), 0o600))
	upid := testutil.Value(n2.Agent.Tasks.Start(t.Context(), "hook", "", func(_ context.Context, t *task.Task) error {
		return fmt.Errorf("%s", leak)
	}))(t)
	w.awaitCopy(upid, true)

	bundle := dataOf[audit.Bundle](t, w.must(access.Root, "POST /sauh/support-bundle"))
	files := unpack(t, bundle.Data)
	files["the trail"] = w.must(access.Root, "GET /sauh/audit limit=0")
	for kv := range w.Member.Cache.Snapshot().All(audit.Prefix) {
		files[kv.Key] = string(kv.Value)
	}
	for name, text := range files {
		for _, secret := range append(secrets, w.secrets...) {
			if strings.Contains(text, secret) || strings.Contains(text, encoded(secret)) {
				t.Errorf("%s has the secret %q:\n%s", name, secret, text)
			}
		}
	}
	for name, want := range map[string]string{
		"the trail":                            `{"key":"cipassword","new":"(hidden)"}`,
		"README.txt":                           "nodes/n3: the node is offline",
		"cluster/audit.json":                   "webhook: hook",
		"cluster/doctor.json":                  `"findings"`,
		"config/nodes/n1/qemu-server/100.conf": "cores: 2\n",
		"nodes/n1/info.json":                   `"version"`,
		"nodes/n2/report.txt":                  "chrony 4.3",
		"nodes/n2/sauh-agent.log":              "said (hidden) and (hidden)",
		"nodes/n2/tasks.log":                   "TASK ERROR: said (hidden) and (hidden)",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %q:\n%s", name, want, files[name])
		}
	}
	if diff := cmp.Diff([]string{"nodes/n3: the node is offline"}, bundle.Missing); diff != "" {
		t.Error(diff)
	}
}

// awaitCopy waits until this node has the copy of a task of n2.
func (w *tenantFixture) awaitCopy(upid string, finished bool) {
	testutil.Eventually(w.t, "the task is copied", func() bool {
		copied, err := w.Member.TaskCopies.Of("n2").Task(w.t.Context(), upid)
		return err == nil && finished == (copied.End != 0)
	})
}

type refusing struct{}

func (refusing) RoundTrip(*http.Request) (*http.Response, error) { return nil, model.ErrUnavailable }

func TestTaskLogsAreReadableWhileTheirNodeIsDown(t *testing.T) {
	w := newTrailFixture(t)
	n2 := w.StartMember("n2", server.Options{})
	n2.Member.StartRecording()
	finished := testutil.Value(n2.Agent.Tasks.Start(t.Context(), "long", "", func(
		_ context.Context, t *task.Task,
	) error {
		for i := range 500 {
			t.LogVerbatim(fmt.Sprint("step ", i, strings.Repeat(".", 100)))
		}
		return nil
	}))(t)
	running := testutil.Value(n2.Agent.Tasks.Start(t.Context(), "slow", "", func(
		ctx context.Context, _ *task.Task,
	) error {
		<-ctx.Done()
		return nil
	}))(t)
	w.awaitCopy(finished, true)
	w.awaitCopy(running, false)
	check := func(user, path string, status int, want string) {
		t.Helper()
		r := requestAs(t, w.api, user, http.MethodGet, path, nil)
		if r.Code != status || !strings.Contains(r.Body.String(), want) {
			t.Errorf("%s, %s: got %d %.500s, want %d %q", user, path, r.Code, r.Body, status, want)
		}
	}
	const tasks = "/nodes/n2/tasks/"
	w.Delete(model.LivePrefix + "n2")
	check("ann@pve", tasks+finished+"/log", http.StatusOK, `"total":502`) // the node still responds

	w.Connect("n2", refusing{})
	check("ann@pve", tasks+finished+"/log", http.StatusOK, "lines are only on the task's node")
	check("ann@pve", tasks+finished+"/status", http.StatusOK, `"exitstatus":"OK"`)
	check("ann@pve", tasks+running+"/log", http.StatusOK, "slow  on node")
	check("ann@pve", tasks+running+"/status", api.StatusUnreachable, "")
	check("ann@pve", "/sauh/tasks", http.StatusOK, `"exitstatus":"unknown: node n2 is offline"`)
	check("ann@pve", "/nodes/n2/tasks", http.StatusOK, finished)
	check("joe@pve", tasks+finished+"/log", http.StatusForbidden, "/nodes/n2")
	check("joe@pve", "/sauh/tasks", http.StatusOK, `"tasks":[]`)
}
