package qemu

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// maxSaid is how much of what QEMU says is kept.
const maxSaid = 64 << 10

// child is a QEMU that this agent has started. It may outlive the agent, which others adopt then.
type child struct {
	cmd *exec.Cmd
	tpm *exec.Cmd // nil for a guest without one
	// said is what it writes to its standard output and error: memory that takes maxSaid and not more, whatever a guest
	// makes it say in a year, and that needs nobody who reads it.
	said *os.File
	// sets is how many sets of files it has inherited.
	sets int
}

// reap collects what has ended.
func (c *child) reap() {
	if c.cmd != nil {
		_ = c.cmd.Wait()
	}
	if c.tpm != nil {
		_ = c.tpm.Wait()
	}
}

// abandon ends what was begun for a QEMU that does not come.
func (c *child) abandon() {
	c.said.Close()
	if c.tpm != nil {
		_ = c.tpm.Process.Kill() // it may have ended
		c.reap()
	}
}

// launch starts QEMU and returns it when it has opened its disks.
func launch(ctx context.Context, s Spec, cgroupDir string) (*Process, error) {
	bootID, err := sys.BootID()
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	st := state{Spec: s, Facts: Facts{BootID: bootID, Cgroup: cgroupDir, Started: time.Now()}}
	// Written before QEMU runs, so that an agent which dies now finds the half-made start.
	if err := writeState(st); err != nil {
		return nil, err
	}
	if _, err := os.Stat(cgroupDir); err != nil {
		return nil, model.Errorf(model.ErrUnavailable, "cannot start guest %s: its cgroup %s is missing, so it is not authorized to run on this node", s.VMID, cgroupDir)
	}
	c, err := execute(ctx, s, cgroupDir)
	if err != nil {
		return nil, err
	}
	p, err := c.await(ctx, st)
	if err != nil {
		defer c.said.Close()
		// Nothing of it may be left, a zombie included. What hangs on its storage is reported by whoever cleans up.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		if killCgroup(ctx, cgroupDir) == nil {
			c.reap()
		}
		return nil, err
	}
	return p, nil
}

// execute runs QEMU in its cgroup, confined, with all that it needs and may not take.
func execute(ctx context.Context, s Spec, cgroupDir string) (*child, error) {
	binary, err := exec.LookPath(Binary)
	if err != nil {
		return nil, notInstalled()
	}
	reclaimDevice(faultDevice)
	groups, err := deviceGroups()
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	said, err := boundedMemory("said", maxSaid)
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	given := handover{user: s.User}
	defer given.close()
	c := &child{said: said}
	if c.tpm, err = startTPM(ctx, s, cgroupDir, said, &given); err != nil {
		said.Close()
		return nil, err
	}
	args, err := given.rewrite(ctx, Argv(s))
	if err != nil {
		c.abandon()
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	// The context ends with the start, QEMU does not.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), binary, append(args, "-sandbox", sandbox)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", said, said, given.files
	err = sys.Confinement{
		Cgroup: cgroupDir, User: s.User, Groups: groups, Datagrams: needsDatagrams(args), Rings: mentions(args, "io_uring"),
	}.Start(cmd)
	if err != nil {
		c.abandon()
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	c.cmd, c.sets = cmd, len(given.sets)/2
	return c, nil
}

// sandbox closes the system calls that QEMU itself knows it does not need.
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// needsDatagrams reports whether QEMU is the guest's network itself, which then speaks UDP for it.
func needsDatagrams(args []string) bool {
	for i, a := range args {
		if i > 0 && (args[i-1] == "-netdev" || args[i-1] == "-nic") && !strings.HasPrefix(a, "tap,") {
			return true
		}
	}
	return false
}

func mentions(args []string, word string) bool {
	return strings.Contains(strings.Join(args, " "), word)
}

// boundedMemory is a file in memory that cannot grow beyond size.
func boundedMemory(name string, size int64) (*os.File, error) {
	fd, err := unix.MemfdCreate(name, unix.MFD_CLOEXEC|unix.MFD_ALLOW_SEALING)
	if err != nil {
		return nil, fmt.Errorf("create in-memory file: %w", err)
	}
	f := os.NewFile(uintptr(fd), name)
	err = f.Truncate(size)
	if err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_ADD_SEALS, unix.F_SEAL_GROW|unix.F_SEAL_SHRINK)
	}
	if err != nil {
		f.Close()
		return nil, fmt.Errorf("create in-memory file: %w", err)
	}
	return f, nil
}

// await returns the process when its monitor answers: QEMU does that once it has made the whole machine.
func (c *child) await(ctx context.Context, st state) (*Process, error) {
	var err error
	st.Facts.PID = c.cmd.Process.Pid
	if st.Facts.StartTicks, err = sys.ProcessStart(st.Facts.PID); err != nil {
		return nil, c.explain(ctx, st.Spec, err)
	}
	if err := writeState(st); err != nil {
		return nil, err
	}
	// Its end closes the socket, which was there before it was, and so ends the dialogue.
	conn, err := qmp.Dial(ctx, st.Spec.QMPSocket())
	if err != nil {
		return nil, c.explain(ctx, st.Spec, err)
	}
	p, err := watch(st, conn, c)
	if err != nil {
		_ = conn.Close()
		return nil, fmt.Errorf("start guest %s: QEMU exited immediately: %w", st.Spec.VMID, err)
	}
	for set := range c.sets {
		if err := p.forget(ctx, set+1); err != nil {
			_ = p.Close()
			return nil, err
		}
	}
	return p, nil
}

// explain says why QEMU did not come up.
func (c *child) explain(ctx context.Context, s Spec, cause error) error {
	if ctx.Err() != nil && s.HugePagesMiB > 0 {
		return storage.Away("timed out starting QEMU for guest %s: allocating its huge pages took too long, its "+
			"storage is not responding, or its cgroup was frozen (%v)", s.VMID, ctx.Err())
	}
	if ctx.Err() != nil {
		return storage.Away("timed out starting QEMU for guest %s: its storage is not responding, or its cgroup was frozen (%v)", s.VMID, ctx.Err())
	}
	output, err := c.output()
	if err != nil {
		return fmt.Errorf("start guest %s: %w", s.VMID, errors.Join(cause, err))
	}
	return explain(s, output, cause)
}

func (c *child) output() (string, error) {
	said := make([]byte, maxSaid)
	_, err := c.said.ReadAt(said, 0)
	return string(bytes.TrimRight(said, "\x00")), err
}

// crash describes the end of a reaped QEMU that has neither quit nor been killed, and is otherwise "".
func (c *child) crash() string {
	state := c.cmd.ProcessState
	if state == nil || state.Success() {
		return ""
	}
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signal() == syscall.SIGKILL {
		return ""
	}
	output, _ := c.output() // the status alone still helps
	return strings.TrimSuffix(state.String()+": "+lastComplaint(output), ": ")
}
