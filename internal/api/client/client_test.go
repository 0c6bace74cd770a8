package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/testutil"
)

// dial serves handler on a unix socket and returns a client of it.
func dial(t *testing.T, handler http.Handler) *client.Client {
	t.Helper()
	socket := filepath.Join(t.TempDir(), "s")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	srv := &httptest.Server{Listener: ln, Config: &http.Server{Handler: handler, ConnContext: server.LocalConnContext}}
	srv.Start()
	t.Cleanup(srv.Close)
	c := client.New(client.Options{Socket: socket})
	t.Cleanup(c.Close)
	return c
}

func agent(t *testing.T, n *demotest.Node) *client.Client {
	return dial(t, server.New(n.Backend, server.Options{}))
}

// assertSame compares what a client receives with what the backend returns.
func assertSame[T any](t *testing.T, client, backend func(context.Context) (T, error)) {
	t.Helper()
	got, want := testutil.Value(client(t.Context()))(t), testutil.Value(backend(t.Context()))(t)
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty()); diff != "" {
		t.Errorf("%T (-want +got):\n%s", want, diff)
	}
}

func TestBackendResultsArriveUnchanged(t *testing.T) {
	n := demotest.New(t)
	n.ShowHAHistory()
	n.AddFile("nas/images/100/vm-100-disk-0.raw", 1<<20)
	c, b := agent(t, n), n.Backend
	assertSame(t, c.ClusterStatus, b.Cluster.Status)
	assertSame(t, c.Guests, b.Guests.List)
	assertSame(t, c.HAResources, b.HA.HAResources)
	assertSame(t, c.HAStatus, b.HA.HAStatus)
	assertSame(t, func(ctx context.Context) (api.NodeInfo, error) { return c.NodeInfo(ctx, "n1") }, b.Cluster.Info)
	assertSame(t, func(ctx context.Context) (api.HAExplanation, error) { return c.HAExplain(ctx, "vm:100") },
		func(ctx context.Context) (api.HAExplanation, error) { return b.HA.HAExplain(ctx, "vm:100") })
	assertSame(t, func(ctx context.Context) ([]storage.Volume, error) {
		return c.Content(ctx, client.LocalNode, "nas")
	},
		func(ctx context.Context) ([]storage.Volume, error) { return b.Storages.Content(ctx, "nas") })
	assertSame(t, c.Version, func(context.Context) (client.Version, error) {
		return client.Version{
			Release: "9.2", Version: "9.2.0", Commit: "0123456789abcdef", Sauh: "0.1.0", Go: "go1.27",
		}, nil
	})
}

func TestChangesReachTheBackendUnchanged(t *testing.T) {
	n := demotest.New(t)
	c, ctx := agent(t, n), t.Context()
	values := map[string]string{"tags": "a;b", "description": "50% & more=less\nü"}
	testutil.Must(t, c.SetGuestConfig(ctx, "n1", 100, values, []string{"cores"}, ""))
	got := testutil.Value(c.GuestConfig(ctx, "n1", 100, false))(t).Values
	if got["tags"] != values["tags"] || strings.TrimSpace(got["description"]) != values["description"] ||
		got["cores"] != "" {
		t.Errorf("the configuration is %q", got)
	}
	testutil.Must(t, c.SetFenceSecret(ctx, "b", "a & b"))
	if got := n.Get(model.ConfigPrefix + "priv/fence/b"); strings.TrimSpace(got) != "a & b" {
		t.Errorf("the secret is %q", got)
	}
	if err := c.DeleteVolume(ctx, "n1", "nas:100/a b#?.raw"); err == nil ||
		!strings.Contains(err.Error(), "a b#?.raw") {
		t.Errorf("deleting a volume with special characters: %v", err)
	}
}

func TestErrorResponseMatchesItsSentinel(t *testing.T) {
	for _, kind := range []error{
		model.ErrNoQuorum, model.ErrBusy, model.ErrConflict, model.ErrUnavailable, model.ErrExists, model.ErrInvalid,
		model.ErrNotFound,
	} {
		n := demotest.New(t)
		n.Fail("Power.Start", model.Errorf(kind, "a sentence"))
		_, err := agent(t, n).StartGuest(t.Context(), "n1", 101)
		var e *client.Error
		if !errors.Is(err, kind) || !errors.As(err, &e) {
			t.Errorf("%v was received as %v", kind, err)
		}
		if !errors.Is(kind, model.ErrNoQuorum) && err.Error() != "a sentence" {
			t.Errorf("%v says %q", kind, err)
		}
	}
}

