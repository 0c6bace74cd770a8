package migration_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/agent/agenttest"
	"sauh.dev/sauh/internal/agent/cluster/peer"
	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/runtime/qemuvm"
	"sauh.dev/sauh/internal/agent/transfer/migration"
	corehealth "sauh.dev/sauh/internal/core/health"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil"
	"sauh.dev/sauh/internal/vm/qemu"
	"sauh.dev/sauh/internal/vm/qmp/qmptest"
)

// routeTo directs the calls to a node to a test server, which is closed at the end of the test.
func routeTo(n *agenttest.Node, p *peer.Client, name string, h http.HandlerFunc) {
	n.T.Helper()
	n.Put(model.NodePrefix+name, string(state.MustJSON(model.Node{Name: name, ID: 9})))
	srv := httptest.NewTLSServer(h)
	n.T.Cleanup(srv.Close)
	p.TLS = srv.Client().Transport.(*http.Transport).TLSClientConfig
	tr := testutil.Value(p.RoundTripper(name))(n.T).(*http.Transport)
	tr.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "tcp", srv.Listener.Addr().String())
	}
	tr.TLSClientConfig.ServerName = "example.com" // the name in the server's certificate
}

// The guest panics during the memory copy, after the target's check. The target's QEMU does not report that.
func TestTargetIsNotifiedOfAPanicDuringMigration(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	var requests []string
	peers := n.Peers(nil)
	routeTo(n, peers, "n9", func(w http.ResponseWriter, r *http.Request) {
		var body [64]byte
		k, _ := r.Body.Read(body[:])
		requests = append(requests, r.URL.Path+" "+string(body[:k]))
		_, _ = w.Write([]byte("{}"))
	})
	d := migration.NewSource(migration.SourceDeps{Peers: peers})
	p := qemuvm.NewVM(&qemu.Process{}, false, n.Agent.Log)
	var log []string
	logf := func(format string, args ...any) { log = append(log, fmt.Sprintf(format, args...)) }
	d.NotifyPanic(t.Context(), 100, p, "n9", logf)
	if len(requests)+len(log) != 0 {
		t.Errorf("a healthy guest was reported: %q, %q", requests, log)
	}
	p.Entry.Condition.Store(&corehealth.Condition{Fault: corehealth.FaultPanicked})
	d.NotifyPanic(t.Context(), 100, p, "n9", logf)
	d.NotifyPanic(t.Context(), 100, p, "n8", logf)
	if want := "/api2/json/sauh/peer/migrate/panicked {\"vmid\":100}"; len(requests) != 1 || requests[0] != want {
		t.Errorf("the target received %q, want %s", requests, want)
	}
	if len(log) != 2 || log[0] != "notified n9 of the guest's kernel panic" ||
		!strings.HasPrefix(log[1], "cannot notify n8 of the guest's kernel panic") {
		t.Errorf("the task log is %q", log)
	}
}

func TestGuestThatPanickedOnTheSourceIsUnhealthyOnTheTarget(t *testing.T) {
	n, _, _ := agenttest.NewStartNode(t)
	lab := qmptest.NewCluster()
	t.Cleanup(lab.Close)
	n.Member.Processes.Watch = nil
	spec := agenttest.RunningSpec()
	n.AddRunningVM(spec)
	notify := func() error {
		_, err := n.Member.MigrationTarget.Panicked(t.Context(), "n2", migration.PanickedRequest{VMID: 100})
		return err
	}
	testutil.WantError(t, notify(), model.ErrNotFound, "guest 100 has no migrated process on n1")

	spec.Incoming = true
	n.AddRunningVM(spec)
	p := qemuvm.Of(n.Member.Processes.Get(100))
	testutil.Must(t, lab.Start("n1").Listen(t.Context(), p.Spec().QMPSocket()))
	done := make(chan struct{})
	n.Member.Routines.Go(func() { defer close(done); n.Member.Health.WatchGuest(n.Member.Ctx, 100, p) })
	testutil.Must(t, notify())
	testutil.Eventually(t, "the guest is reported as panicked", func() bool {
		return p.Entry.Health().Fault == corehealth.FaultPanicked
	})
	n.Member.Cancel()
	<-done
}
