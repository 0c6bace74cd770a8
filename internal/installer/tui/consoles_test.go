package tui

import (
	"bufio"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/cli/ptytest"
	"sauh.dev/sauh/internal/testutil"
)

// console returns a pseudo-terminal that has a console's name, and its other end.
func console(t *testing.T, name string) (device, cable *os.File) {
	cable, slave := ptytest.Open(t)
	fd := testutil.Value(unix.Open(slave.Name(), unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0))(t)
	device = os.NewFile(uintptr(fd), name)
	t.Cleanup(func() { device.Close() })
	if serialName(device) != "" {
		testutil.Must(t, setUpSerial(device))
	}
	return device, cable
}

func TestOnlyEnterChoosesAConsole(t *testing.T) {
	for name, enter := range map[string]string{"/dev/tty1": "\x04x\r\r", "/dev/ttyS1": "\r"} {
		ups, upsCable := console(t, "/dev/ttyS0")
		user, userCable := console(t, name)
		go func() {
			if line, _ := bufio.NewReader(userCable).ReadString('\n'); strings.HasPrefix(line, "Press Enter") {
				// This is more than the terminal buffers, so the write returns only after the first lines have been
				// read.
				_, _ = upsCable.WriteString(strings.Repeat("BATTERY OK\r\n\n", 20000))
				_, _ = userCable.WriteString(enter)
			}
		}()
		chosen := testutil.Value(Consoles{ups, user}.awaitEnter(testutil.Context(t, testutil.Timeout)))(t)
		if chosen != user {
			t.Errorf("Enter on %s chooses %s", name, chosen.Name())
		}
	}
}
