//go:build room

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

// memoryGroups is where the kernel bounds the memory of processes, whatever cgroup of version 2 they are in, which is where the guard has them.
const memoryGroups = "/sys/fs/cgroup/memory"

// fillMemory has somebody take all memory that is left to the target's QEMU, until the kernel ends it for that.
func (m *migration) fillMemory() {
	t := m.r.t
	t.Helper()
	if _, err := os.Stat(filepath.Join(memoryGroups, "memory.limit_in_bytes")); err != nil {
		t.Skipf("the memory of a process can be filled here only with the memory controller of cgroups version 1: %v", err)
	}
	group, err := os.MkdirTemp(memoryGroups, "sauh-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.r.Eventually(group+" is removed", patience, func() error { return os.Remove(group) }) })
	set := func(file, value string) {
		if err := os.WriteFile(filepath.Join(group, file), []byte(value), 0); err != nil {
			t.Fatal(err)
		}
	}
	set("memory.limit_in_bytes", strconv.Itoa(32<<20))
	receivers := m.qemus(m.to)
	for _, pid := range receivers {
		set("cgroup.procs", strconv.Itoa(pid))
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("1000"), 0); err != nil { // it goes first, however small it is
			t.Fatal(err)
		}
	}
	// They keep in memory what they read until a line ends. Two, so that each is smaller than QEMU with its score; in the end the kernel ends them as well.
	eaters := exec.Command("sh", "-c", `echo $$ >"$0/cgroup.procs" && { tail /dev/zero & exec tail /dev/zero; }`, group)
	if err := eaters.Run(); err == nil {
		t.Fatal("there is no end of the memory")
	}
	m.r.Eventually("the kernel has ended QEMU for want of memory", patience, func() error {
		living := m.qemus(m.to)
		if slices.ContainsFunc(receivers, func(pid int) bool { return slices.Contains(living, pid) }) {
			return fmt.Errorf("of %v there are %v", receivers, living)
		}
		return nil
	})
	if control, err := os.ReadFile(filepath.Join(group, "memory.oom_control")); err != nil || strings.Contains(string(control), "oom_kill 0\n") {
		t.Fatalf("the kernel killed nothing for want of memory: %s, %v", control, err)
	}
	t.Logf("%s: the kernel ended QEMU %v on %s for want of memory", clock(), receivers, m.to)
}

// refuseMemory has the kernel refuse the target's QEMU any memory beyond what it has, until allow is called.
func (m *migration) refuseMemory() (allow func()) {
	receivers := m.qemus(m.to)
	bound := func(bytes string) {
		for _, pid := range receivers {
			if out, err := asOwner(pid, "prlimit", "--pid", strconv.Itoa(pid), "--as="+bytes+":unlimited"); err != nil && isQEMU(pid) {
				m.r.t.Errorf("bound the memory of QEMU %d: %v: %s", pid, err, out)
			}
		}
	}
	bound("1")
	m.r.t.Logf("%s: QEMU %v on %s gets no more memory", clock(), receivers, m.to)
	return func() { bound("unlimited") }
}

// asOwner runs a program as the user of a process, who may do with it what root may not everywhere.
func asOwner(pid int, program string, args ...string) ([]byte, error) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return nil, err
	}
	var uid, gid uint32
	for line := range strings.Lines(string(status)) {
		_, _ = fmt.Sscanf(line, "Uid: %d", &uid) // the others are no such lines
		_, _ = fmt.Sscanf(line, "Gid: %d", &gid)
	}
	cmd := exec.Command(program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: gid}}
	return cmd.CombinedOutput()
}
