package testbed

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/network"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/vm/qemu"
)

const (
	// baselineDir holds the sockets of the baseline VM.
	baselineDir  = "/run/sauh-study"
	baselineSlot = 2
)

// baselineVM is a copy of a guest that runs in the lab without Sauh. It is migrated with bare QMP commands, as the
// baseline for Sauh's live migration.
type baselineVM struct {
	*Guest
	original *Guest
	qemu     qemu.Spec
	node     string
	pid      int // on this machine
}

// BaselineVM returns a responding VM with the same QEMU arguments as g, except for its ID and addresses. g must be a
// probe guest (the built-in test guest) on the lab's shared directory that has done no more work than the baseline VM.
func (b *Testbed) BaselineVM(ctx context.Context, g *Guest) (*Guest, error) {
	if b.baseline != nil && b.baseline.original == g {
		return b.baseline.Guest, nil
	}
	if err := b.RemoveBaselineVM(ctx); err != nil {
		return nil, err
	}
	node, err := b.Owner(ctx, g)
	if err != nil {
		return nil, err
	}
	t := &baselineVM{
		Guest: &Guest{identity: b.lab.identity(baselineSlot), spec: g.spec, home: g.home, away: g.away}, original: g,
		node: node,
	}
	t.ID = t.id
	disk := "twin.raw"
	if t.qemu, err = b.lab.baselineSpec(g, t.Guest, node, provision.NAS+"/"+disk); err != nil {
		return nil, fmt.Errorf("read the QEMU configuration of %s: %w", g.Name(), err)
	}
	disk = filepath.Join(b.lab.lab.NAS(), disk)
	if err := cmp.Or(os.RemoveAll(disk), b.writeDisk(ctx, t.Guest, disk)); err != nil {
		return nil, err
	}
	if t.pid, _, err = b.lab.launch(ctx, node, t.qemu); err != nil {
		return nil, fmt.Errorf("start %s on %s: %w", t.Name(), node, err)
	}
	b.baseline = t
	b.Recorder.setLocation(t.Guest, node, b.Now())
	if err := b.startEcho(t.Guest); err != nil {
		return nil, err
	}
	return t.Guest, b.AwaitResponse(ctx, t.Guest)
}

// BaselineVMNode returns the node that runs the baseline VM, which must exist.
func (b *Testbed) BaselineVMNode() string { return b.baseline.node }

// RemoveBaselineVM kills the baseline VM's processes, if there is such a VM.
func (b *Testbed) RemoveBaselineVM(ctx context.Context) error {
	t := b.baseline
	if b.baseline = nil; t == nil {
		return nil
	}
	t.stopProbes()
	b.Recorder.setLocation(t.Guest, "", b.Now())
	var errs []error
	for _, node := range b.Nodes() {
		if pid, err := b.lab.baselinePID(node); err == nil {
			errs = append(errs, awaitExit(ctx, pid, func() error { return syscall.Kill(pid, syscall.SIGKILL) }))
		}
	}
	return errors.Join(errs...)
}

// baselineSpec reads the QEMU spec of g from its agent's state file, and gives it the baseline VM's ID, disk and
// addresses.
func (l *Lab) baselineSpec(g, baseline *Guest, node, disk string) (qemu.Spec, error) {
	var state struct {
		Spec qemu.Spec `json:"spec"`
	}
	text, err := os.ReadFile(l.path(node, "/run/sauh/qemu/"+g.ID.String()+".json"))
	if err == nil {
		err = json.Unmarshal(text, &state)
	}
	s := state.Spec
	if len(s.Disks) != 1 || len(s.NICs) != 1 {
		return s, cmp.Or(err, fmt.Errorf("it has %d disks and %d NICs instead of one each", len(s.Disks), len(s.NICs)))
	}
	s.VMID, s.Name, s.RunDir, s.Incoming, s.Paused = baseline.ID, "probe"+baseline.ID.String(), baselineDir,
		false, false
	s.Disks[0].Path, s.NICs[0].Tap, s.NICs[0].MAC = disk, qemu.TapName(baseline.ID, 0), baseline.mac()
	s.UUID, s.VMGenID = otherID(s.UUID), otherID(s.VMGenID)
	return s, err
}

