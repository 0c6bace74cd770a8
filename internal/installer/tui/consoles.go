package tui

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/gdamore/tcell/v2"
	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/installer"
)

// Consoles are the terminals at which a user may sit: the screen and the first two serial ports. A BMC's
// serial-over-LAN is usually the second port.
type Consoles []*os.File

// OpenConsoles opens those that the machine has.
func OpenConsoles() (c Consoles) {
	for _, name := range []string{"/dev/tty1", "/dev/ttyS0", "/dev/ttyS1"} {
		f, err := os.OpenFile(name, os.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK, 0)
		if err != nil {
			continue
		}
		if serialName(f) != "" && setUpSerial(f) != nil { // the device file exists without the port
			f.Close()
			continue
		}
		c = append(c, f)
	}
	return c
}

func serialName(f *os.File) string {
	if name := strings.TrimPrefix(f.Name(), "/dev/"); strings.HasPrefix(name, "ttyS") {
		return name
	}
	return ""
}

// setUpSerial selects 115200 baud without modem control, and 80 by 24 characters.
func setUpSerial(f *os.File) error {
	raw, err := f.SyscallConn() // Fd would turn the deadlines off
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) {
		var t *unix.Termios
		if t, err = unix.IoctlGetTermios(int(fd), unix.TCGETS); err == nil {
			t.Cflag = unix.B115200 | unix.CS8 | unix.CREAD | unix.CLOCAL
			// A carriage return ends a line and is not translated, which distinguishes the Enter key from the line
			// feeds of an attached device.
			t.Iflag &^= unix.IXON | unix.ICRNL
			t.Lflag &^= unix.ECHO
			t.Cc[unix.VEOL] = '\r'
			err = errors.Join(unix.IoctlSetTermios(int(fd), unix.TCSETS, t),
				unix.IoctlSetWinsize(int(fd), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}))
		}
	})
	return errors.Join(controlErr, err)
}

// Write writes to all consoles. One that is stopped or broken does not hold up the installation.
func (c Consoles) Write(text []byte) (int, error) {
	for _, f := range c {
		_ = f.SetWriteDeadline(time.Now().Add(2 * time.Second))
		_, _ = f.Write(text)
	}
	return len(text), nil
}

// awaitEnter returns the console where the user presses Enter first.
func (c Consoles) awaitEnter(ctx context.Context) (*os.File, error) {
	fmt.Fprint(c, "Press Enter to start the Sauh installer.\nTekan Enter untuk memulai pemasang Sauh.\n")
	pressed := make(outcome[*os.File], 1)
	for _, f := range c {
		go func() { // it ends when the file is closed
			// Only an empty line counts: a device on a serial port may send or echo text.
			enter, line := "\n", make([]byte, 4096)
			if serialName(f) != "" {
				enter = "\r"
			}
			for n := 0; string(line[:n]) != enter; {
				var err error
				if n, err = f.Read(line); err != nil && !errors.Is(err, io.EOF) { // EOF is Ctrl+D
					return
				}
			}
			pressed.set(f)
		}()
	}
	return pressed.wait(ctx)
}

// Run runs the installer on the console that the user chooses.
func (c Consoles) Run(ctx context.Context, m installer.Machine) error {
	chosen, err := c.awaitEnter(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(c, "The installer runs on %s.\n", chosen.Name())
	for _, f := range c {
		if f != chosen { // closing the last descriptor would reset the port
			f.Close()
		}
	}
	defer chosen.Close()
	terminal, err := openTerminal(chosen)
	if err != nil {
		return fmt.Errorf("open %s: %w", chosen.Name(), err)
	}
	return Run(ctx, terminal, m, serialName(chosen))
}

func openTerminal(f *os.File) (tcell.Screen, error) {
	kind := "linux"
	if serialName(f) != "" {
		kind = "vt220" // every terminal program emulates it
	}
	info, err := tcell.LookupTerminfo(kind)
	if err != nil {
		return nil, err
	}
	tty, err := tcell.NewDevTtyFromDev(f.Name())
	if err != nil {
		return nil, err
	}
	return tcell.NewTerminfoScreenFromTtyTerminfo(tty, info)
}
