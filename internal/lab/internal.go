package lab

import (
	"context"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

// Internal runs the subcommands of `sauh lab internal`, which the lab itself invokes: room DIR (the lab's main
// process), init, exec DIR NODE ARGV…, chassis DIR NODE WORDS…, zfs-fuse ARGS…, uplink. It returns the exit status. A
// test binary that creates labs must call it from TestMain when its arguments start with "lab internal".
func Internal(args []string) int {
	command := ""
	if len(args) > 0 {
		command = args[0]
	}
	switch {
	case command == "room" && len(args) == 2:
		ready := inherited(3, "ready")
		if err := runSupervisor(args[1], ready); err != nil {
			return report(ready, err)
		}
		return 0
	case command == "init" && len(args) == 1:
		ready := inherited(4, "ready")
		return report(ready, runInit(inherited(3, "spec"), ready))
	case command == "exec" && len(args) >= 3:
		code, err := runIn(context.Background(), args[1], args[2], args[3:])
		if err != nil {
			fmt.Fprintln(os.Stderr, "sauh lab exec:", err)
			return 1
		}
		return code
	case command == "uplink" && len(args) == 1:
		if err := applyUplink(); err != nil {
			fmt.Fprintln(os.Stderr, "sauh lab:", err)
			return 1
		}
		return 0
	case command == "zfs-fuse":
		// In each unmount, zfs-fuse calls sync(2) and serves nothing meanwhile. That deadlocks with the file system of
		// a container on the pool.
		path, err := exec.LookPath(command)
		if err == nil {
			err = sys.ExecWithoutSync(path, args)
		}
		fmt.Fprintln(os.Stderr, "sauh lab: start zfs-fuse:", err)
		return 1
	case command == "chassis" && len(args) >= 3:
		answer, err := runChassis(context.Background(), args[1], args[2], args[3:])
		if err != nil {
			fmt.Fprintln(os.Stderr, "sauh lab: chassis:", err)
			return 1
		}
		fmt.Print(answer)
		return 0
	}
	fmt.Fprintln(os.Stderr, "sauh lab internal: these commands are for internal use by the lab; see `sauh lab --help`")
	return 1
}

// inherited returns an inherited file descriptor and marks it close-on-exec.
func inherited(fd int, name string) *os.File {
	unix.CloseOnExec(fd)
	return os.NewFile(uintptr(fd), name)
}

// report writes err to ready and to the log, and returns the exit status.
func report(ready *os.File, err error) int {
	fmt.Fprintln(os.Stderr, "sauh lab:", err)
	_, _ = ready.WriteString(err.Error())
	return 1
}
