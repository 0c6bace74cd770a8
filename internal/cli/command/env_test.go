package command

import (
	"strings"
	"testing"

	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/testutil"
)

// The author of a comment must not be able to send control sequences to a reader's terminal.
func TestControlCharactersAreEscaped(t *testing.T) {
	const hostile = "nightly\x1b]0;root\x07\x1b[2J\u009b1A\rall is well"
	var out strings.Builder
	env := &Env{Stdout: &out, Stderr: &out}
	env.Say("%s", hostile)
	env.Warn("2026-01-02 03:04:05.000 WARN: " + hostile)
	env.Warn("2026-01-02 03:04:05.000 NOTE: " + hostile)
	output.Table(&out, []string{"COMMENT"}, []string{hostile})
	output.Fields(&out, "Comment", hostile)
	const shown = `nightly\x1b]0;root\x07\x1b[2J\x9b1A`
	if got := out.String(); strings.ContainsAny(got, "\x1b\x07\r\u009b") || strings.Count(got, shown) != 5 {
		t.Errorf("printed %q", got)
	}
	if got := output.Escape("a\tb\nwürzig"); got != "a\tb\nwürzig" {
		t.Errorf("harmless text became %q", got)
	}
}

// While a node's agent (the per-node daemon) is down, root's commands there must not go to the cluster of an earlier
// login.
func TestRootIgnoresSavedLoginWhileAgentIsDown(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("needs root")
	}
	home, run := t.TempDir(), t.TempDir()
	for socket, want := range map[string]bool{run + "/api.sock": false, run + "/nowhere/api.sock": true} {
		env := &Env{Socket: socket, Getenv: func(name string) string { return map[string]string{"HOME": home}[name] }}
		if err := env.WriteLogin(Login{URL: "https://n1:8006", Token: "joe@pve!x"}); err != nil {
			t.Fatal(err)
		}
		if _, remote, err := env.RemoteLogin(); remote != want || err != nil {
			t.Errorf("%s: elsewhere %v, %v", socket, remote, err)
		}
	}
}
