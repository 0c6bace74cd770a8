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

// maxOutput is how many bytes of QEMU's output are kept.
const maxOutput = 64 << 10

// child is a QEMU process that this agent (Sauh's per-node service) started. If the agent restarts, it adopts the
// process, but is no longer its parent.
type child struct {
	cmd *exec.Cmd
	tpm *exec.Cmd // nil for a guest without one
	// outputFile receives stdout and stderr. It is an in-memory file limited to maxOutput, so it needs no reader, and a
	// guest cannot make it grow.
	outputFile *os.File
	// sets is the number of inherited descriptor sets.
	sets int
}

// reap waits for the child processes.
func (c *child) reap() {
	if c.cmd != nil {
		_ = c.cmd.Wait()
	}
	if c.tpm != nil {
		_ = c.tpm.Wait()
	}
}

// abandon cleans up after QEMU could not be executed.
func (c *child) abandon() {
	c.outputFile.Close()
	if c.tpm != nil {
		_ = c.tpm.Process.Kill() // it may have exited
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
	// Write the state first, so that a restarted agent finds the incomplete start.
	if err := writeState(st); err != nil {
		return nil, err
	}
	if _, err := os.Stat(cgroupDir); err != nil {
		return nil, model.Errorf(model.ErrUnavailable,
			"cannot start guest %s: its cgroup %s is missing, so it is not authorized to run on this node",
			s.VMID, cgroupDir)
	}
	c, err := execute(ctx, s, cgroupDir)
	if err != nil {
		return nil, err
	}
	p, err := c.await(ctx, st)
	if err != nil {
		defer c.outputFile.Close()
		// Leave no process behind, not even a zombie. The caller's cleanup reports a process that is blocked on storage
		// I/O.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), killTimeout)
		defer cancel()
		if killCgroup(ctx, cgroupDir) == nil {
			c.reap()
		}
		return nil, err
	}
	return p, nil
}

// execute starts QEMU confined in its cgroup, and passes it the files that it cannot open itself.
func execute(ctx context.Context, s Spec, cgroupDir string) (*child, error) {
	binary, err := exec.LookPath(Binary)
	if err != nil {
		return nil, notInstalled()
	}
	reclaimDevice(userfaultfdDevice)
	groups, err := deviceGroups()
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	output, err := sealedMemfd("said", maxOutput)
	if err != nil {
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	inherited := inheritedFiles{user: s.User}
	defer inherited.close()
	c := &child{outputFile: output}
	if c.tpm, err = startTPM(ctx, s, cgroupDir, output, &inherited); err != nil {
		output.Close()
		return nil, err
	}
	args, err := inherited.rewrite(ctx, Argv(s))
	if err != nil {
		c.abandon()
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	// QEMU must outlive ctx.
	cmd := exec.CommandContext(context.WithoutCancel(ctx), binary, append(args, "-sandbox", sandbox)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", output, output, inherited.files
	err = sys.Confinement{
		Cgroup: cgroupDir, User: s.User, Groups: groups, Datagrams: needsDatagrams(args), IOUring: s.IOUring,
	}.Start(cmd)
	if err != nil {
		c.abandon()
		return nil, fmt.Errorf("start guest %s: %w", s.VMID, err)
	}
	c.cmd, c.sets = cmd, len(inherited.sets)/2
	return c, nil
}

// sandbox is QEMU's own seccomp policy.
const sandbox = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"

// needsDatagrams reports whether a NIC uses a backend other than a tap, such as user networking, for which QEMU needs
// UDP sockets.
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

// sealedMemfd returns an in-memory file that cannot grow beyond size.
func sealedMemfd(name string, size int64) (*os.File, error) {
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

// await returns the process once its monitor responds, which happens after QEMU has built the whole machine.
func (c *child) await(ctx context.Context, st state) (*Process, error) {
	var err error
	st.Facts.PID = c.cmd.Process.Pid
	if st.Facts.StartTicks, err = sys.ProcessStart(st.Facts.PID); err != nil {
		return nil, c.explain(ctx, st.Spec, err)
	}
	if err := writeState(st); err != nil {
		return nil, err
	}
	// The socket is already listening, and QEMU's exit closes it, so Dial fails if QEMU does.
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
		if err := p.removeFDSet(ctx, set+1); err != nil {
			_ = p.Close()
			return nil, err
		}
	}
	return p, nil
}

// explain returns the reason why QEMU failed to start.
func (c *child) explain(ctx context.Context, s Spec, cause error) error {
	if ctx.Err() != nil && s.HugePagesMiB > 0 {
		return storage.Unreachablef("timed out starting QEMU for guest %s: allocating its huge pages took too long, "+
			"its storage is not responding, or its cgroup was frozen (%v)", s.VMID, ctx.Err())
	}
	if ctx.Err() != nil {
		return storage.Unreachablef(
			"timed out starting QEMU for guest %s: its storage is not responding, or its cgroup was frozen (%v)",
			s.VMID, ctx.Err(),
		)
	}
	output, err := c.output()
	if err != nil {
		return fmt.Errorf("start guest %s: %w", s.VMID, errors.Join(cause, err))
	}
	return explain(s, output, cause)
}

func (c *child) output() (string, error) {
	buf := make([]byte, maxOutput)
	_, err := c.outputFile.ReadAt(buf, 0)
	return string(bytes.TrimRight(buf, "\x00")), err
}

// crash describes the exit of a reaped QEMU. It returns "" if QEMU quit normally or was killed.
func (c *child) crash() string {
	state := c.cmd.ProcessState
	if state == nil || state.Success() {
		return ""
	}
	if status, ok := state.Sys().(syscall.WaitStatus); ok && status.Signal() == syscall.SIGKILL {
		return ""
	}
	output, _ := c.output() // the status alone still helps
	return strings.TrimSuffix(state.String()+": "+lastErrorLine(output), ": ")
}
