package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/core/model"
)

// watched has a command that prints its number watched until it has run as often as there are ends, and then Ctrl-C comes.
func watched(t *testing.T, out io.Writer, format string, ends ...error) (stderr string, err error) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var errOut bytes.Buffer
	m := &Main{Stdout: out, Stderr: &errOut, Now: func() time.Time { return time.Unix(0, 0).UTC() }}
	w, n := &watch{m: m, out: out, format: format}, 0
	err = w.run(ctx, time.Millisecond, func() error {
		if n++; n > len(ends) {
			stop()
			return ctx.Err()
		}
		if ends[n-1] == nil {
			fmt.Fprintf(m.Stdout, "time %d\n", n)
		}
		return ends[n-1]
	})
	if m.Stdout != out {
		t.Error("what comes next is printed nowhere")
	}
	return errOut.String(), err
}

func TestWhatIsWatchedComesAgainAndAgainUntilCtrlC(t *testing.T) {
	away := &client.UnreachableError{Address: "/run/sauh/api.sock", Err: io.EOF}
	const gone = "the Sauh agent on /run/sauh/api.sock closed the connection before it answered: was it stopped? Try again\n"
	for format, want := range map[string][2]string{
		"table": {"time 1\n\n" + gone + "\ntime 3\n", ""},
		"json":  {"time 1\ntime 3\n", "sauh: " + gone},
		"yaml":  {"time 1\n---\ntime 3\n", "sauh: " + gone},
	} {
		var out bytes.Buffer
		stderr, err := watched(t, &out, format, nil, away, nil)
		if diff := cmp.Diff(want, [2]string{out.String(), stderr}); diff != "" || err != nil {
			t.Errorf("%s: %v %s", format, err, diff)
		}
	}
}

func TestWhatCannotBecomeRightIsNotWatched(t *testing.T) {
	no := model.Errorf(model.ErrNotFound, "guest 999 does not exist")
	if _, err := watched(t, io.Discard, "table", nil, no, nil); !errors.Is(err, no) {
		t.Errorf("it goes on after %v", err)
	}
	if _, err := watched(t, io.Discard, "table", &client.UnreachableError{Err: io.EOF}, nil); err == nil {
		t.Error("it waits for an agent that was never there")
	}
	if _, err := watched(t, io.Discard, "table", foundErrors, nil); err != nil {
		t.Errorf("what `sauh doctor` finds ends it: %v", err)
	}
}

func TestOnATerminalWhatIsWatchedStaysInItsPlaceAndFits(t *testing.T) {
	master, slave := openPTY(t)
	if err := unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 4, Col: 40}); err != nil {
		t.Fatal(err)
	}
	m := &Main{Getenv: func(string) string { return "" }}
	if _, err := watched(t, m.coloured(slave), "table", nil, nil); err != nil {
		t.Fatal(err)
	}
	const head = "1970-01-01 00:00:00  (Ctrl-C ends it)\x1b[K\r\n\x1b[K\r\n"
	want := "\x1b[?7l\x1b[H\x1b[J" + head + "time 1\x1b[K\r\n\x1b[J\x1b[?7h" + "\x1b[?7l\x1b[H" + head + "time 2\x1b[K\r\n\x1b[J\x1b[?7h"
	got := make([]byte, len(want))
	if _, err := io.ReadFull(master, got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Error(diff)
	}
}

func TestStatesHaveColoursOnATerminalAlone(t *testing.T) {
	_, slave := openPTY(t)
	for name, c := range map[string]struct {
		to   io.Writer
		env  string
		want bool
	}{"a terminal": {slave, "", true}, "NO_COLOR": {slave, "NO_COLOR=1", false}, "a simple terminal": {slave, "TERM=dumb", false}, "no terminal": {io.Discard, "", false}} {
		m := &Main{Getenv: func(key string) string {
			value, _ := strings.CutPrefix(c.env, key+"=")
			return strings.TrimSuffix(value, c.env)
		}}
		if _, got := m.coloured(c.to).(screen); got != c.want {
			t.Errorf("%s: %t", name, got)
		}
	}
	var b bytes.Buffer
	rows := [][]string{{"NAME", "STATUS", "NODE"}, {"running", "running", "n1"}, {"x", "stopped", "n2"}, {"x", "QEMU did not end", "n2"}}
	table(screen{&b}, rows...)
	facts(screen{&b}, "Name", "no", "Quorate", "no: most are away", "Status", "OK")
	want := "NAME     STATUS            NODE\nrunning  \x1b[32mrunning\x1b[0m           n1\nx        stopped           n2\nx        \x1b[31mQEMU did not end\x1b[0m  n2\n" +
		"Name:     no\nQuorate:  \x1b[31mno: most are away\x1b[0m\nStatus:   \x1b[32mOK\x1b[0m\n"
	if diff := cmp.Diff(want, b.String()); diff != "" {
		t.Error(diff)
	}
}

func TestAStateHasTheColourOfWhatItMeans(t *testing.T) {
	for c, states := range map[colour][]string{
		green:  {"running", "online", "started", "OK", "yes", "HEALTH_OK"},
		yellow: {"online, maintenance", "freeze", "migrate to n2", "paused", "WARNINGS: 2", "yes, but NOT n2: no guest of it is brought back"},
		red:    {"online, DISARMED (freeze)", "fenced", "offline", "online, lost nas", "NO: the cluster is disarmed", "storage nas is full"},
		"":     {"stopped", "disabled", "something"},
	} {
		for _, s := range states {
			if got := stateColour(s); got != c {
				t.Errorf("%q is %q, want %q", s, got, c)
			}
		}
	}
}

func TestAPersonSeesWhatATaskDoesAndNothingStays(t *testing.T) {
	var out bytes.Buffer
	a := &activity{w: &out, width: 60, what: "clone"}
	a.said("2026-01-02 03:04:05.000 disk scsi0 is copied")
	a.copied(model.MigrationProgress{Phase: "copy", TransferredBytes: 1 << 30, TotalBytes: 4 << 30})
	a.said("2026-01-02 03:04:06.000 not while there is a bar")
	a.copied(model.MigrationProgress{Phase: "copy", TransferredBytes: 4 << 30, TotalBytes: 4 << 30})
	a.said("TASK OK")
	a.clear()
	a.clear()
	want := "\rclone: disk scsi0 is copied\x1b[K" +
		"\rclone  [#####---------------]  25 %  1.0 GiB of 4.0 GiB\x1b[K" +
		"\rclone  [####################] 100 %  4.0 GiB of 4.0 GiB\x1b[K\r\x1b[K"
	if diff := cmp.Diff(want, out.String()); diff != "" {
		t.Error(diff)
	}
	m := &Main{Stderr: os.NewFile(^uintptr(0), "")}
	nobody := m.newActivity("clone")
	nobody.said("2026-01-02 03:04:05.000 x") // which writes nowhere
	nobody.clear()
}
