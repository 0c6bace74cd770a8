package qemu

import (
	"context"
	"fmt"
	"os"
	"os/exec"

	"sauh.dev/sauh/internal/host/sys"
)

// RunBeside starts this program with other arguments for the guest: as its user and in its cgroup, with which it is frozen and ends, and not with this process. It inherits files behind its standard
// ones. What it says is not heard.
func (p *Process) RunBeside(files []*os.File, args ...string) error {
	return runBeside(p.Spec(), p.facts.Cgroup, files, args...)
}

func runBeside(s Spec, cgroupDir string, files []*os.File, args ...string) error {
	// The guest's user may not look into this process, nor perhaps into the directory of its program.
	self, err := os.Open("/proc/self/exe")
	if err != nil {
		return err
	}
	defer self.Close()
	cmd := exec.CommandContext(context.Background(), descriptor(firstInherited+len(files)), args...)
	cmd.Dir, cmd.ExtraFiles = "/", append(files, self)
	if err := (sys.Confinement{Cgroup: cgroupDir, User: s.User}).Start(cmd); err != nil {
		return fmt.Errorf("start `sauh %s` for guest %s: %w", args, s.VMID, err)
	}
	go func() { _ = cmd.Wait() }() // its end shows elsewhere
	return nil
}
