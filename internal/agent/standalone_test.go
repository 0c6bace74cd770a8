package agent_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/nodeconfig"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

// browser uses the API port as the web UI does. It accepts every certificate.
type browser struct {
	t             *testing.T
	http          *http.Client
	address, csrf string
}

func newBrowser(t *testing.T, address string) *browser {
	transport := &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	t.Cleanup(transport.CloseIdleConnections)
	jar := testutil.Value(cookiejar.New(nil))(t)
	return &browser{t: t, address: address, http: &http.Client{Transport: transport, Jar: jar}}
}

// send returns the status line and body for a request such as "POST /cluster/config clustername=demo".
func (b *browser) send(ctx context.Context, request string) (string, error) {
	f := append(strings.SplitN(request, " ", 3), "")
	target := "https://" + b.address + ":8006" + api.Prefix + f[1]
	r := testutil.Value(http.NewRequestWithContext(ctx, f[0], target, strings.NewReader(f[2])))(b.t)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("CSRFPreventionToken", b.csrf)
	resp, err := b.http.Do(r)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return resp.Status + "\n" + string(body), err
}

func (b *browser) want(request, part string) (body string) {
	b.t.Helper()
	got, err := b.send(b.t.Context(), request)
	if err != nil || !strings.Contains(got, part) {
		b.t.Fatalf("%s: got %q, %v; want %q", request, got, err, part)
	}
	_, body, _ = strings.Cut(got, "\n")
	return body
}

func login(user, password string) string {
	return "POST /sauh/session " + url.Values{"username": {user}, "password": {password}}.Encode()
}

func (b *browser) logIn() api.Session {
	b.t.Helper()
	b.want(login("root@pam", rootPassword), "200 OK")
	var session struct{ Data api.Session }
	testutil.Must(b.t, json.Unmarshal([]byte(b.want("GET /sauh/session", "200 OK")), &session))
	b.csrf = session.Data.CSRF
	return session.Data
}

// awaitBanner waits until the console names the cluster and the certificate at address, and returns its fingerprint.
func (r runningAgent) awaitBanner(t *testing.T, address, cluster string) (fingerprint string) {
	t.Helper()
	testutil.Eventually(t, "the banner shows cluster "+cluster+" and the certificate of "+address, func() bool {
		text, _ := os.ReadFile(r.agent.Opts.Paths.Banner())
		fingerprint, _ = client.MemberFingerprint(t.Context(), address)
		return fingerprint != "" && strings.Contains(string(text), fingerprint[:47]+"\n  "+fingerprint[48:]+"\n") &&
			strings.Contains(string(text), "Cluster:   "+cluster+"\nWeb UI:    https://"+address+":8006/\n\nOpen")
	})
	return fingerprint
}

