//go:build lab

package vmtest

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"sauh.dev/sauh/internal/lab/image"
)

// nfsModules are the kernel modules for NFS, with their dependencies.
func nfsModules() []string {
	return strings.Fields(hostModules + `sunrpc grace lockd nfs dns_resolver nfsv4 nfs_acl auth_rpcgss nfsd`)
}

// genericFileSystemTests matches the storagetest cases to skip. They pass but are not specific to NFS, and under
// emulation would take as long as the rest together.
const genericFileSystemTests = "TestNFSPassesTheSuite/(Bad|Malformed|AGuestCanUse|AnImportMayGrow|ASnapshotKeeps|" +
	"ABaseIsNever|AVolumeIsCopied)|TestGuestStallsDuringServerOutage"

// Runs the tests of the subpackage nfs in a VM whose kernel has the NFS client and server.
func TestTheNFSDriverWorksWithARealServer(t *testing.T) {
	t.Parallel()
	init := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/nfs")
	runInVM(t, 1, image.DirectOptions{Kernel: image.StandardKernel, Modules: nfsModules(), Init: init},
		"-test.skip="+genericFileSystemTests)
}

// compile builds a static program with a go command whose last argument is a package.
func compile(t *testing.T, args ...string) (program string) {
	t.Helper()
	last := len(args) - 1
	program = filepath.Join(t.TempDir(), filepath.Base(args[last]))
	cmd := exec.CommandContext(t.Context(), "go",
		append(args[:last:last], "-trimpath", "-ldflags=-s -w", "-o", program, args[last])...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// hostModules are the 9p modules, in dependency order, through which a VM sees the host's programs.
const hostModules = "netfs 9pnet 9pnet_virtio 9p "

// vmTimeout stops a VM that does not finish. It is not a speed target.
const vmTimeout = 90 * time.Minute

// runInVM boots a VM with that many CPUs, whose init runs tests with args. The tests must pass. It returns their
// output.
func runInVM(t *testing.T, cpus int, o image.DirectOptions, args ...string) (printed string) {
	t.Helper()
	return runInVMWith(t, cpus, o, nil, args...)
}

// runInVMWith is like runInVM, with extra QEMU arguments.
func runInVMWith(t *testing.T, cpus int, o image.DirectOptions, devices []string, args ...string) (printed string) {
	t.Helper()
	kernel, initrd, err := image.Direct(t.Context(), t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	machine := exec.CommandContext(t.Context(), "qemu-system-x86_64", append(devices, "-accel", "tcg", "-machine", "pc",
		"-m", "1536", "-smp", strconv.Itoa(cpus), "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", kernel, "-initrd", initrd,
		"-append", "console=ttyS0 quiet loglevel=3 panic=1 mitigations=off no_timer_check rdinit=/init -- -test.v "+
			"-test.timeout="+vmTimeout.String()+" "+strings.Join(args, " "),
		"-serial", "stdio", "-virtfs", "local,path=/usr,mount_tag=usr,security_model=none,readonly=on")...)
	machine.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := machine.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := machine.Start(); err != nil {
		t.Fatal(err)
	}
	stop := time.AfterFunc(vmTimeout+time.Minute, func() { _ = machine.Process.Kill() })
	defer stop.Stop()
	passed := false
	for in := bufio.NewScanner(out); in.Scan(); {
		t.Log(in.Text())
		printed += in.Text() + "\n"
		passed = passed || strings.HasPrefix(in.Text(), "VM ended 0")
	}
	if err := machine.Wait(); err != nil || !passed {
		t.Errorf("the tests in the machine failed: %v", err)
	}
	return printed
}
