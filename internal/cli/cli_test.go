package cli_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"sauh.dev/sauh/internal/agent/admin/notify/notifytest"
	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/daemon"
	"sauh.dev/sauh/internal/core/doctor"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/testutil/golden"
)

// now is the fixed time in all test scripts, two hours after the timestamps of the demo data.
func now() time.Time { return time.Unix(demotest.Start+7200, 0).UTC() }

func TestMain(m *testing.M) {
	time.Local = time.UTC // backup names contain local times
	run := func() { os.Exit(sauh()) }
	names := map[string]func(){"sauh": run}
	// the Proxmox VE tools that sauh can be invoked as
	for _, name := range []string{"qm", "pct", "pvesm", "pvecm", "ha-manager", "pvesr", "pveum", "pveceph", "pvesh"} {
		names[name] = run
	}
	testscript.Main(m, names)
}

// sauh runs the program as cmd/sauh does, with fake daemons that print their arguments.
func sauh() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	m := &cli.Program{
		Name: filepath.Base(os.Args[0]),
		Env: command.Env{
			Version: model.Version{Version: "0.1.0", Commit: "0123abcd", Go: "go1.26"},
			Socket:  "/nowhere/api.sock",
			Stdin:   os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr, Getenv: os.Getenv, Now: now,
		},
		Examine: func(context.Context) doctor.Node { return doctor.Node{Name: "n1", Member: true} },
	}
	m.Daemons = daemon.Daemons{
		Agent: func(_ context.Context, config string) error {
			if config == "broken" {
				return errors.New("agent configuration broken:\nline 1: no JSON")
			}
			fmt.Println("agent with", config)
			return nil
		},
		Guard: func(_ context.Context, o daemon.GuardOptions) error {
			fmt.Println("guard with", o.Socket, o.Watchdog, o.CgroupRoot)
			return nil
		},
		Hold: func(socket string) error {
			fmt.Println("hold for", socket)
			return nil
		},
	}
	return m.Run(ctx, os.Args[1:])
}

// Each script in testdata runs against a real node, which the script command "node" prepares. $WEBHOOK is the URL of a
// server that accepts notifications.
func TestCommands(t *testing.T) {
	webhook := httptest.NewServer(&notifytest.Webhook{})
	t.Cleanup(webhook.Close)
	testscript.Run(t, testscript.Params{
		Dir: "testdata", UpdateScripts: golden.Updating(), RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			n := &scriptNode{Node: demotest.New(env.T().(testing.TB))}
			env.Values[nodeKey{}] = n
			env.Setenv("WEBHOOK", webhook.URL)
			env.Setenv("DIR", n.Dir)
			return serve(env, n)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"node": nodeCommand},
	})
}

// serve offers a script's API on a unix socket and at $REMOTE.
func serve(env *testscript.Env, handler http.Handler) error {
	dir, err := os.MkdirTemp("", "sauh-cli") // the script's own directory may be too long for a socket's path
	if err != nil {
		return err
	}
	socket := filepath.Join(dir, "api.sock")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		return err
	}
	srv := &http.Server{Handler: handler, ConnContext: server.LocalConnContext}
	served := make(chan struct{})
	go func() {
		defer close(served)
		_ = srv.Serve(ln)
	}()
	remote := httptest.NewUnstartedServer(handler)
	remote.Config.ErrorLog = log.New(io.Discard, "", 0) // hides the errors about untrusted certificates
	remote.StartTLS()
	env.Defer(remote.Close)
	env.Setenv("REMOTE", remote.URL)
	env.Setenv("SAUH_SOCKET", socket)
	env.Setenv("TWO_LINES", "a\n\tnodes n3")
	// with the race detector, each of the many commands would exit a second late
	env.Setenv("GORACE", "atexit_sleep_ms=0")
	env.Defer(func() {
		_ = srv.Close()
		<-served
		_ = os.RemoveAll(dir)
	})
	return nil
}

func TestInterruptedCommandExitsWith130(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var stderr strings.Builder
	m := &cli.Program{
		Env: command.Env{
			Stdout: io.Discard, Stderr: &stderr, Getenv: func(string) string { return "/nowhere" }, Now: now,
		},
	}
	if got := m.Run(ctx, []string{"cluster", "status"}); got != 130 || stderr.String() != "sauh: interrupted\n" {
		t.Errorf("status %d, %q", got, stderr.String())
	}
}
