package qemu

import (
	"context"
	"fmt"
	"os"
	"os/exec"

	"sauh.dev/sauh/internal/host/sys"
)

// RunHelper starts this executable with args as a helper of the guest. The helper runs as the guest's user and in its
// cgroup, so it is frozen and killed with the guest and outlives the agent (Sauh's per-node service). It inherits files
// from descriptor 3 on. Its output is discarded. RunHelper returns its PID.
func (p *Process) RunHelper(files []*os.File, args ...string) (pid int, err error) {
	return runHelper(p.Spec(), p.facts.Cgroup, files, args...)
}

func runHelper(s Spec, cgroupDir string, files []*os.File, args ...string) (pid int, err error) {
	// The guest's user cannot access this process's /proc entries, and possibly not the executable's directory.
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return 0, err
	}
	defer self.Close()
	cmd := exec.CommandContext(context.Background(), descriptor(firstInherited+len(files)), args...)
	cmd.Dir, cmd.ExtraFiles = "/", append(files, self)
	if err := (sys.Confinement{Cgroup: cgroupDir, User: s.User}).Start(cmd); err != nil {
		return 0, fmt.Errorf("start `sauh %s` for guest %s: %w", args, s.VMID, err)
	}
	go func() { _ = cmd.Wait() }() // reap only; an exit is detected elsewhere
	return cmd.Process.Pid, nil
}
