package cli

import (
	"bytes"
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/access"
)

func TestLoginOnTerminalAsksToConfirmFingerprint(t *testing.T) {
	srv := httptest.NewUnstartedServer(server.New(demotest.New(t).Backend, server.Options{}))
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	home := t.TempDir()
	for _, c := range []struct {
		typed, wants string
		status       int
	}{
		{"perhaps\n", "sauh: certificate not trusted; no credentials were sent\n", 1},
		{"yes\n" + demotest.HostPassword + "\n", "(yes/no): password for root@pam: \n", 0},
	} {
		master, slave := ptytest.Open(t)
		if _, err := master.WriteString(c.typed); err != nil {
			t.Fatal(err)
		}
		var out, errOut bytes.Buffer
		m := &Program{Env: command.Env{
			Stdin: slave, Stdout: &out, Stderr: &errOut, Now: time.Now, Socket: "/nowhere/api.sock",
			Getenv: func(name string) string { return map[string]string{"HOME": home}[name] },
		}}
		if got := m.Run(t.Context(), []string{"login", srv.URL, "--user", "root@pam"}); got != c.status ||
			!strings.HasSuffix(errOut.String(), c.wants) {
			t.Errorf("typed %q: status %d, %q", c.typed, got, errOut.String())
		}
	}
	env := &command.Env{Getenv: func(name string) string {
		return map[string]string{"XDG_CONFIG_HOME": filepath.Join(home, ".config")}[name]
	}}
	if l, err := env.ReadLogin(); err != nil || l.User() != "root@pam" {
		t.Errorf("logged in as %s, %v", l.User(), err)
	}
}

func TestCtrlCCancelsLoginPrompt(t *testing.T) {
	srv := httptest.NewUnstartedServer(server.New(demotest.New(t).Backend, server.Options{}))
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	for typed, prompt := range map[string]string{"": "(yes/no): ", "yes\n": "password for root@pam: "} {
		master, slave := ptytest.Open(t)
		if _, err := master.WriteString(typed); err != nil {
			t.Fatal(err)
		}
		home := t.TempDir()
		var errOut screenText
		m := &Program{Env: command.Env{
			Stdin: slave, Stdout: io.Discard, Stderr: &errOut, Now: time.Now, Socket: "/nowhere/api.sock",
			Getenv: func(name string) string { return map[string]string{"HOME": home}[name] },
		}}
		ctx, interrupt := context.WithCancel(t.Context())
		defer interrupt()
		done := make(chan int)
		go func() { done <- m.Run(ctx, []string{"login", srv.URL, "--user", "root@pam"}) }()
		for !strings.HasSuffix(errOut.String(), prompt) {
			select {
			case status := <-done:
				t.Fatalf("status %d, %q", status, errOut.String())
			case <-time.After(10 * time.Millisecond):
			}
		}
		interrupt()
		select {
		case status := <-done:
			if status != 130 || !strings.HasSuffix(errOut.String(), prompt+"\nsauh: interrupted\n") {
				t.Errorf("status %d, %q", status, errOut.String())
			}
		case <-time.After(time.Minute):
			t.Fatalf("it prompts again: %q", errOut.String())
		}
	}
}

// screenText collects output that a test reads while the command runs.
type screenText struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *screenText) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *screenText) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// joesProvider authenticates everyone as joe, and redirects the browser back immediately.
type joesProvider struct{}

func (joesProvider) AuthURL(_ context.Context, _ access.Realm, redirect string, l access.OpenIDLogin) (string, error) {
	return redirect + "?" + url.Values{"code": {"joe"}, "state": {l.State}}.Encode(), nil
}

func (joesProvider) Claims(context.Context, access.Realm, string, string, access.OpenIDLogin) (map[string]any, error) {
	return map[string]any{"sub": "joe"}, nil
}

func TestBrowserLoginLogsInCommandLine(t *testing.T) {
	n := demotest.New(t)
	n.Backend.OpenID = joesProvider{}
	srv := httptest.NewUnstartedServer(server.New(n.Backend, server.Options{}))
	srv.Config.ErrorLog = log.New(io.Discard, "", 0)
	srv.StartTLS()
	defer srv.Close()
	n.ChangeUsers(func(b *access.Database) {
		_ = b.Realms.Set(access.Realm{
			Name: "corp", Type: access.OpenID,
			Options: map[string]string{"issuer-url": "https://x", "client-id": "y", "autocreate": "1"},
		})
	})
	shown, err := client.New(client.Options{URL: srv.URL}).Fingerprint(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	home := t.TempDir()
	var out bytes.Buffer
	var errOut screenText
	m := &Program{Env: command.Env{
		Stdin: strings.NewReader(""), Stdout: &out, Stderr: &errOut, Now: time.Now, Socket: "/nowhere/api.sock",
		Getenv: func(name string) string { return map[string]string{"HOME": home}[name] },
	}}
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	_, port, _ := net.SplitHostPort(free.Addr().String())
	free.Close()
	done := make(chan int)
	go func() {
		done <- m.Run(t.Context(), []string{
			"login", srv.URL, "--realm", "corp", "--fingerprint", shown, "--port", port,
		})
	}()
	for opened := false; ; {
		select {
		case status := <-done:
			if want := "logged in to " + srv.URL + " as joe@corp; run 'sauh logout' to log out\n"; status != 0 ||
				out.String() != want {
				t.Errorf("status %d, %q, %q", status, out.String(), errOut.String())
			}
			return
		case <-time.After(10 * time.Millisecond):
		}
		_, address, _ := strings.Cut(errOut.String(), "on this host:\n  ")
		if address, complete := strings.CutSuffix(address, "\n"); complete && !opened {
			opened = true
			page, err := http.Get(address)
			if err != nil {
				t.Fatal(err)
			}
			_ = page.Body.Close()
		}
	}
}