func TestANodeWithoutAClusterServesOnlyItsSetupToRoot(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	setRootPassword(t, "root|joe")
	occupant := testutil.Value(net.Listen("tcp", "127.0.1.1:8006"))(t)
	n := runAgent(t, 1, io.Discard)
	testutil.Eventually(t, "the banner reports the occupied port", func() bool {
		text, _ := os.ReadFile(n.agent.Opts.Paths.Banner())
		return strings.Contains(string(text), "The web UI cannot start")
	})
	newBrowser(t, "127.0.2.1").want("GET /access/domains", `[{"default":1,"realm":"pam","type":"pam"}]`)
	testutil.Must(t, occupant.Close())
	fingerprint := n.awaitBanner(t, "127.0.1.1", "none")

	join := api.PasswordJoin{Host: "127.0.1.1", Password: rootPassword, Fingerprint: fingerprint}
	if _, err := client.FetchJoinKey(t.Context(), join, time.Minute); err == nil ||
		!strings.Contains(err.Error(), "is not a cluster member") {
		t.Errorf("a join through this node: %v", err)
	}

	b := newBrowser(t, "127.0.1.1")
	for _, request := range []string{
		"GET /sauh/session", "GET /version", "GET /sauh/nodes/localhost/info", "POST /cluster/config clustername=demo",
		"POST /sauh/cluster/join key=x", "POST /sauh/cluster/restore", "POST /sauh/join", "POST /sauh/generation",
		login("root@pam", "wrong"), login("joe@pam", rootPassword), login("root@pve", rootPassword),
	} {
		b.want(request, "401 ")
	}
	if s := b.logIn(); s.Cluster != "" || s.Node != "n1" || s.Username != "root@pam" {
		t.Errorf("the session is %+v", s)
	}
	// A member behind another port of the same host keeps its login in PVEAuthCookie.
	site := &url.URL{Scheme: "https", Host: b.address, Path: "/"}
	b.http.Jar.SetCookies(site, []*http.Cookie{{Name: "PVEAuthCookie", Value: "of-a-member"}})
	b.want("GET /sauh/nodes/n1/info", `"standalone":{"url":"https://127.0.1.1:8006/","fingerprint":"`+fingerprint+`"}`)

	for _, request := range []string{
		"POST /sauh/cluster/restore", "POST /sauh/cluster/recover", "GET /sauh/cluster/recover", "GET /sauh/doctor",
		"POST /sauh/cluster/backup", "GET /nodes/n1/tasks", "GET /nodes/n1/status", "POST /cluster/config/join",
		"POST /nodes/n1/termproxy", "POST /access/users userid=joe@pam", "POST /access/openid/auth-url",
		"GET /sauh/session/permissions", "POST /sauh/cluster/key", "GET /sauh/coverage",
	} {
		b.want(request, "500 this node is not in a cluster")
	}
	b.want("POST /sauh/peer/guests", "401 ")
	b.want("POST /cluster/config clustername=no+spaces", "is not a valid cluster name")
	b.csrf = ""
	b.want("POST /cluster/config clustername=demo", "401 Permission denied - invalid csrf token")

	// Each further failure doubles the delay, so that it soon outlasts a slow request.
	testutil.Eventually(t, "the right password is refused after wrong ones", func() bool {
		for range 5 {
			b.want(login("root@pam", "wrong"), "401 ")
		}
		got, _ := b.send(t.Context(), login("root@pam", rootPassword))
		return strings.HasPrefix(got, "401 ")
	})
}

func TestAPIPortIsHandedOverWhenMembershipChanges(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	setRootPassword(t, "root")
	ctx := t.Context()
	log := testutil.Value(os.Create(filepath.Join(t.TempDir(), "agents.log")))(t)
	t.Cleanup(func() { log.Close() })
	n1, n2 := runAgent(t, 1, log), runAgent(t, 2, log)
	n1.awaitBanner(t, "127.0.1.1", "none")
	selfSigned := n2.awaitBanner(t, "127.0.1.2", "none")
	b1, b2 := newBrowser(t, "127.0.1.1"), newBrowser(t, "127.0.1.2")
	b1.logIn()
	b2.logIn()

	// This create fails after the hand-over, because a member also needs localhost.
	occupant := testutil.Value(net.Listen("tcp", "127.0.0.1:8006"))(t)
	b1.want("POST /cluster/config clustername=demo", "address already in use")
	testutil.Must(t, occupant.Close())
	n1.awaitBanner(t, "127.0.1.1", "none")
	b1.want("POST /cluster/config clustername=demo", "200 OK")
	b1.want("GET /sauh/session", "401 ")
	if s := b1.logIn(); s.Cluster != "demo" {
		t.Fatalf("the session after the create is %+v", s)
	}
	testutil.Must(t, testutil.Value(n1.agent.Member())(t).ReleaseLocalhost())

	b2.want("POST /sauh/cluster/join key=sauh1-wrong", "invalid join key")
	key := testutil.Value(n1.ClusterKey(ctx, time.Minute))(t).Key
	// The browser goes away as soon as the member has admitted the node.
	tab, closeTab := context.WithCancel(ctx)
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		_, _ = b2.send(tab, "POST /sauh/cluster/join key="+key)
	}()
	testutil.Eventually(t, "n2 is admitted", func() bool { return len(testutil.Value(n1.agent.Nodes(ctx))(t)) == 2 })
	closeTab()
	<-sent
	if n2.awaitBanner(t, "127.0.1.2", "demo") == selfSigned {
		t.Error("the member presents the self-signed certificate")
	}
	n1.awaitBanner(t, "127.0.1.1", "demo")
	testutil.Eventually(t, "the banner has the browsers' certificate", func() bool {
		return strings.Contains(string(testutil.Value(os.ReadFile(n1.agent.Opts.Paths.Banner()))(t)), "Safari")
	})
	testutil.Eventually(t, "n2 serves the cluster", func() bool { return n2.agent.Current.Load() != nil })

	testutil.Must(t, n2.Leave(ctx))
	if n2.awaitBanner(t, "127.0.1.2", "none") != selfSigned {
		t.Error("the self-signed certificate has changed")
	}
	b2.logIn()
	b2.want("GET /sauh/nodes/n2/info", `"former":"left cluster demo at `)
	logged := string(testutil.Value(os.ReadFile(log.Name()))(t))
	if strings.Contains(logged, "horse") || strings.Contains(logged, key) {
		t.Error("the log contains the password or the join key")
	}
}

