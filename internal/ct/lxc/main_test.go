package lxc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
)

const (
	sandboxEnv = "SAUH_LXC_TEST_SANDBOX"
	// holdEnv names an image that the test binary keeps mounted until it is killed.
	holdEnv = "SAUH_LXC_TEST_HOLD"
)

// noSandbox says why containers cannot run.
var noSandbox error

// TestMain runs the tests in new namespaces, because LXC changes the root cgroup and reads /etc/subuid.
func TestMain(m *testing.M) {
	if image := os.Getenv(holdEnv); image != "" {
		holdVolume(image)
	}
	if os.Getenv(sandboxEnv) != "" {
		noSandbox = setUpSandbox()
		os.Exit(m.Run())
	}
	status, err := runInSandbox()
	if noSandbox = err; err != nil {
		status = m.Run()
	}
	os.Exit(status)
}

func runInSandbox() (int, error) {
	root := cgroupRoot
	if _, err := os.Stat(filepath.Join(root, "unified")); err == nil {
		root = filepath.Join(root, "unified")
	}
	dir, err := os.MkdirTemp(root, "sauh-lxc-test-")
	if err != nil {
		return 0, err
	}
	defer sys.Cgroup(dir).Remove()
	group, err := os.Open(dir)
	if err != nil {
		return 0, err
	}
	defer group.Close()
	cmd := exec.Command("sh", append([]string{"-c", `"$@"; exit $?`, "init"}, os.Args...)...) // it reaps orphans
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), sandboxEnv+"=1"), os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNET, Unshareflags: unix.CLONE_NEWNS | unix.CLONE_NEWCGROUP,
		UseCgroupFD: true, CgroupFD: int(group.Fd()),
	}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	cmd.Wait()
	return cmd.ProcessState.ExitCode(), nil
}

func setUpSandbox() error {
	const ids = "/run/subids"
	err := sys.MountAll([]sys.Mount{
		{Source: "proc", Target: "/proc", Type: "proc"},
		{Source: "sysfs", Target: "/sys", Type: "sysfs"},
		{Source: "cgroup2", Target: cgroupRoot, Type: "cgroup2"},
		{Source: "run", Target: "/run", Type: "tmpfs", Flags: unix.MS_NODEV, Data: "mode=755"},
	})
	if err != nil {
		return err
	}
	scope := sys.Cgroup(cgroupRoot).Child("init.scope")
	return errors.Join(scope.Create(), scope.Add(1), scope.Add(os.Getpid()),
		os.WriteFile(ids, fmt.Appendln(nil, "root:100000:65536"), 0o644),
		unix.Mount(ids, "/etc/subuid", "", unix.MS_BIND, ""), unix.Mount(ids, "/etc/subgid", "", unix.MS_BIND, ""))
}
