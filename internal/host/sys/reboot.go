package sys

import (
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// initialPIDNamespace is the inode number of the machine's own pid namespace: PROC_PID_INIT_INO in linux/proc_ns.h.
const initialPIDNamespace = 0xEFFFFFFC

var errTestBinary = errors.New("a test binary must not restart the machine that it runs on")

// inContainer reports whether this process is known to be in a pid namespace other than the machine's own. There
// reboot(2) only ends the namespace's init.
func inContainer() bool {
	var st unix.Stat_t
	return unix.Stat("/proc/self/ns/pid", &st) == nil && st.Ino != initialPIDNamespace
}

// OpenReset returns a function that resets the machine at once, and returns only with an error. It opens
// /proc/sysrq-trigger now, so that the reset needs nothing but one write. Unlike reboot(2), sysrq neither stops the
// watchdog nor waits for devices to shut down.
//
// sysrq knows no namespaces and would reset a container's host, so in a container the function is [Reboot].
func OpenReset() (func() error, error) {
	if inContainer() {
		return Reboot, nil
	}
	if testing.Testing() {
		return nil, errTestBinary
	}
	f, err := os.OpenFile("/proc/sysrq-trigger", os.O_WRONLY, 0)
	if err != nil {
		return nil, fmt.Errorf("prepare an immediate reset: %w", err)
	}
	return func() error {
		if _, err := f.WriteString("b"); err != nil {
			return fmt.Errorf("reset the machine: %w", err)
		}
		return errors.New("reset the machine: the kernel ignored sysrq b")
	}, nil
}

// Reboot restarts the machine with reboot(2), without stopping processes or syncing. The kernel still stops the
// watchdog and shuts down each device, which has no time limit. In a pid namespace, it kills the namespace's init at
// once. It returns only with an error.
func Reboot() error {
	if err := reboot(unix.LINUX_REBOOT_CMD_RESTART); err != nil {
		return fmt.Errorf("reset the machine: %w", err)
	}
	return nil
}

// ShutDownMachine syncs the disks and then restarts or powers off the machine without stopping processes first. It is
// for machines without a service manager. In a pid namespace, it kills the namespace's init. It returns only with an
// error.
func ShutDownMachine(restart bool) error {
	command := unix.LINUX_REBOOT_CMD_POWER_OFF
	if restart {
		command = unix.LINUX_REBOOT_CMD_RESTART
	}
	unix.Sync()
	if err := reboot(command); err != nil {
		return fmt.Errorf("shut down the machine: %w", err)
	}
	return nil
}

func reboot(command int) error {
	if testing.Testing() && !inContainer() {
		return errTestBinary
	}
	return unix.Reboot(command)
}