func TestErrorListsAllInvalidParameters(t *testing.T) {
	_, err := agent(t, demotest.New(t)).CreateGuest(t.Context(), "n1", api.CreateGuestRequest{
		VMID: 200, Params: map[string]string{"cores": "x", "acpi": "y"},
	})
	if want := "acpi: type check ('boolean') failed - got 'y'; cores: type check ('integer') failed - " +
		"got 'x'"; err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestErrorWithoutBodyUsesStatusLine(t *testing.T) {
	c := dial(t, server.New(demotest.New(t).Backend, server.Options{Local: func(*http.Request) bool { return false }}))
	_, err := c.ClusterStatus(t.Context())
	want := &client.Error{Status: 401, Message: "No ticket"}
	var got *client.Error
	if !errors.As(err, &got) || got.Status != want.Status || got.Message != want.Message {
		t.Errorf("got %#v, want %#v", err, want)
	}
}

func TestMissingAgentErrorNamesSocket(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "none")
	_, err := client.New(client.Options{Socket: socket}).ClusterStatus(t.Context())
	want := fmt.Sprintf("the Sauh agent on %s is not responding; start it with 'systemctl start sauh-agent' or 'sauh "+
		"agent', or run 'sauh init' on a new node; if this machine is not a node, log in to one with 'sauh login "+
		"https://NODE:8006' (no such file or directory)", socket)
	var lost *client.UnreachableError
	if !errors.As(err, &lost) || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestAgentCrashIsNotReportedAsMissingAgent(t *testing.T) {
	c := dial(t, http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }))
	if _, err := c.StartGuest(t.Context(), "n1", 100); err == nil ||
		!strings.Contains(err.Error(), "closed the connection without responding") {
		t.Errorf("got %v", err)
	}
}

func TestWaitTaskReportsEachLineAndEachProgressOnce(t *testing.T) {
	n := demotest.New(t)
	n.PlanOnly = true
	n.ShowProgress()
	c, want := agent(t, n), demotest.Progress()
	upid, err := c.MigrateGuest(t.Context(), "n1", 100, "n2", true)
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	var progress []model.Progress
	err = c.WaitTask(t.Context(), upid, func(l string) { lines = append(lines, n.Mask(l)) }, func(p model.Progress) {
		progress = append(progress, p)
	})
	if err != nil {
		t.Error(err)
	}
	if diff := cmp.Diff([]string{"YYYY-MM-DD hh:mm:ss plan 100 on node n1", "TASK OK"}, lines); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(want, progress); diff != "" {
		t.Error(diff)
	}
}

func TestWaitTaskReturnsTheTasksOwnError(t *testing.T) {
	n := demotest.New(t)
	const reason = "image nas:100/vm-100-disk-0.qcow2 is locked by another process"
	c := agent(t, n)
	upid := testutil.Value(n.Backend.TaskRunner.RunTask(t.Context(), "qmstart",
		func(context.Context, func(string, ...any)) error { return errors.New(reason) }))(t)
	err := c.WaitTask(t.Context(), upid, nil, nil)
	var failed *client.TaskError
	if !errors.As(err, &failed) || failed.Task.UPID != upid || err.Error() != reason {
		t.Errorf("got %v", err)
	}
}

func TestCancellingWaitTaskDoesNotCancelTask(t *testing.T) {
	n := demotest.New(t)
	n.StallMigrations()
	c := agent(t, n)
	upid, err := c.MigrateGuest(t.Context(), "n1", 100, "n2", true)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	err = c.WaitTask(ctx, upid, func(string) { cancel() }, nil)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if log, _, _ := n.Backend.Tasks.TaskLog(t.Context(), upid, 0, 0); len(log) != 1 {
		t.Errorf("the task was cancelled: %v", log)
	}
}

func TestWaitTaskToleratesShortOutage(t *testing.T) {
	n := demotest.New(t)
	n.PlanOnly = true
	inner := server.New(n.Backend, server.Options{})
	var requests atomic.Int32 // the client retries a broken request on another connection
	c := dial(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/tasks/") && requests.Add(1) <= 3 {
			panic(http.ErrAbortHandler)
		}
		inner.ServeHTTP(w, r)
	}))
	upid, err := c.StartGuest(t.Context(), "n1", 101)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.WaitTask(t.Context(), upid, nil, nil); err != nil || requests.Load() <= 3 {
		t.Errorf("got %v after %d requests", err, requests.Load())
	}
}

func TestConsoleReturnsEOFWhenGuestExits(t *testing.T) {
	n := demotest.New(t)
	n.Console = func(port net.Conn) { _, _ = io.WriteString(port, "login: ") }
	n.Boot(100)
	conn, err := agent(t, n).Console(t.Context(), "n1", 100)
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(conn)
	if string(b) != "login: " || err != nil {
		t.Errorf("got %q, %v", b, err)
	}
	_ = conn.Close()
	n.WaitForConsoles()
}

func TestHTTPSUsesURLAndTransport(t *testing.T) {
	n := demotest.New(t)
	srv := httptest.NewTLSServer(server.New(n.Backend, server.Options{Local: func(*http.Request) bool { return true }}))
	t.Cleanup(srv.Close)
	c := client.New(client.Options{URL: srv.URL + "/", TLS: srv.Client().Transport.(*http.Transport).TLSClientConfig})
	defer c.Close()
	if st, err := c.ClusterStatus(t.Context()); err != nil || st.Name != "test" {
		t.Errorf("got %v, %v", st, err)
	}
}