func TestStartingMemberDoesNotServeSetupAPI(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	a := agenttest.NewAgentAt(t)
	ms := nodeconfig.Membership{Node: model.Node{Name: "n1"}}
	testutil.Must(t, nodeconfig.SaveJSON(a.Opts.Paths.Membership(), ms))
	a.OpenStandalone(t.Context())
	ln, err := network.ListenTCP(t.Context(), a.Cfg.Mgmt+":8006")
	if err != nil {
		t.Fatalf("the member cannot have its port: %v", err)
	}
	testutil.Must(t, ln.Close())
}

func TestTheBannerOffersTheWebUIOnlyWhereItCanWork(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	a := agenttest.NewAgentAt(t)
	unavailable := func() bool { return testutil.Value(a.Banner())(t).Unavailable }
	if !unavailable() {
		t.Error("the banner offers an address that the node does not have")
	}
	lo, address := testutil.Value(netlink.LinkByName("lo"))(t), testutil.Value(netlink.ParseAddr(a.Cfg.Mgmt+"/24"))(t)
	testutil.Must(t, netlink.AddrAdd(lo, address))
	if unavailable() {
		t.Error("the banner does not offer the node's address")
	}

	testutil.Must(t, syscall.Mount("tmpfs", "/usr/bin", "tmpfs", 0, "")) // in this test's mount namespace
	testutil.Must(t, os.WriteFile("/usr/bin/pmxcfs", nil, 0o700))
	a.OpenStandalone(t.Context())
	ln, err := network.ListenTCP(t.Context(), a.Cfg.Mgmt+":8006")
	if err != nil {
		t.Fatalf("Proxmox VE cannot have its port: %v", err)
	}
	testutil.Must(t, ln.Close())
	if !unavailable() {
		t.Error("the banner offers the port of Proxmox VE")
	}
}

// A starting agent must not mistake a cluster that was just created through its socket for one to resume. It would
// exit, because etcd's port is in use.
func TestAClusterCanBeCreatedWhileTheAgentIsStarting(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	// The agent's first call of QEMU is slow, as after a boot. It blocks until a cluster has been created, if that is
	// possible.
	bin, opts := t.TempDir(), agenttest.NewAgentAt(t).Opts
	const program = `#!/bin/sh
mkdir "$0.called" 2>/dev/null && for i in $(seq 20); do [ -e %s ] || sleep 0.1; done
echo 'QEMU emulator version 10.0.13'
`
	testutil.Must(t,
		os.WriteFile(filepath.Join(bin, qemu.Binary), fmt.Appendf(nil, program, opts.Paths.Membership()), 0o755))
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	testutil.Must(t,
		os.WriteFile(opts.Paths.Config, []byte(`{"node":"n1","mgmt":"127.0.1.1","cluster":"127.0.1.1"}`), 0o600))
	log, err := os.Create(filepath.Join(bin, "log"))
	testutil.Must(t, err)
	opts.Log = slog.New(slog.NewTextHandler(log, nil))
	a, ended := testutil.Value(agent.New(t.Context(), opts))(t), make(chan error, 1)
	go func() { ended <- a.Run(t.Context()) }()
	t.Cleanup(func() { testutil.Must(t, <-ended) })

	c := client.New(client.Options{Socket: opts.Paths.APISocket()})
	testutil.Eventually(t, "the agent responds", func() bool { _, err := c.Version(t.Context()); return err == nil })
	testutil.Must(t, c.CreateCluster(t.Context(), api.CreateClusterRequest{Name: "test"}))
	testutil.Eventually(t, "the agent has started or exited", func() bool {
		return len(ended) > 0 || strings.Contains(string(testutil.Value(os.ReadFile(log.Name()))(t)), "agent started")
	})
}
