package cli

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
)

// newProgram serves h on a socket after delay, and returns a program that connects to it.
func newProgram(t *testing.T, h http.Handler, delay time.Duration) (m *Program, out, errOut *screenText) {
	t.Helper()
	dir, err := os.MkdirTemp("", "sauh-person") // t.TempDir may be too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	socket, listening := filepath.Join(dir, "api.sock"), make(chan struct{})
	srv := &http.Server{Handler: h, ConnContext: server.LocalConnContext}
	time.AfterFunc(delay, func() {
		defer close(listening)
		ln, err := net.Listen("unix", socket)
		if err != nil {
			t.Error(err)
			return
		}
		go func() { _ = srv.Serve(ln) }()
	})
	if delay == 0 {
		<-listening
	}
	t.Cleanup(func() {
		<-listening
		_ = srv.Close()
		_ = os.RemoveAll(dir)
	})
	out, errOut = &screenText{}, &screenText{}
	return &Program{Env: command.Env{
		Stdin: strings.NewReader(""), Stdout: out, Stderr: errOut, Now: time.Now,
		Getenv: func(name string) string { return map[string]string{"SAUH_SOCKET": socket}[name] },
	}}, out, errOut
}

func TestCommandWaitsForStartingAgent(t *testing.T) {
	n := demotest.New(t)
	m, out, errOut := newProgram(t, server.New(n.Backend, server.Options{}), 300*time.Millisecond)
	m.Examine = func(context.Context) doctor.Node { return doctor.Node{Name: "n1"} }
	if status := m.Run(t.Context(), []string{"doctor"}); status != 3 || strings.Contains(out.String(), "agent-down") {
		t.Errorf("status %d, %s%s", status, out, errOut)
	}
}

func TestCommandWaitsForAgentToRejoinCluster(t *testing.T) {
	b := demotest.New(t).Backend
	var calls atomic.Int32
	h := server.New(b, server.Options{})
	absent := server.New(server.Backend{Cluster: b.Cluster, Tasks: b.Tasks, Doctor: b.Doctor, NotMember: func() error {
		calls.Add(1)
		return model.Errorf(model.ErrUnavailable, "its agent is just starting")
	}}, server.Options{})
	m, out, errOut := newProgram(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if calls.Load() < 2 {
			absent.ServeHTTP(w, r)
			return
		}
		h.ServeHTTP(w, r)
	}), 0)
	if status := m.Run(t.Context(), []string{"doctor", "n1"}); status != 0 || calls.Load() != 2 {
		t.Errorf("status %d after %d calls, %s%s", status, calls.Load(), out, errOut)
	}
}

// idleEvents has no events. It sends on called when a stream starts to wait for one.
type idleEvents struct {
	api.Events
	called chan struct{}
}

func (q idleEvents) Next() <-chan struct{} {
	select {
	case q.called <- struct{}{}:
	default:
	}
	return nil
}

func TestCtrlCEndsEventStreamWithoutError(t *testing.T) {
	b, called := demotest.New(t).Backend, make(chan struct{}, 1)
	b.Events = idleEvents{b.Events, called}
	m, _, errOut := newProgram(t, server.New(b, server.Options{}), 0)
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	done := make(chan int)
	go func() { done <- m.Run(ctx, []string{"event"}) }()
	<-called
	interrupt()
	if status := <-done; status != 0 || errOut.String() != "" {
		t.Errorf("status %d, %q", status, errOut)
	}
}

func TestCommandsPromptOnTerminal(t *testing.T) {
	const leave = "Remove node n1 from cluster test and delete its copy of the cluster configuration? (yes/no): "
	for _, c := range []struct {
		args, typed, wants string
		status             int
		calls              []string
	}{
		{"cluster leave", "no\n", leave + "sauh: nothing was changed\n", 1, nil},
		{"cluster leave", "yes\n", leave, 0, []string{"Cluster.Leave"}},
		{"cluster leave --yes", "", "", 0, []string{"Cluster.Leave"}},
		{"cluster join", "KEY\n", "join key from 'sauh cluster key': \n", 0, []string{"Cluster.Join KEY"}},
	} {
		n := demotest.New(t)
		m, _, errOut := newProgram(t, server.New(n.Backend, server.Options{}), 0)
		master, slave := ptytest.Open(t)
		if _, err := master.WriteString(c.typed); err != nil {
			t.Fatal(err)
		}
		m.Env.Stdin = slave
		if status := m.Run(t.Context(), strings.Fields(c.args)); status != c.status || errOut.String() != c.wants {
			t.Errorf("%s: status %d, %q", c.args, status, errOut)
		}
		calls := n.Calls()
		for i := range calls {
			calls[i] = strings.TrimSpace(calls[i])
		}
		if !slices.Equal(calls, c.calls) {
			t.Errorf("%s: the agent was called with %q", c.args, calls)
		}
	}
}

func TestTheListOfRolesFitsOnATerminal(t *testing.T) {
	m, out, errOut := newProgram(t, server.New(demotest.New(t).Backend, server.Options{}), 0)
	if m.Run(t.Context(), []string{"role", "list"}) != 0 {
		t.Fatal(errOut)
	}
	master, slave := ptytest.Open(t)
	if err := unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 72}); err != nil {
		t.Fatal(err)
	}
	var shown bytes.Buffer
	seen := make(chan struct{})
	go func() {
		defer close(seen)
		_, _ = io.Copy(&shown, master) // until the other end is closed
	}()
	m.Env.Stdout = slave
	if m.Run(t.Context(), []string{"role", "list"}) != 0 {
		t.Fatal(errOut)
	}
	_ = slave.Close()
	<-seen
	words := func(text string) []string { // ignore line breaks in lists
		return strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune(" ,\r\n", r) })
	}
	if diff := cmp.Diff(words(out.String()), words(shown.String())); diff != "" {
		t.Error(diff)
	}
	for line := range strings.Lines(shown.String()) {
		if line = strings.TrimRight(line, "\r\n"); len(line) > 72 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
}
