package cli

import (
	"bytes"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/core/access"
)

// authenticatorApp is an authenticator app: it reads the URI from the screen and types the current code.
type authenticatorApp struct {
	screen *bytes.Buffer
	typed  *strings.Reader
}

func (a *authenticatorApp) Read(p []byte) (int, error) {
	if a.typed == nil {
		uri, _, _ := strings.Cut(a.screen.String(), "\n")
		totp, err := access.ParseTOTP(uri)
		if err != nil {
			return 0, err
		}
		a.typed = strings.NewReader(totp.Code(time.Now().Unix()/totp.Period) + "\n")
	}
	return a.typed.Read(p)
}

func TestAddingAuthenticatorAppRequiresItsCode(t *testing.T) {
	dir, err := os.MkdirTemp("", "sauh-tfa") // t.TempDir may be too long for a socket's path
	if err != nil {
		t.Fatal(err)
	}
	defer os.RemoveAll(dir)
	socket := filepath.Join(dir, "api.sock")
	ln, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	n := demotest.New(t)
	srv := &http.Server{Handler: server.New(n.Backend, server.Options{}), ConnContext: server.LocalConnContext}
	go func() { _ = srv.Serve(ln) }()
	defer srv.Close()
	run := func(args ...string) (int, string) {
		var out, errOut bytes.Buffer
		m := &Program{Env: command.Env{
			Stdin: &authenticatorApp{screen: &out}, Stdout: &out, Stderr: &errOut, Now: time.Now,
			Getenv: func(name string) string { return map[string]string{"SAUH_SOCKET": socket}[name] },
		}}
		status := m.Run(t.Context(), args)
		return status, out.String() + errOut.String()
	}
	if status, text := run("user", "tfa", "add", "root@pam", "--comment", "phone"); status != 0 ||
		!strings.Contains(text, "\nroot@pam now needs a code from this app to log in;") {
		t.Fatalf("status %d, %s", status, text)
	}
	if status, text := run("user", "tfa", "list"); status != 0 || !strings.Contains(text, "root@pam  totp  ") ||
		!strings.Contains(text, "phone") {
		t.Errorf("status %d, %s", status, text)
	}
	_, list := run("user", "tfa", "list")
	id := strings.Fields(strings.Split(list, "\n")[1])[2]
	for _, verb := range []string{"disable", "enable"} {
		status, text := run("user", "tfa", verb, "root@pam", id)
		if _, list := run("user", "tfa", "list"); status != 0 ||
			strings.Contains(list, "(disabled)") != (verb == "disable") {
			t.Errorf("%s: status %d, %s\n%s", verb, status, text, list)
		}
	}
}
