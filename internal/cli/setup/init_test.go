package setup

import (
	"context"
	"errors"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/setup"
	"sauh.dev/sauh/internal/setup/setuptest"
	"sauh.dev/sauh/internal/testutil"
)

// runInit runs the command with a responsive agent, and a doctor that returns the given error.
func runInit(t *testing.T, d *setuptest.Debian, stdin, args string, doctor error) (string, error) {
	t.Helper()
	var out strings.Builder
	env := &command.Env{
		Stdin: strings.NewReader(stdin), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" },
		Socket: filepath.Join(t.TempDir(), "s"), Dispatch: func(context.Context, ...string) error { return doctor },
	}
	ln, err := new(net.ListenConfig).Listen(t.Context(), "unix", env.Socket)
	testutil.Must(t, err)
	agent := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"data":{"standalone":{"url":"https://10.9.1.11:8006/","fingerprint":"AB:CD"}}}`))
	})}
	go func() { _ = agent.Serve(ln) }()
	defer agent.Close()
	cmd := initCommand(env, func() (setup.Machine, error) { return d.Machine, nil })
	cmd.SilenceErrors, cmd.SilenceUsage = true, true
	cmd.SetArgs(append([]string{}, strings.Fields(args)...))
	err = cmd.ExecuteContext(t.Context())
	return out.String(), err
}

func TestInitSuggestsWhatItDetects(t *testing.T) {
	d := setuptest.New(t)
	out, err := runInit(t, d, "n1\n\n10.9.2.11/24\n\n\nyes\n", "", command.ExitStatus(2))
	testutil.Must(t, err)
	for _, want := range []string{
		"Node name [debian]", "address [10.9.1.11]", "network [ens5]", "+ auto vmbr0", "node is ready",
		"log in as root at https://10.9.1.11:8006/\n", "  AB:CD\n",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing from:\n%s", want, out)
		}
	}
	if config := d.Files()["/etc/sauh/agent.json"]; !strings.Contains(config, `"cluster": "10.9.2.11"`) {
		t.Errorf("agent.json is %s", config)
	}
}

func TestInitAsksAgainForAWrongAnswer(t *testing.T) {
	d := setuptest.New(t)
	out, err := runInit(t, d, "Bad Name\n\n10.9.2.11/24\nens4\n\n"+"n1\n"+"10.9.2.11/24\n\nyes\n", "", nil)
	testutil.Must(t, err)
	for _, want := range []string{
		`error: "Bad Name" cannot`, "error: ens4 has the management address", "node is ready",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("%q is missing from:\n%s", want, out)
		}
	}
}

func TestInitChangesNothingWithoutConsent(t *testing.T) {
	for _, c := range []struct{ stdin, args, want string }{
		{"", "--dry-run", "reload the network"},
		{"", "", "use --yes"},
		{"\n\n\n\nno\n", "", "canceled"},
		{"", "--yes --mgmt x", `--mgmt: "x" is not`},
	} {
		d := setuptest.New(t)
		files := len(d.Files())
		out, err := runInit(t, d, c.stdin, c.args, nil)
		if err != nil {
			out = err.Error()
		}
		if !strings.Contains(out, c.want) || (err == nil) != (c.args == "--dry-run") || len(d.Changes) > 0 ||
			len(d.Files()) != files {
			t.Errorf("%+v: got %q, %v and the changes %v", c, out, err, d.Changes)
		}
	}
}

func TestInitFailsIfDoctorFindsErrors(t *testing.T) {
	out, err := runInit(t, setuptest.New(t), "", "--yes", command.ExitStatus(3))
	if !errors.Is(err, command.ExitStatus(3)) || strings.Contains(out, "node is ready") {
		t.Errorf("got %v and\n%s", err, out)
	}
}
