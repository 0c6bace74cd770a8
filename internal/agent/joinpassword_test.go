package agent_test

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cluster/certs"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
)

const rootPassword = "correct horse&battery"

// inOwnNamespaces runs the test again in new user, network and mount namespaces, and reports whether this is that run.
// Complete agents need that, because they listen on fixed ports and change kernel settings.
func inOwnNamespaces(t *testing.T) bool {
	const mark = "SAUH_TEST_ISOLATED"
	if os.Getenv(mark) != "" {
		testutil.Must(t, netlink.LinkSetUp(testutil.Value(netlink.LinkByName("lo"))(t)))
		if err := syscall.Mount("tmpfs", "/sys/kernel/mm/ksm", "tmpfs", 0, ""); !errors.Is(err, os.ErrNotExist) {
			testutil.Must(t, err)
		}
		return true
	}
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=9m")
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), mark+"=1"), t.Output(), t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET | syscall.CLONE_NEWNS,
		UidMappings: []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings: []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	if err := cmd.Start(); err != nil {
		t.Skipf("needs user namespaces: %v", err)
	}
	testutil.Must(t, cmd.Wait())
	return false
}

// runningAgent is a whole agent with the addresses 127.0.1.N and 127.0.2.N, and a client of its Unix socket.
type runningAgent struct {
	*client.Client
	agent *agent.Agent
}

// emulatingAgent returns an agent that skips the probe of KVM, which can take seconds of CPU time.
func emulatingAgent(t *testing.T, opts agent.Options) *agent.Agent {
	a := testutil.Value(agent.New(t.Context(), opts))(t)
	a.Host.SetProbed(qemu.Accel{Name: qemu.TCG}, qemu.Host{}, nil)
	return a
}

func runAgent(t *testing.T, number int, log io.Writer) runningAgent {
	opts := agenttest.NewAgentAt(t).Opts
	opts.Log = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	config := fmt.Sprintf(`{"node":"n%d","mgmt":"127.0.1.%[1]d","cluster":"127.0.2.%[1]d","bridge":"vmbr0"}`, number)
	testutil.Must(t, os.WriteFile(opts.Paths.Config, []byte(config), 0o600))
	a := emulatingAgent(t, opts)
	ended := make(chan error)
	go func() { ended <- a.Run(t.Context()) }()
	t.Cleanup(func() { testutil.Must(t, <-ended) })
	c := client.New(client.Options{Socket: opts.Paths.APISocket()})
	testutil.Eventually(t, "the agent responds", func() bool { _, err := c.Version(t.Context()); return err == nil })
	return runningAgent{c, a}
}

// join starts a join and waits for its task. params are pairs of names and values.
func (r runningAgent) join(ctx context.Context, host, fingerprint, password string, params ...string) error {
	form := url.Values{"hostname": {host}, "fingerprint": {fingerprint}, "password": {password}}
	for i := 0; i < len(params); i += 2 {
		form.Set(params[i], params[i+1])
	}
	data, err := r.Call(ctx, http.MethodPost, "/cluster/config/join", form)
	if err != nil {
		return err
	}
	upid := strings.Trim(string(data), `"`)
	// Proxmox VE's clients poll this path, also while the node is not a member.
	node, _ := client.TaskNode(upid)
	if _, err := r.Call(ctx, http.MethodGet, "/nodes/"+node+"/tasks/"+url.PathEscape(upid)+"/status", nil); err != nil {
		return fmt.Errorf("read the task's status: %w", err)
	}
	return r.WaitTask(ctx, upid, func(string) {}, func(model.Progress) {})
}

// reportedFingerprint waits until GET /cluster/config/join has the fingerprint of the first node.
func (r runningAgent) reportedFingerprint(t *testing.T) string {
	var info struct {
		Nodelist []struct {
			Fingerprint string `json:"pve_fp"`
		}
	}
	testutil.Eventually(t, "the fingerprint is published", func() bool {
		data := testutil.Value(r.Call(t.Context(), http.MethodGet, "/cluster/config/join", nil))(t)
		testutil.Must(t, json.Unmarshal(data, &info))
		return info.Nodelist[0].Fingerprint != ""
	})
	return info.Nodelist[0].Fingerprint
}

// useCustomCertificate gives a member a name in /etc/hosts, and a certificate of another CA for that name.
func useCustomCertificate(t *testing.T, m *agent.Member, name, address string) {
	hosts := filepath.Join(t.TempDir(), "hosts")
	testutil.Must(t, os.WriteFile(hosts, []byte(address+" "+name+"\n"), 0o600))
	testutil.Must(t, syscall.Mount(hosts, "/etc/hosts", "", syscall.MS_BIND, ""))
	ca := testutil.Value(certs.NewCA("public", time.Now()))(t)
	pair := testutil.Value(ca.Issue(name, nil, time.Now()))(t)
	testutil.Must(t, m.CustomCert.Set(certs.EncodeCert(pair.Cert), testutil.Value(certs.EncodeKey(pair.Key))(t)))
}

