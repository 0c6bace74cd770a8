package agent_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/agent"
	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/ceph"
	core "sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
)

func TestDoctorCollectsLocalNodeStatus(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	n.Storage("nas", "\tshared 1\n")
	got := n.Member.Backend.Doctor.Examine(t.Context())
	if got.Name != "n1" || !got.Agent || !got.Member || got.QEMU == nil || got.QEMU.Version != "10.0.13" ||
		got.Guard == nil || !got.Guard.Responds {
		t.Errorf("%+v", got)
	}
	if len(got.Storages) != 1 || got.Storages[0].Name != "nas" || got.Storages[0].Failed != "" ||
		got.Storages[0].Total == 0 {
		t.Errorf("storages: %+v", got.Storages)
	}
	for i, want := range []string{"10.0.0.1", "10.0.1.1"} { // no test machine has these addresses
		if len(got.Addresses) != 2 || got.Addresses[i].Address != want || got.Addresses[i].Interface != "" {
			t.Errorf("addresses: %+v", got.Addresses)
		}
	}
	if len(got.Certificates) != 1 {
		t.Errorf("certificates: %+v", got.Certificates)
	}
}

func TestDoctorReportsHAProtectionAndVolumesLeftOnOtherNodes(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	for _, id := range []model.VMID{200, 201, 202} {
		n.Put(model.GuestConfigKey("n1", id), "memory: 64\n")
	}
	n.Put(state.HAResourcesKey, "vm: 200\n\nvm: 201\n")
	n.Put(model.HAStatusPrefix+"vm:200", `{"state":"error","node":"n1","reason":"boom"}`)
	n.Put(model.LeftBehindKey(202, "n2"), `{"unused0":"loc:202/vm-202-disk-0.raw"}`)
	got := map[core.Code]string{}
	for _, f := range testutil.Value(server.Examine(t.Context(), n.Member.Backend))(t).Findings {
		got[f.Code] = f.Reason
	}
	check := testutil.Value(n.Member.Backend.HA.HACheck(t.Context(), false))(t)
	for code, want := range map[core.Code]string{
		core.HAGuestDown: "vm:200: it is in error state: boom", core.HAUnprotected: "vm:201: " + check.Guests[1].Reason,
		core.VolumeLeft: "guest 202 left unused0 (loc:202/vm-202-disk-0.raw) on n2; see 'sauh vm reattach 202'",
	} {
		if got[code] != want {
			t.Errorf("%s: got %q, want %q", code, got[code], want)
		}
	}
}

func TestDoctorWorksWithoutAgent(t *testing.T) {
	agenttest.ExitingQEMU(t) // a real one would boot to probe the accelerator
	a := agenttest.NewAgentAt(t)
	testutil.Must(t, os.Remove(a.Opts.Paths.Config))
	unknown := agent.Examine(t.Context(), a.Opts)
	if unknown.Agent || unknown.Member || unknown.Guard == nil || unknown.Guard.Responds ||
		len(unknown.Unchecked) == 0 ||
		!strings.HasPrefix(unknown.Unchecked[len(unknown.Unchecked)-1].Why,
			"configuration file "+a.Opts.Paths.Config+" does not exist") {
		t.Errorf("%+v", unknown)
	}
	testutil.Must(t,
		os.WriteFile(a.Opts.Paths.Config, []byte(`{"node": "n1", "mgmt": "10.0.0.1", "cluster": "10.0.1.1"}`), 0o600))
	if known := agent.Examine(t.Context(), a.Opts); known.Name != "n1" || known.Agent || len(known.Addresses) != 2 {
		t.Errorf("%+v", known)
	}
}

func TestConcurrentCallersShareOneDoctorRun(t *testing.T) {
	var checks atomic.Int32
	begun, end := make(chan struct{}), make(chan struct{})
	c := &agent.Examiner{Check: func(context.Context) core.Node {
		if checks.Add(1) == 1 {
			close(begun)
			<-end
		}
		return core.Node{Name: "n1"}
	}}
	done := make(chan core.Node, 2)
	go func() { done <- c.Examine(t.Context()) }()
	<-begun
	go func() { done <- c.Examine(t.Context()) }()
	stacks := make([]byte, 1<<20)
	waiting := regexp.MustCompile(`Mutex\)\.Lock\(.*\n.*\n.*\(\*examiner\)\.Examine`)
	testutil.Eventually(t, "the second caller waits for the lock", func() bool { // synctest cannot wait for a mutex
		return waiting.Match(stacks[:runtime.Stack(stacks, true)])
	})
	close(end)
	if a, b := <-done, <-done; a.Name != "n1" || b.Name != "n1" || checks.Load() != 1 {
		t.Errorf("%d examinations", checks.Load())
	}
	if c.Examine(t.Context()); checks.Load() != 2 {
		t.Errorf("a later call returned the cached result")
	}
}

func TestCephHealthIsChecked(t *testing.T) {
	dir := t.TempDir()
	conf, program := filepath.Join(dir, "ceph.conf"), filepath.Join(dir, "ceph")
	testutil.Must(t, os.WriteFile(conf, nil, 0o600))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	for script, want := range map[string]*core.Ceph{
		`echo '{"health":{"status":"HEALTH_WARN","checks":{"OSD_DOWN":{"summary":{"message":"1 osds down"}}}}}'`: {
			Health: "HEALTH_WARN", Reasons: []string{"1 osds down"},
		},
		`echo "RADOS timed out" >&2; exit 1`:          {Reasons: []string{ceph.ErrUnresponsive.Error()}},
		`echo "RADOS permission denied" >&2; exit 13`: nil, // unrelated to Ceph's health
	} {
		testutil.Must(t, os.WriteFile(program, []byte("#!/bin/sh\n"+script+"\n"), 0o700))
		var n core.Node
		note, err := agent.CheckCeph(t.Context(), conf)
		if err == nil {
			note(&n)
		}
		if diff := cmp.Diff(want, n.Ceph); diff != "" || (err == nil) != (want != nil) {
			t.Errorf("%s: %v %s", script, err, diff)
		}
	}
	t.Setenv("PATH", t.TempDir())
	note, err := agent.CheckCeph(t.Context(), conf)
	testutil.Must(t, err)
	var n core.Node
	if note(&n); n.Ceph != nil {
		t.Errorf("a node without Ceph's programs: %+v", n.Ceph)
	}
}

func TestTheClockOfAnotherNodeIsCompared(t *testing.T) {
	n := agenttest.NewNode(t)
	n.Put(model.NodePrefix+"n2",
		string(state.MustJSON(model.Node{Name: "n2", ID: 2, Mgmt: "127.0.0.1", Cluster: "127.0.0.1"})))
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"data":%d}`, time.Now().Add(time.Hour).UnixNano())
	}))
	t.Cleanup(server.Close)
	p := n.Peers(&tls.Config{})
	rt, err := p.RoundTripper("n2")
	testutil.Must(t, err)
	tr := rt.(*http.Transport)
	tr.TLSClientConfig = &tls.Config{InsecureSkipVerify: true}
	tr.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}
	o, err := agent.Offset(t.Context(), p, "n2")
	if err != nil || o.Node != "n2" || (o.Ahead-time.Hour).Abs() > o.Uncertainty || o.Uncertainty <= 0 {
		t.Errorf("%+v %v", o, err)
	}
}
