package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/output"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/model"
)

// runWatch watches a command that prints its run number and returns each of results in turn. Then it simulates Ctrl-C.
func runWatch(t *testing.T, out io.Writer, format string, results ...error) (stderr string, err error) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var errOut bytes.Buffer
	env := &command.Env{Stdout: out, Stderr: &errOut, Now: func() time.Time { return time.Unix(0, 0).UTC() }}
	w, n := &watch{env: env, out: out, format: format}, 0
	err = w.run(ctx, time.Millisecond, func() error {
		if n++; n > len(results) {
			stop()
			return ctx.Err()
		}
		if results[n-1] == nil {
			fmt.Fprintf(env.Stdout, "time %d\n", n)
		}
		return results[n-1]
	})
	if env.Stdout != out {
		t.Error("standard output was not restored")
	}
	return errOut.String(), err
}

func TestWatchRepeatsUntilCtrlC(t *testing.T) {
	unreachable := &client.UnreachableError{Address: "/run/sauh/api.sock", Err: io.EOF}
	const agentDown = "the Sauh agent on /run/sauh/api.sock closed the connection without responding; " +
		"check that it is running and retry\n"
	for format, want := range map[string][2]string{
		"table": {"time 1\n\n" + agentDown + "\ntime 3\n", ""},
		"json":  {"time 1\ntime 3\n", "sauh: " + agentDown},
		"yaml":  {"time 1\n---\ntime 3\n", "sauh: " + agentDown},
	} {
		var out bytes.Buffer
		stderr, err := runWatch(t, &out, format, nil, unreachable, nil)
		if diff := cmp.Diff(want, [2]string{out.String(), stderr}); diff != "" || err != nil {
			t.Errorf("%s: %v %s", format, err, diff)
		}
	}
}

func TestWatchStopsOnPermanentError(t *testing.T) {
	no := model.Errorf(model.ErrNotFound, "guest 999 does not exist")
	if _, err := runWatch(t, io.Discard, "table", nil, no, nil); !errors.Is(err, no) {
		t.Errorf("watch continues after %v", err)
	}
	if _, err := runWatch(t, io.Discard, "table", &client.UnreachableError{Err: io.EOF}, nil); err == nil {
		t.Error("watch waits for an agent that never responded")
	}
	if _, err := runWatch(t, io.Discard, "table", command.ExitStatus(3), nil); err != nil {
		t.Errorf("findings of `sauh doctor` ended the watch: %v", err)
	}
}

func TestWatchRedrawsInPlaceAndFitsTerminal(t *testing.T) {
	master, slave := ptytest.Open(t)
	if err := unix.IoctlSetWinsize(int(slave.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 4, Col: 40}); err != nil {
		t.Fatal(err)
	}
	getenv := func(string) string { return "" }
	if _, err := runWatch(t, output.Colored(slave, getenv), "table", nil, nil); err != nil {
		t.Fatal(err)
	}
	const head = "1970-01-01 00:00:00  (press Ctrl-C to exit)\x1b[K\r\n\x1b[K\r\n"
	want := "\x1b[?7l\x1b[H\x1b[J" + head + "time 1\x1b[K\r\n\x1b[J\x1b[?7h" + "\x1b[?7l\x1b[H" + head +
		"time 2\x1b[K\r\n\x1b[J\x1b[?7h"
	got := make([]byte, len(want))
	if _, err := io.ReadFull(master, got); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, string(got)); diff != "" {
		t.Error(diff)
	}
}
