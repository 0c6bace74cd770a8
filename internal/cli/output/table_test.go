package output

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"sauh.dev/sauh/internal/cli/ptytest"
)

func TestStatesAreColouredOnlyOnTerminal(t *testing.T) {
	_, slave := ptytest.Open(t)
	for name, c := range map[string]struct {
		to   io.Writer
		env  string
		want bool
	}{
		"a terminal": {slave, "", true}, "NO_COLOR": {slave, "NO_COLOR=1", false},
		"a simple terminal": {slave, "TERM=dumb", false}, "no terminal": {io.Discard, "", false},
	} {
		getenv := func(key string) string {
			value, _ := strings.CutPrefix(c.env, key+"=")
			return strings.TrimSuffix(value, c.env)
		}
		if _, got := Colored(c.to, getenv).(Screen); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
	var b bytes.Buffer
	rows := [][]string{
		{"NAME", "STATUS", "NODE"},
		{"running", "running", "n1"},
		{"x", "stopped", "n2"},
		{"x", "QEMU did not end", "n2"},
	}
	Table(Screen{&b}, rows...)
	Fields(Screen{&b}, "Name", "no", "Quorate", "no: most are away", "Status", "OK")
	want := "NAME     STATUS            NODE\nrunning  \x1b[32mrunning\x1b[0m           n1\n" +
		"x        stopped           n2\nx        \x1b[31mQEMU did not end\x1b[0m  n2\n" +
		"Name:     no\nQuorate:  \x1b[31mno: most are away\x1b[0m\nStatus:   \x1b[32mOK\x1b[0m\n"
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Error(diff)
	}
}

func TestStateColours(t *testing.T) {
	for c, states := range map[colour][]string{
		green: {"running", "online", "started", "OK", "yes", "HEALTH_OK"},
		yellow: {
			"online, maintenance", "freeze", "migrate to n2", "paused", "WARNINGS: 2",
			"yes, but NOT n2: no guest of it is brought back",
		},
		red: {
			"online, DISARMED (freeze)", "fenced", "offline", "online, lost nas", "NO: the cluster is disarmed",
			"storage nas is full",
		},
		"": {"stopped", "disabled", "something"},
	} {
		for _, s := range states {
			if got := stateColour(s); got != c {
				t.Errorf("%q is %q, want %q", s, got, c)
			}
		}
	}
}
