//go:build linux

package sys

import (
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"unsafe"

	"golang.org/x/sys/unix"
)

// common is what programs of the system open for themselves. Nothing in it is a secret of the node.
func common() []string {
	return []string{
		"/usr", "/lib", "/lib64", "/bin", "/etc/ld.so.cache", "/etc/ssl/openssl.cnf", "/etc/passwd", "/etc/nsswitch.conf", "/etc/hosts", "/etc/resolv.conf",
		"/dev/null", "/dev/zero", "/dev/urandom", "/sys/devices", "/sys/dev",
	}
}

// StartWithin starts a program that can open no files but the given ones, all that lies in the given directories, and what programs of the system need. Paths that are not there are
// left out. errors.ErrUnsupported: the kernel has no Landlock, which is an option of Linux 5.13 and newer, and nothing was started.
func StartWithin(cmd *exec.Cmd, paths ...string) error {
	return onThread(func() error {
		if err := reachOnly(append(common(), paths...)); err != nil {
			return err
		}
		return cmd.Start()
	})
}

// reachOnly takes all other files from the calling thread, and so from its children.
func reachOnly(paths []string) error {
	const open = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	rules := unix.LandlockRulesetAttr{Handled_access_fs: open}
	set, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&rules)), unsafe.Sizeof(rules.Handled_access_fs), 0)
	if errno == unix.ENOSYS || errno == unix.EOPNOTSUPP {
		return fmt.Errorf("landlock: %w", errors.ErrUnsupported)
	} else if errno != 0 {
		return fmt.Errorf("landlock: create ruleset: %w", errno)
	}
	defer func() { _ = unix.Close(int(set)) }()
	for _, path := range paths {
		if err := reach(int(set), path, open); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("landlock: allow %s: %w", path, err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return fmt.Errorf("set no_new_privs: %w", err)
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, set, 0, 0); errno != 0 {
		return fmt.Errorf("landlock: %w", errno)
	}
	return nil
}

func reach(set int, path string, access uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	beneath := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(set), unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&beneath)), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
