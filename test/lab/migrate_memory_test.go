//go:build lab

package labtest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// memoryGroups is the cgroup v1 memory hierarchy. It can limit a process that must stay in the v2 cgroup of the guard
// (the node's self-fencing daemon).
const memoryGroups = "/sys/fs/cgroup/memory"

// fillMemory uses up the memory available to the target's QEMU, until the kernel kills it.
func (m *migration) fillMemory() {
	t := m.r.t
	t.Helper()
	if _, err := os.Stat(filepath.Join(memoryGroups, "memory.limit_in_bytes")); err != nil {
		t.Skipf("filling a process's memory requires the cgroup v1 memory controller: %v", err)
	}
	group, err := os.MkdirTemp(memoryGroups, "sauh-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.r.Eventually(group+" is removed", waitTimeout, func() error { return os.Remove(group) }) })
	set := func(file, value string) {
		if err := os.WriteFile(filepath.Join(group, file), []byte(value), 0); err != nil {
			t.Fatal(err)
		}
	}
	set("memory.limit_in_bytes", strconv.Itoa(32<<20))
	receivers := m.qemus(m.to)
	for _, pid := range receivers {
		set("cgroup.procs", strconv.Itoa(pid))
		// killed first, whatever its size
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("1000"), 0); err != nil {
			t.Fatal(err)
		}
	}
	// tail buffers its input until a line ends. With two, each has a lower OOM score than QEMU. The kernel finally
	// kills them too.
	hogs := exec.Command("sh", "-c", `echo $$ >"$0/cgroup.procs" && { tail /dev/zero & exec tail /dev/zero; }`, group)
	if err := hogs.Run(); err == nil {
		t.Fatal("the memory is not exhausted yet")
	}
	m.r.Eventually("the OOM killer has killed QEMU", waitTimeout, func() error {
		running := m.qemus(m.to)
		if slices.ContainsFunc(receivers, func(pid int) bool { return slices.Contains(running, pid) }) {
			return fmt.Errorf("of %v there are %v", receivers, running)
		}
		return nil
	})
	if control, err := os.ReadFile(filepath.Join(group, "memory.oom_control")); err != nil ||
		strings.Contains(string(control), "oom_kill 0\n") {
		t.Fatalf("the OOM killer killed nothing: %s, %v", control, err)
	}
	t.Logf("%s: the OOM killer killed QEMU %v on %s", clock(), receivers, m.to)
}

// refuseMemory makes further allocations of the target's QEMU fail until allow is called.
func (m *migration) refuseMemory() (allow func()) {
	receivers := m.qemus(m.to)
	bound := func(bytes string) {
		for _, pid := range receivers {
			if out, err := asOwner(pid, "prlimit", "--pid", strconv.Itoa(pid),
				"--as="+bytes+":unlimited"); err != nil && isQEMU(pid) {
				m.r.t.Errorf("limit the memory of QEMU %d: %v: %s", pid, err, out)
			}
		}
	}
	bound("1")
	m.r.t.Logf("%s: QEMU %v on %s cannot allocate more memory", clock(), receivers, m.to)
	return func() { bound("unlimited") }
}

// asOwner runs a program as the user of a process, because root may lack the capability to modify that process.
func asOwner(pid int, program string, args ...string) ([]byte, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return nil, err
	}
	var uid, gid uint32
	for line := range strings.Lines(string(status)) {
		_, _ = fmt.Sscanf(line, "Uid: %d", &uid) // other lines do not match
		_, _ = fmt.Sscanf(line, "Gid: %d", &gid)
	}
	cmd := exec.Command(program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: gid}}
	return cmd.CombinedOutput()
}
