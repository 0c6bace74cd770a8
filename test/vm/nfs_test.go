//go:build room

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

// nfsModules are those of NFS and what they need.
func nfsModules() []string {
	return strings.Fields(hostModules + `sunrpc grace lockd nfs dns_resolver nfsv4 nfs_acl auth_rpcgss nfsd`)
}

// sameOnEveryFileSystem are tests of storagetest that pass, too, but say nothing of NFS: emulated they would take as long as the rest together.
const sameOnEveryFileSystem = "TestNFSPassesTheSuite/(Bad|Strange|AGuestCanUse|AnImportMayGrow|ASnapshotKeeps|ABaseIsNever|AVolumeIsCopied)|TestAGuestStandsStill"

// The tests of the package nfs below this one run in a machine whose kernel has NFS's client and server.
func TestTheNFSDriverWorksWithARealServer(t *testing.T) {
	t.Parallel()
	init := compile(t, "test", "-c", "-tags", "vm", "sauh.dev/sauh/test/vm/nfs")
	passes(t, 1, image.DirectOptions{Kernel: image.StandardKernel, Modules: nfsModules(), Init: init}, "-test.skip="+sameOnEveryFileSystem)
}

// compile makes a static program by a command of go whose last argument is a package.
func compile(t *testing.T, args ...string) (program string) {
	t.Helper()
	last := len(args) - 1
	program = filepath.Join(t.TempDir(), filepath.Base(args[last]))
	cmd := exec.CommandContext(t.Context(), "go", append(args[:last:last], "-trimpath", "-ldflags=-s -w", "-o", program, args[last])...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// hostModules are those of the file system through which a machine sees the programs of its host, in the order in which they need one another.
const hostModules = "netfs 9pnet 9pnet_virtio 9p "

// hangGuard ends a machine that does not finish. It is no speed target.
const hangGuard = 90 * time.Minute

// passes boots a machine with so many processors whose init runs tests with args and says how they ended. It returns all that they said.
func passes(t *testing.T, processors int, o image.DirectOptions, args ...string) (said string) {
	t.Helper()
	return passesWith(t, processors, o, nil, args...)
}

// passesWith is passes with further arguments for QEMU.
func passesWith(t *testing.T, processors int, o image.DirectOptions, devices []string, args ...string) (said string) {
	t.Helper()
	kernel, initrd, err := image.Direct(t.Context(), t.TempDir(), o)
	if err != nil {
		t.Fatal(err)
	}
	machine := exec.CommandContext(t.Context(), "qemu-system-x86_64", append(devices, "-accel", "tcg", "-machine", "pc", "-m", "1536", "-smp", strconv.Itoa(processors), "-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", kernel, "-initrd", initrd,
		"-append", "console=ttyS0 quiet loglevel=3 panic=1 mitigations=off no_timer_check rdinit=/init -- -test.v -test.timeout="+hangGuard.String()+" "+strings.Join(args, " "),
		"-serial", "stdio", "-virtfs", "local,path=/usr,mount_tag=usr,security_model=none,readonly=on")...)
	machine.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	out, err := machine.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := machine.Start(); err != nil {
		t.Fatal(err)
	}
	stop := time.AfterFunc(hangGuard+time.Minute, func() { _ = machine.Process.Kill() })
	defer stop.Stop()
	passed := false
	for in := bufio.NewScanner(out); in.Scan(); {
		t.Log(in.Text())
		said += in.Text() + "\n"
		passed = passed || strings.HasPrefix(in.Text(), "VM ended 0")
	}
	if err := machine.Wait(); err != nil || !passed {
		t.Errorf("the tests in the machine failed: %v", err)
	}
	return said
}
