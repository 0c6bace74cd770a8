package vm

import (
	"bytes"
	"context"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/cli/command"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/core/model"
)

func TestOnATerminalProgressIsOneLineThatIsRewritten(t *testing.T) {
	var out bytes.Buffer
	p := &progress{w: &out, width: 40}
	p.show(model.Progress{Phase: "prepare"})
	p.show(model.Progress{Phase: "copy", Round: 1})
	p.end()
	p.end()
	if diff := cmp.Diff("\rpreparing the target\x1b[K\rcopy, round 1, dirty rate 0 B/s, expect\x1b[K\n",
		out.String()); diff != "" {
		t.Error(diff)
	}
}

func TestEscapeKeyEndsConsoleAndRestoresTerminal(t *testing.T) {
	master, slave := ptytest.Open(t)
	settings := func() *unix.Termios {
		s, err := unix.IoctlGetTermios(int(slave.Fd()), unix.TCGETS)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	before := settings()
	near, guest := net.Pipe()
	typed := make(chan string, 1)
	go func() {
		// The guest's first byte shows that the terminal is raw by now.
		_, _ = io.WriteString(guest, "#")
		_, _ = master.WriteString("ls\x03\r\x1dnot this")
		b, _ := io.ReadAll(guest)
		typed <- string(b)
	}()
	var out, errOut bytes.Buffer
	env := &command.Env{Stdin: slave, Stdout: &out, Stderr: &errOut}
	if err := console(t.Context(), env, near, "n1", 100, 0x1d); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff("ls\x03\r", <-typed); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(before, settings()); diff != "" {
		t.Error(diff)
	}
	if want := "connected to guest 100 on node n1; press Ctrl-] to detach\r\n\r\ndetached from the console of guest " +
		"100\r\n"; errOut.String() != want {
		t.Errorf("got %q, want %q", errOut.String(), want)
	}
}

func TestConsoleEndsWithGuestWithoutInput(t *testing.T) {
	r, w, err := os.Pipe() // an input that never ends
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	near, guest := net.Pipe()
	go func() {
		_, _ = io.WriteString(guest, "bye\n")
		_ = guest.Close()
	}()
	var out bytes.Buffer
	env := &command.Env{Stdin: r, Stdout: &out, Stderr: io.Discard}
	if err := console(t.Context(), env, near, "n1", 100, 0x1d); err != nil || out.String() != "bye\n" {
		t.Errorf("got %q, %v", out.String(), err)
	}
}

func TestTheConsoleEndsWithItsContext(t *testing.T) {
	near, guest := net.Pipe()
	defer guest.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	env := &command.Env{Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: io.Discard}
	if err := console(ctx, env, near, "n1", 100, 0x1d); err != nil {
		t.Errorf("got %v", err)
	}
}
