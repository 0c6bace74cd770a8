package cli

import (
	"bufio"
	"os"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/agent/agenttest/demotest"
	"sauh.dev/sauh/internal/api/server"
	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/testutil"
)

// fixedFd is a file whose Fd may be called while it is being closed. The command does not wait for its last read of
// standard input, which only tests close.
type fixedFd struct {
	*os.File
	fd uintptr
}

func (f fixedFd) Fd() uintptr { return f.fd }

func TestACommandInAContainerFollowsTheTerminalAndRestoresIt(t *testing.T) {
	master, slave := ptytest.Open(t)
	fd, n := int(slave.Fd()), demotest.New(t)
	n.BootContainer()
	m, _, errOut := newProgram(t, server.New(n.Backend, server.Options{}), 0)
	m.Env.Stdin, m.Env.Stdout = fixedFd{slave, slave.Fd()}, slave
	before := testutil.Value(unix.IoctlGetTermios(fd, unix.TCGETS))(t)
	testutil.Must(t, unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: 100, Row: 30}))
	status := make(chan int, 1)
	go func() { status <- m.Run(t.Context(), []string{"ct", "exec", "200", "size"}) }()
	testutil.Eventually(t, "the command is running", func() bool {
		return len(status) > 0 || strings.Contains(strings.Join(n.Calls(), "\n"), "terminal true")
	})
	testutil.Must(t, unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: 120, Row: 40}))
	testutil.Must(t, syscall.Kill(os.Getpid(), syscall.SIGWINCH))
	if got := <-status; got != 0 {
		t.Fatalf("status %d: %s", got, errOut)
	}
	// A terminal that is not raw would add a carriage return.
	if line, _ := bufio.NewReader(master).ReadString('\n'); line != "{100 30} {120 40}\n" {
		t.Errorf("the command printed %q", line)
	}
	if after := testutil.Value(unix.IoctlGetTermios(fd, unix.TCGETS))(t); *after != *before {
		t.Errorf("the terminal's settings changed from %+v to %+v", before, after)
	}
}
