package lxc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Command is a program to run as the container's root, with the container's confinement and limits.
type Command struct {
	// Args are the program and its arguments; empty is root's login shell.
	Args []string
	// Env has entries such as "LANG=C".
	Env []string
}

// checkNotPaused refuses an operation that would hang until the container is resumed.
func (p *Process) checkNotPaused() error {
	id := p.state.Spec.VMID
	if p.Paused() {
		return model.Errorf(model.ErrBusy, "container %s is paused; resume it with `sauh ct resume %[1]s`", id)
	}
	if p.Frozen() {
		return model.Errorf(model.ErrUnavailable, "container %s is frozen because this node's lease has expired", id)
	}
	_, err := p.initPID()
	return err
}

// tool is the command line of one of LXC's programs for this container.
func (p *Process) tool(name string, args ...string) []string {
	return slices.Concat([]string{name}, p.state.Spec.toolArgs(), args)
}

func (p *Process) attachArgs(c Command, defaults ...string) ([]string, error) {
	if err := p.checkNotPaused(); err != nil {
		return nil, err
	}
	argv := p.tool("lxc-attach", "--clear-env", "-u", "0", "-g", "0")
	for _, e := range slices.Concat(defaults, []string{"HOME=/root", "USER=root"}, p.state.Spec.Env, c.Env) {
		if name, _, ok := strings.Cut(e, "="); !ok || name == "" || strings.ContainsRune(e, 0) {
			return nil, model.Invalidf("env", "%q is not of the form NAME=VALUE", e)
		}
		argv = append(argv, "--set-var="+e)
	}
	if len(c.Args) == 0 {
		const shellField = 6
		entry, _ := p.lookUp("/etc/passwd", "root") // without it, the default applies
		c.Args = []string{"/bin/sh", "-l"}
		if len(entry) > shellField {
			c.Args[0] = cmp.Or(entry[shellField], c.Args[0])
		}
	}
	if slices.ContainsFunc(c.Args, func(a string) bool { return strings.ContainsRune(a, 0) }) {
		return nil, model.Invalidf("command", "an argument contains a NUL character")
	}
	return slices.Concat(argv, []string{"--"}, c.Args), nil
}

// Exec runs a command without a terminal and returns its exit status, which is 128 plus the signal if it was killed.
// It does not wait for processes that the command leaves behind. When ctx ends, the command's process group is
// killed. The streams may be nil; a read from stdin may still be pending when Exec returns.
func (p *Process) Exec(ctx context.Context, c Command, stdin io.Reader, stdout, stderr io.Writer) (int, error) {
	argv, err := p.attachArgs(c)
	if err != nil {
		return 0, err
	}
	// do not inherit the Sauh node agent's OOM protection
	const script = `echo 0 >/proc/self/oom_score_adj; exec "$0" "$@"`
	cmd := exec.CommandContext(ctx, "/bin/sh", append([]string{"-c", script}, argv...)...)
	cmd.Dir, cmd.Env = "/", []string{"PATH=" + os.Getenv("PATH")}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return unix.Kill(-cmd.Process.Pid, unix.SIGKILL) }
	// Always use pipes: LXC changes the owner of the streams to the container's root, so they must not be the node's
	// /dev/null.
	input, err := cmd.StdinPipe()
	if err != nil {
		return 0, err
	}
	defer input.Close()
	var copies sync.WaitGroup
	var outputs, childEnds []*os.File
	defer func() {
		sys.CloseAll(childEnds)
		for _, r := range outputs {
			_ = r.SetReadDeadline(time.Now()) // it may be closed
		}
		copies.Wait()
	}()
	for _, to := range []io.Writer{stdout, stderr} {
		r, w, err := os.Pipe()
		if err != nil {
			return 0, err
		}
		outputs, childEnds = append(outputs, r), append(childEnds, w)
		copies.Go(func() { copyOutput(cmp.Or(to, io.Discard), r) })
	}
	cmd.Stdout, cmd.Stderr = childEnds[0], childEnds[1]
	if err := sys.StartWithDefaultSlack(cmd); err != nil {
		return 0, fmt.Errorf("run lxc-attach: %w", err)
	}
	go func() {
		defer input.Close()
		if stdin != nil {
			_, _ = io.Copy(input, stdin) // the command need not read it all
		}
	}()
	if err := cmd.Wait(); ctx.Err() != nil {
		return 0, context.Cause(ctx)
	} else if cmd.ProcessState == nil {
		return 0, err
	}
	return sys.ExitStatus(cmd.ProcessState), nil
}

// copyOutput copies until the pipe's deadline, and then what is still in the pipe. It closes the pipe.
func copyOutput(to io.Writer, pipe *os.File) {
	defer pipe.Close()
	if _, err := io.Copy(to, struct{ io.Reader }{pipe}); !errors.Is(err, os.ErrDeadlineExceeded) {
		return
	}
	raw, err := pipe.SyscallConn()
	if err != nil {
		return
	}
	pending := 0
	_ = raw.Control(func(fd uintptr) { pending, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	_ = pipe.SetReadDeadline(time.Now().Add(releaseTimeout))
	_, _ = io.CopyN(to, pipe, int64(pending)) // the receiver may be gone
}

// startTerminal returns when LXC's program has switched to raw mode, which discards the input that came before.
func startTerminal(argv []string, columns, rows uint16) (*sys.Terminal, error) {
	terminal, err := sys.StartTerminal(argv, columns, rows)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
	defer cancel()
	// after a timeout, the user simply sees the hanging program
	_ = poll(ctx, func() bool { return !terminal.Starting() })
	return terminal, nil
}

// ExecTerminal starts a command on a terminal of the given size. The caller closes it, which hangs up.
func (p *Process) ExecTerminal(c Command, columns, rows uint16) (*sys.Terminal, error) {
	argv, err := p.attachArgs(c, "TERM=xterm-256color")
	if err != nil {
		return nil, err
	}
	return startTerminal(argv, columns, rows)
}

// Console connects to the container. mode is "tty" for its first free terminal, "console" for /dev/console, or
// "shell" for a shell without login. The caller closes it.
func (p *Process) Console(mode string) (*sys.Terminal, error) {
	const columns, rows = 80, 24
	s := p.state.Spec
	if mode == "shell" {
		return p.ExecTerminal(Command{}, columns, rows)
	}
	argv := p.tool("lxc-console", "--escape=-1") // no escape character, and so no banner
	switch {
	case mode == "console" && s.Console, mode == "tty" && s.TTYs == 0 && s.Console:
		argv = append(argv, "-t", "0")
	case mode != "tty" || s.TTYs == 0:
		return nil, model.Invalidf("cmode", "container %s was started without a %s; "+
			"set cmode to shell, or use `sauh ct exec`", s.VMID, mode)
	}
	if err := p.checkNotPaused(); err != nil {
		return nil, err
	}
	return startTerminal(argv, columns, rows)
}
