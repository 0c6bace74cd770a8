package sys

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Terminal is the master side of a pseudo-terminal in which a program runs. Read returns the program's output, and
// io.EOF once it has exited. Read and Write may be called concurrently, and Close interrupts both.
type Terminal struct {
	master *os.File
	leader *os.Process
	ended  chan struct{}
	status int // valid once ended is closed
}

// hangUpTimeout is how long a program may take to exit after its terminal is closed.
const hangUpTimeout = 2 * time.Second

// Login starts login(1) in a terminal. It logs user in without a password, or prompts for a name and password if user
// is "".
func Login(user string) (*Terminal, error) {
	path, err := exec.LookPath("login")
	if err != nil {
		return nil, fmt.Errorf("the login program is not installed (Debian package login): %w", err)
	}
	argv := []string{path}
	if user != "" {
		argv = append(argv, "-f", user)
	}
	return StartTerminal(argv, 0, 0)
}

// StartTerminal starts a program in a new terminal. The size is in characters.
func StartTerminal(argv []string, columns, rows uint16) (_ *Terminal, err error) {
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, fmt.Errorf("open a terminal: %w", err)
	}
	defer func() {
		if err != nil {
			_ = master.Close()
		}
	}()
	var slave *os.File
	err = control(master, func(fd int) error {
		if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
			return err
		}
		if err := unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: columns, Row: rows}); err != nil {
			return err
		}
		n, err := unix.IoctlGetInt(fd, unix.TIOCGPTN)
		if err != nil {
			return err
		}
		slave, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open a terminal: %w", err)
	}
	// Children must not inherit this process's OOM protection.
	//nolint:noctx // it lasts as long as its terminal
	cmd := exec.Command("/bin/sh",
		append([]string{"-c", `echo 0 >/proc/self/oom_score_adj; exec "$0" "$@"`}, argv...)...)
	cmd.Dir, cmd.Env = "/", []string{"TERM=xterm-256color", "PATH=" + os.Getenv("PATH")}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = slave, slave, slave
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := StartWithDefaultSlack(cmd); err != nil {
		_ = slave.Close()
		return nil, fmt.Errorf("start %s: %w", argv[0], err)
	}
	t := &Terminal{master: master, leader: cmd.Process, ended: make(chan struct{})}
	go func() {
		defer close(t.ended)
		// Read would end as soon as no process has the terminal open, and login closes it before it prompts.
		defer slave.Close()
		_ = cmd.Wait() // Wait reports the status
		t.status = ExitStatus(cmd.ProcessState)
	}()
	return t, nil
}

// StartWithDefaultSlack starts cmd with the default timer slack, regardless of [SetTimerSlack].
func StartWithDefaultSlack(cmd *exec.Cmd) error {
	return onThread(func() error {
		if err := resetTimerSlack(); err != nil {
			return err
		}
		return cmd.Start()
	})
}

// ExitStatus returns the status as a shell reports it: 128 plus the signal number for a program that was killed.
func ExitStatus(s *os.ProcessState) int {
	if s != nil {
		if w, ok := s.Sys().(syscall.WaitStatus); ok && w.Signaled() {
			return 128 + int(w.Signal())
		}
	}
	return s.ExitCode()
}

// Starting reports whether the program runs and has not yet switched its terminal out of line mode.
func (t *Terminal) Starting() bool {
	select {
	case <-t.ended:
		return false
	default:
	}
	var mode *unix.Termios
	err := control(t.master, func(fd int) (err error) {
		mode, err = unix.IoctlGetTermios(fd, unix.TCGETS)
		return err
	})
	return err == nil && mode.Lflag&unix.ICANON != 0
}

// Wait returns the program's [ExitStatus] when it has ended.
func (t *Terminal) Wait() int {
	<-t.ended
	return t.status
}

// control calls f with the file's descriptor, and leaves the file to Go's poller.
func control(file *os.File, f func(fd int) error) error {
	conn, err := file.SyscallConn()
	if err != nil {
		return err
	}
	closed := conn.Control(func(fd uintptr) { err = f(int(fd)) }) //nolint:gosec // a descriptor is small
	return errors.Join(closed, err)
}

func (t *Terminal) Read(p []byte) (int, error) {
	n, err := t.master.Read(p)
	if errors.Is(err, unix.EIO) { // no process has the slave side open
		err = io.EOF
	}
	return n, err
}

func (t *Terminal) Write(p []byte) (int, error) { return t.master.Write(p) }

// Resize sets the terminal's size in characters.
func (t *Terminal) Resize(columns, rows uint16) error {
	return control(t.master, func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Col: columns, Row: rows})
	})
}

// Close hangs up, which sends SIGHUP to the foreground processes. It kills the program if that does not exit in time.
func (t *Terminal) Close() error {
	err := t.master.Close()
	select {
	case <-t.ended:
	case <-time.After(hangUpTimeout):
		_ = t.leader.Kill()
		<-t.ended
	}
	return err
}
