package sys

import (
	"bufio"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/testutil"
)

func startTerminal(t *testing.T, script string) (*Terminal, *bufio.Reader) {
	t.Helper()
	term, err := StartTerminal([]string{"/bin/sh", "-c", script}, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = term.Close() })
	return term, bufio.NewReader(term)
}

func TestProgramHasItsOwnTerminal(t *testing.T) {
	term, out := startTerminal(t, `cat /proc/self/oom_score_adj; read line; stty size; tty; echo "$line" >/dev/tty`)
	if line, err := out.ReadString('\n'); line != "0\r\n" {
		t.Errorf("the program is exempt from the OOM killer: %q, %v", line, err)
	}
	if err := term.Resize(132, 43); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(term, "hello\r"); err != nil {
		t.Fatal(err)
	}
	rest, err := io.ReadAll(out)
	if got := strings.ReplaceAll(string(rest), "\r", ""); err != nil ||
		!strings.HasPrefix(got, "hello\n43 132\n/dev/pts/") || !strings.HasSuffix(got, "\nhello\n") {
		t.Errorf("%q, %v", got, err)
	}
}

// login closes its terminal, hangs it up and opens it again.
func TestLoginPromptsForAName(t *testing.T) {
	if !testutil.Privileged() {
		t.Skip("login needs the privilege to hang up its terminal")
	}
	term := testutil.Value(Login(""))(t)
	defer term.Close()
	if prompt, err := bufio.NewReader(term).ReadString(':'); err != nil || !strings.HasSuffix(prompt, "login:") {
		t.Errorf("got %q, %v; want a login prompt", prompt, err)
	}
}

func TestOutputContinuesAfterTheProgramReopensItsTerminal(t *testing.T) {
	_, out := startTerminal(t, `tty=$(tty); exec <&- >&- 2>&-; sleep 0.2; echo again >$tty`)
	if got, err := io.ReadAll(out); string(got) != "again\r\n" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

// Closing the terminal leaves no process behind, however the program reacts.
func TestClosingTerminalEndsItsProgram(t *testing.T) {
	for _, script := range []string{"echo $$; sleep 100", "trap '' HUP; echo $$; while :; do sleep 0.1; done"} {
		term, out := startTerminal(t, script)
		line, err := out.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		pid, err := strconv.Atoi(strings.TrimSpace(line))
		if err != nil {
			t.Fatal(err)
		}
		read := make(chan error, 1)
		go func() { _, err := out.ReadByte(); read <- err }()
		if err := term.Close(); err != nil {
			t.Error(err)
		}
		if err := unix.Kill(pid, 0); err == nil {
			t.Errorf("%s: process %d is still running", script, pid)
		}
		select {
		case err := <-read:
			if err == nil {
				t.Error("the terminal is still readable")
			}
		case <-time.After(time.Minute):
			t.Error("a read does not return")
		}
	}
}
