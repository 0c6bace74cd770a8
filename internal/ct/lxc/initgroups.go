package lxc

import (
	"cmp"
	"debug/elf"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// Debian's LXC applies lxc.init.groups only in a privileged container. In an unprivileged one, LXC therefore runs this
// program as root, which changes the IDs and executes the real command.
const (
	// switchUserArgument, as the first argument, makes any program that imports this package run switchUser.
	switchUserArgument = "switch-container-user"
	// switchUserFile is the program's name in the container's /dev, and in the dev directory of the mountTree.
	switchUserFile = ".sauh-init"
)

func init() { //nolint:gochecknoinits // the rest of the program must not be initialized in a container
	if len(os.Args) > 3 && os.Args[1] == switchUserArgument {
		fmt.Fprintf(os.Stderr, "run %s: %v\n", os.Args[3], switchUser(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
}

// switchUser returns only if it fails. list has the user, the primary group and the other groups, separated by commas.
func switchUser(list string, command []string) error {
	var ids []int
	for word := range strings.SplitSeq(list, ",") {
		id, err := strconv.Atoi(strings.TrimSpace(word))
		if err != nil {
			return err
		}
		ids = append(ids, id)
	}
	if len(ids) < 2 {
		return errors.New("the group is missing")
	}
	for fd := range 3 { // as LXC does, so that the user can open /dev/stdout; /dev/null is the node's
		var st unix.Stat_t
		if unix.Fstat(fd, &st) == nil && st.Rdev != unix.Mkdev(1, 3) {
			_ = unix.Fchown(fd, ids[0], -1) // the descriptor itself works regardless
		}
	}
	if err := errors.Join(syscall.Setgroups(ids[2:]), syscall.Setgid(ids[1]), syscall.Setuid(ids[0])); err != nil {
		return err
	}
	// The container must still die with LXC's monitor, and a change of user clears that.
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return err
	}
	program, err := exec.LookPath(command[0])
	if err != nil && !errors.Is(err, exec.ErrDot) {
		return err
	}
	return syscall.Exec(program, command, os.Environ())
}

func (s Spec) switchesUser() bool {
	groups := s.rawValue("lxc.init.groups")
	return len(s.IDMap) > 0 && groups != "" && groups != s.rawValue("lxc.init.gid")
}

// withCommand completes the arguments of lxc-start, which end with "--".
func (s Spec) withCommand(args []string) []string {
	if !s.switchesUser() {
		return append(args, s.Entrypoint...)
	}
	command := s.Entrypoint
	if len(command) == 0 {
		command = strings.Fields(cmp.Or(s.rawValue("lxc.init.cmd"), "/sbin/init"))
	}
	ids := cmp.Or(s.rawValue("lxc.init.uid"), "0") + "," + cmp.Or(s.rawValue("lxc.init.gid"), "0") + "," +
		s.rawValue("lxc.init.groups")
	mount := s.path(mountDir, "dev", switchUserFile) + " dev/" + switchUserFile + " none bind,create=file 0 0"
	return slices.Concat([]string{"-s", "lxc.init.uid=0", "-s", "lxc.init.gid=0", "-s", "lxc.mount.entry=" + mount},
		args, []string{"/dev/" + switchUserFile, switchUserArgument, ids}, command)
}

// addSwitchUser puts this program, read-only, where the container's root can reach it.
func (t *mountTree) addSwitchUser() error {
	if !t.spec.switchesUser() {
		return nil
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	if isDynamic(program) {
		return errors.New("lxc.init.groups needs a statically linked sauh; build it with CGO_ENABLED=0, as make does")
	}
	target := t.path("dev", switchUserFile)
	if err := os.WriteFile(target, nil, 0o600); err != nil {
		return err
	}
	if err := unix.Mount(program, target, "", unix.MS_BIND, ""); err != nil {
		return fmt.Errorf("lxc.init.groups: mount %s: %w", program, err)
	}
	return unix.MountSetattr(unix.AT_FDCWD, target, 0, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
}

// isDynamic reports whether a program needs the node's libraries, which a container lacks.
func isDynamic(program string) bool {
	f, err := elf.Open(program)
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	return f.Section(".interp") != nil
}
