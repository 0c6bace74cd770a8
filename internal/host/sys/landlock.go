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

// systemPaths returns the paths that ordinary programs need. None of them holds a secret of the node.
func systemPaths() []string {
	return []string{
		"/usr", "/lib", "/lib64", "/bin", "/etc/ld.so.cache", "/etc/ssl/openssl.cnf", "/etc/passwd",
		"/etc/nsswitch.conf", "/etc/hosts", "/etc/resolv.conf",
		"/dev/null", "/dev/zero", "/dev/urandom", "/sys/devices", "/sys/dev",
	}
}

// StartWithLandlock starts a program that can open only the given files and directories, and the system's common ones.
// Missing paths are skipped. It returns errors.ErrUnsupported, and starts nothing, if the kernel lacks Landlock
// (optional since Linux 5.13).
func StartWithLandlock(cmd *exec.Cmd, paths ...string) error {
	return onThread(func() error {
		if err := restrictTo(append(systemPaths(), paths...)); err != nil {
			return err
		}
		return cmd.Start()
	})
}

// restrictTo denies the calling thread, and thus its children, access to all other files.
func restrictTo(paths []string) error {
	const open = unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	rules := unix.LandlockRulesetAttr{Handled_access_fs: open}
	set, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&rules)),
		unsafe.Sizeof(rules.Handled_access_fs), 0)
	if errno == unix.ENOSYS || errno == unix.EOPNOTSUPP {
		return fmt.Errorf("landlock: %w", errors.ErrUnsupported)
	} else if errno != 0 {
		return fmt.Errorf("landlock: create ruleset: %w", errno)
	}
	defer func() { _ = unix.Close(int(set)) }()
	for _, path := range paths {
		if err := allowPath(int(set), path, open); err != nil && !errors.Is(err, fs.ErrNotExist) {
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

func allowPath(set int, path string, access uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	beneath := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, uintptr(set), unix.LANDLOCK_RULE_PATH_BENEATH,
		uintptr(unsafe.Pointer(&beneath)), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