// otherID changes the last digit of a UUID.
func otherID(id string) string {
	if id == "" {
		return ""
	}
	last := "0"
	if strings.HasSuffix(id, "0") {
		last = "1"
	}
	return id[:len(id)-1] + last
}

// launch starts QEMU on a node through a helper process. It returns QEMU's PID and the time at which the helper was
// ready, so that the helper's own start-up does not count as migration time.
func (l *Lab) launch(ctx context.Context, node string, s qemu.Spec) (pid int, ready time.Duration, err error) {
	cmd := l.lab.Exec(ctx, node, "sauh", "study", "launch")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	if err := cmp.Or(inErr, outErr); err != nil {
		return 0, 0, err
	}
	if err := cmd.Start(); err != nil {
		return 0, 0, err
	}
	_, err = bufio.NewReader(out).ReadString('\n')
	ready = l.testbed.Now()
	if err = errors.Join(err, json.NewEncoder(in).Encode(s), in.Close(), cmd.Wait()); err != nil {
		return 0, 0, fmt.Errorf("%w: %s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	pid, err = l.baselinePID(node)
	return pid, ready, err
}

func (l *Lab) baselinePID(node string) (int, error) {
	pids, err := sys.CgroupProcesses(l.lab.Cgroup(node))
	for _, pid := range pids {
		args, _ := sys.ProcessArgs(pid) // it may have exited
		if len(args) > 0 && strings.Contains(args[0], "qemu-system") &&
			strings.Contains(strings.Join(args, " "), baselineDir+"/") {
			return pid, nil
		}
	}
	return 0, cmp.Or(err, fmt.Errorf("the bare-QMP guest has no process on %s", node))
}

// awaitExit calls end, and waits until the process has exited.
func awaitExit(ctx context.Context, pid int, end func() error) error {
	fd, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	} else if err != nil {
		return fmt.Errorf("watch process %d: %w", pid, err)
	}
	defer func() { _ = unix.Close(fd) }()
	endErr := end()
	for deadline := time.Now().Add(requestTimeout); time.Now().Before(deadline) && ctx.Err() == nil; {
		if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 100); n > 0 {
			return nil
		}
	}
	return errors.Join(fmt.Errorf("process %d did not exit", pid), endErr, ctx.Err())
}

// Launch runs in a lab node. It writes a line to out, reads a qemu.Spec from in, creates its tap devices and starts
// QEMU in the background, as an administrator would without Sauh.
func Launch(ctx context.Context, in io.Reader, out io.Writer) error {
	fmt.Fprintln(out, "ready")
	var s qemu.Spec
	if err := json.NewDecoder(in).Decode(&s); err != nil {
		return fmt.Errorf("read launch configuration: %w", err)
	}
	if err := os.MkdirAll(s.RunDir, 0o700); err != nil {
		return err
	}
	for _, n := range s.NICs {
		tap := network.Tap{Name: n.Tap, Bridge: n.Bridge, MTU: n.MTU, MultiQueue: s.NICQueues(n) > 1}
		if err := network.EnsureTap(ctx, tap); err != nil {
			return err
		}
	}
	cmd := exec.CommandContext(ctx, qemu.Binary, append(qemu.Argv(s), "-daemonize")...)
	cmd.Dir = "/"
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	// Use a file, because the daemonized QEMU would keep a pipe open.
	stderr, err := os.Create(filepath.Join(s.RunDir, s.VMID.String()+".stderr"))
	if err != nil {
		return err
	}
	defer stderr.Close()
	cmd.Stderr = stderr
	if err := cmd.Run(); err != nil {
		text, _ := os.ReadFile(stderr.Name()) // the exit status is reported in any case
		return fmt.Errorf("run QEMU: %w: %s", err, bytes.TrimSpace(text))
	}
	return nil
}