// startImpostor serves HTTPS on the API's port with an unrelated certificate, and counts requests.
func startImpostor(t *testing.T, address string) *atomic.Int32 {
	var requests atomic.Int32
	srv := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	srv.Listener.Close()
	srv.Listener, srv.TLS = testutil.Value(net.Listen("tcp", address+":8006"))(t), &tls.Config{}
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return &requests
}

// setRootPassword replaces the host's password check with one that accepts rootPassword for users, such as "a|b".
func setRootPassword(t *testing.T, users string) {
	dir := t.TempDir()
	checker := "#!/bin/sh\ncase $1 in " + users + ") ;; *) exit 1 ;; esac\n" +
		"[ \"$2\" = chkexpiry ] || [ \"$(tr -d '\\0')\" = '" + rootPassword + "' ]\n"
	testutil.Must(t, os.WriteFile(filepath.Join(dir, "unix_chkpwd"), []byte(checker), 0o700))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

func TestANodeJoinsWithTheRootPassword(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}
	dir, ctx := t.TempDir(), t.Context()
	setRootPassword(t, "root")
	log := testutil.Value(os.Create(filepath.Join(dir, "agents.log")))(t)
	t.Cleanup(func() { log.Close() })

	n1, n2 := runAgent(t, 1, log), runAgent(t, 2, log)
	testutil.Must(t, n1.CreateCluster(ctx, api.CreateClusterRequest{Name: "test"}))
	member := testutil.Value(n1.agent.Member())(t)
	fingerprint := n1.reportedFingerprint(t)
	testutil.Must(t, member.ReleaseLocalhost())
	useCustomCertificate(t, member, "n1.example.org", "127.0.1.1")
	impostorRequests := startImpostor(t, "127.0.1.9")

	const mismatch = "does not match the fingerprint, so the password was not sent"
	wrong := strings.Repeat("AB:", 31) + "AB"
	for why, tc := range map[string]struct {
		err  error
		want string
	}{
		"wrong fingerprint": {n2.join(ctx, "127.0.1.1", wrong, rootPassword), mismatch},
		"another server":    {n2.join(ctx, "127.0.1.9", fingerprint, rootPassword), mismatch},
		"no server":         {n2.join(ctx, "127.0.1.8", fingerprint, rootPassword), "127.0.1.8 is not responding"},
		"wrong password": {
			n2.join(ctx, "127.0.1.1", fingerprint, "wrong horse"), "authentication failure; check the",
		},
		"foreign link": {
			n2.join(ctx, "127.0.1.1", fingerprint, rootPassword, "link0", "192.0.2.1"), "not an address of",
		},
		"already a member": {n1.join(ctx, "127.0.1.1", fingerprint, rootPassword), "already a member of cluster test"},
	} {
		if tc.err == nil || !strings.Contains(tc.err.Error(), tc.want) {
			t.Errorf("%s: got %v, want %q", why, tc.err, tc.want)
		}
	}
	if n := impostorRequests.Load(); n != 0 {
		t.Errorf("the server with another certificate received %d requests", n)
	}
	if st := testutil.Value(n1.ClusterStatus(ctx))(t); len(st.Nodes) != 1 {
		t.Fatalf("after the failed joins the nodes are %+v", st.Nodes)
	}

	testutil.Must(t, n2.join(ctx, "n1.example.org", strings.ToLower(fingerprint), rootPassword,
		"link1", "address=127.0.3.2", "votes", "1"))
	st := testutil.Value(n2.ClusterStatus(ctx))(t)
	if len(st.Nodes) != 2 || st.Name != "test" || st.Local != "n2" {
		t.Fatalf("the new member reports %+v", st)
	}
	if n := st.Nodes[1]; n.Votes != 1 || n.Mgmt != "127.0.1.2" || n.Cluster != "127.0.3.2" {
		t.Errorf("the new member is %+v", n)
	}

	logged := string(testutil.Value(os.ReadFile(log.Name()))(t))
	for _, file := range testutil.Value(filepath.Glob(n2.agent.Opts.Paths.Tasks() + "/*.json"))(t) {
		logged += string(testutil.Value(os.ReadFile(file))(t))
	}
	for text, want := range map[string]bool{
		"horse": false, "sauh1-": false, "hidden=password": true, "TASK ERROR": true,
	} {
		if strings.Contains(logged, text) != want {
			t.Errorf("the agents' and tasks' logs contain %q: %t, want %t", text, !want, want)
		}
	}
}
