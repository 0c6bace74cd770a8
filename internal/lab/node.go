package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"uuid"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/lab/watchdog"
	"sauh.dev/sauh/internal/vm/qemu"
)

// node is one machine. Only its goroutine (run) changes its power and links; other goroutines submit work through
// calls.
type node struct {
	name       string
	index      int
	supervisor *supervisor
	device     *watchdog.Device
	disks      []*os.File // loop devices, held open
	calls      chan func()
	// signals carries power events from the node's hardware: watchdog expiry and sysrq.
	signals chan powerSignal

	// Owned by run's goroutine.
	machine *machine // nil while off

	mu     sync.Mutex
	status NodeStatus
	links  map[Network]bool

	bmc *controller
	// powered is true from power on until no process of the node is left.
	powered atomic.Bool
}

// machine is a node between power on and power off.
type machine struct {
	pid    int // init's pid in the lab's pid namespace
	bootID string
	ended  <-chan unix.WaitStatus
}

type powerSignal struct {
	off    bool
	reason string
}

const (
	// bootTimeout bounds the setup of a node's mounts and network, which takes about 100 ms.
	bootTimeout = 30 * time.Second
	// resetPause simulates the firmware's time in a reset. It rate-limits a node that resets itself at each boot.
	resetPause = time.Second
)

func newNode(s *supervisor, index int) (*node, error) {
	n := &node{
		name: NodeName(index), index: index, supervisor: s,
		calls: make(chan func()), signals: make(chan powerSignal, 1),
		links: map[Network]bool{Mgmt: true, Cluster: true},
	}
	n.status = NodeStatus{
		Node: n.name, Power: StateOff, Since: time.Now(), Resets: []ResetRecord{},
		MgmtAddress: MgmtAddress(index), ClusterAddress: ClusterAddress(index),
	}
	n.device = watchdog.New(func(timeout time.Duration) {
		n.signal(powerSignal{reason: fmt.Sprintf("watchdog: not fed for %v", timeout)})
	})
	for _, dir := range []string{"dev", "root"} {
		if err := os.MkdirAll(filepath.Join(n.runDir(), dir), 0o755); err != nil {
			return nil, err
		}
	}
	if _, err := watchdog.Mount(filepath.Join(n.runDir(), "dev"), n.device, n.sysrq); err != nil {
		return nil, fmt.Errorf("create watchdog of %s: %w", n.name, err)
	}
	if err := n.attachDisks(); err != nil {
		n.status.DisksError = err.Error()
	}
	if err := n.mountLocal(); err != nil {
		return nil, err
	}
	var err error
	if n.bmc, err = newController(n); err != nil {
		return nil, err
	}
	return n, writeUUID(n)
}

// runDir returns a node's directory in the lab's private tmpfs.
func (n *node) runDir() string { return filepath.Join(runPath(n.supervisor.config.Dir), n.name) }
func (n *node) cgroup() string { return filepath.Join(n.supervisor.cgroup, n.name) }

// signal must not block: it is called by the FUSE server while a process of the node waits for the reply.
func (n *node) signal(s powerSignal) {
	select {
	case n.signals <- s:
	default: // a signal is already pending
	}
}

// sysrq does what the kernel would: b resets, o powers off, c crashes.
func (n *node) sysrq(letter byte) {
	switch letter {
	case 'b', 'c':
		n.signal(powerSignal{reason: "sysrq " + string(letter)})
	case 'o':
		n.signal(powerSignal{off: true, reason: "sysrq o"})
	}
}

func (n *node) run(ctx context.Context) {
	for {
		var ended <-chan unix.WaitStatus
		if n.machine != nil {
			ended = n.machine.ended
		}
		select {
		case <-ctx.Done():
			return
		case f := <-n.calls:
			f()
		case s := <-n.signals:
			if n.machine != nil {
				n.handleSignal(ctx, s)
			}
		case st := <-ended:
			n.handleInitExit(ctx, st)
		}
	}
}

// do runs f on the node's goroutine and waits for it.
func (n *node) do(ctx context.Context, f func()) error {
	done := make(chan struct{})
	select {
	case n.calls <- func() { defer close(done); f() }:
		<-done
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (n *node) power(ctx context.Context, a PowerAction) (PowerResult, error) {
	res := PowerResult{Node: n.name}
	var err error
	doErr := n.do(ctx, func() { err = n.applyPower(ctx, a, &res) })
	res.Power = n.currentStatus().Power
	return res, errors.Join(doErr, err)
}

func (n *node) applyPower(ctx context.Context, a PowerAction, res *PowerResult) error {
	switch a {
	case PowerShutdown, PowerReboot:
		return n.shutdown(ctx, a == PowerReboot, res)
	case PowerOff, PowerCycle, PowerReset:
		if n.machine != nil {
			res.Changed = true
			if err := n.cutPower(ctx, res); err != nil {
				return err
			}
			n.setPowerState(StateOff, "by command")
		}
		if a == PowerOff {
			return nil
		}
		if a == PowerReset && res.Changed {
			n.countReset("by command")
		}
	case PowerOn:
		if n.machine != nil {
			return nil
		}
	default:
		return model.Errorf(model.ErrInvalid, "unknown power action %q: use on, off, cycle, reset, shutdown or reboot",
			a)
	}
	res.Changed = true
	return n.boot(ctx, false, res)
}

// shutdown asks the node's init to stop its units and then power off or reboot.
func (n *node) shutdown(ctx context.Context, reboot bool, res *PowerResult) error {
	if n.machine == nil {
		return nil
	}
	sig := unix.SIGTERM
	if reboot {
		sig = unix.SIGINT
	}
	if err := unix.Kill(n.machine.pid, sig); err != nil {
		return fmt.Errorf("shut down %s: %w", n.name, err)
	}
	limit := time.NewTimer(2*stopTimeout + bootTimeout)
	defer limit.Stop()
	select {
	case st := <-n.machine.ended:
		res.Changed, res.CutAt = true, time.Now()
		n.handleInitExit(ctx, st)
		return nil
	case <-limit.C:
		return fmt.Errorf("shut down %s: its init did not stop the units; see its init.log", n.name)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// cutPower simulates a power loss. It takes the links down first, so that no dying process can send FIN or RST to a
// peer, and then kills all processes at once.
func (n *node) cutPower(ctx context.Context, res *PowerResult) error {
	res.CutAt = time.Now()
	for _, network := range AllNetworks.each() {
		if err := n.supervisor.switches.setPort(n.name, network, false); err != nil {
			return err
		}
	}
	if err := sys.Cgroup(n.cgroup()).Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("kill %s: %w", n.name, err)
	}
	return n.cleanUp(ctx, res)
}

// cleanUp waits until all processes of a killed node have exited, and removes its ports and cgroups.
func (n *node) cleanUp(ctx context.Context, res *PowerResult) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	select {
	case <-n.machine.ended:
	case <-timeoutCtx.Done():
		return fmt.Errorf("power off %s: its init did not exit: %w", n.name, timeoutCtx.Err())
	}
	if err := sys.Cgroup(n.cgroup()).WaitEmpty(timeoutCtx); err != nil {
		return fmt.Errorf("power off %s: %w", n.name, err)
	}
	res.Killed = time.Since(res.CutAt)
	n.machine = nil
	n.powered.Store(false)
	if err := n.bmc.reconcile(); err != nil {
		return err
	}
	n.device.PowerOn(false)
	for len(n.signals) > 0 { // discard signals from the previous boot
		<-n.signals
	}
	n.supervisor.log.Printf("%s: off after %v", n.name, res.Killed)
	if err := n.supervisor.switches.unplug(n.name); err != nil {
		return err
	}
	return sys.Cgroup(n.cgroup()).Remove()
}

// handleSignal powers the node off or resets it in response to a hardware event.
func (n *node) handleSignal(ctx context.Context, s powerSignal) {
	var res PowerResult
	if err := n.cutPower(ctx, &res); err != nil {
		n.setPowerState(StateFailed, err.Error())
		return
	}
	if s.off {
		n.setPowerState(StateOff, s.reason)
		return
	}
	n.reset(ctx, s.reason)
}

// handleInitExit handles the exit of pid 1. In a pid namespace, reboot(2) kills it with SIGHUP for a restart and with
// SIGINT for a power-off.
func (n *node) handleInitExit(ctx context.Context, st unix.WaitStatus) {
	n.machine.ended = exitedWith(st)
	var res PowerResult
	if err := n.cutPower(ctx, &res); err != nil {
		n.setPowerState(StateFailed, err.Error())
		return
	}
	switch {
	case st.Signaled() && st.Signal() == unix.SIGHUP:
		n.reset(ctx, "rebooted itself")
	case st.Signaled() && st.Signal() == unix.SIGINT:
		n.setPowerState(StateOff, "powered itself off")
	case st.Signaled():
		n.setPowerState(StateFailed, fmt.Sprintf("its init was killed by signal %d", st.Signal()))
	default:
		n.setPowerState(StateFailed,
			fmt.Sprintf("its init exited with status %d, see %s", st.ExitStatus(), logPath(n.supervisor.config.Dir)))
	}
}

func exitedWith(st unix.WaitStatus) <-chan unix.WaitStatus {
	ch := make(chan unix.WaitStatus, 1)
	ch <- st
	return ch
}

func (n *node) reset(ctx context.Context, reason string) {
	n.countReset(reason)
	n.setPowerState(StateOff, reason)
	if !wait.Sleep(ctx, resetPause) {
		return
	}
	var res PowerResult
	// boot records a failure in the status.
	_ = n.boot(ctx, strings.HasPrefix(reason, "watchdog"), &res)
}

// boot starts the node's init and waits until its units are started. On failure, the node is off again and its status
// has the reason.
func (n *node) boot(ctx context.Context, cardReset bool, res *PowerResult) error {
	start := time.Now()
	n.device.PowerOn(cardReset)
	n.powered.Store(true)
	err := n.bmc.reconcile()
	if err == nil {
		err = n.tryBoot(ctx)
	}
	if err == nil {
		res.Booted = time.Since(start)
		n.mu.Lock()
		n.status.Boots++
		n.mu.Unlock()
		n.setPowerState(StateOn, "")
		n.supervisor.log.Printf("%s: on after %v", n.name, res.Booted)
		return nil
	}
	err = fmt.Errorf("boot %s: %w", n.name, err)
	if n.machine != nil {
		err = errors.Join(err, n.cutPower(ctx, &PowerResult{}))
	} else {
		n.powered.Store(false)
	}
	n.setPowerState(StateFailed, err.Error())
	return err
}

// bootSpec is the configuration of a node's init, which reads it from a pipe.
type bootSpec struct {
	Node   string   `json:"node"`
	Index  int      `json:"index"`
	Nodes  int      `json:"nodes"`
	Disks  int      `json:"disks"`
	Dir    string   `json:"dir"`
	Layers []string `json:"layers"`
	Units  []Unit   `json:"units"`
}

func (n *node) tryBoot(ctx context.Context) error {
	bootID, err := n.prepare()
	if err != nil {
		return err
	}
	specR, specW, err := os.Pipe()
	if err != nil {
		return err
	}
	defer specW.Close()
	readyR, readyW, err := os.Pipe()
	if err != nil {
		_ = specR.Close()
		return err
	}
	defer readyR.Close()
	n.machine, err = n.startInit(specR, readyW, bootID)
	_, _ = specR.Close(), readyW.Close()
	if err != nil {
		return err
	}
	if err := n.supervisor.switches.plug(n.name, n.index, n.machine.pid); err != nil {
		return err
	}
	spec := bootSpec{
		Node: n.name, Index: n.index, Nodes: n.supervisor.config.Nodes, Dir: n.supervisor.config.Dir,
		Layers: n.supervisor.layers, Units: n.supervisor.config.Units, Disks: len(n.disks),
	}
	if err := json.NewEncoder(specW).Encode(spec); err != nil {
		return err
	}
	if err := waitReady(ctx, readyR, bootTimeout,
		"its init exited, see "+logPath(n.supervisor.config.Dir)); err != nil {
		return err
	}
	return n.plugIn()
}

// plugIn brings up the switch ports of the connected links.
func (n *node) plugIn() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	for network, up := range n.links {
		if err := n.supervisor.switches.setPort(n.name, network, up); err != nil {
			return err
		}
	}
	return nil
}

// prepare creates a new boot ID and cgroup for a boot.
func (n *node) prepare() (bootID string, err error) {
	bootID = uuid.New().String()
	if err := os.WriteFile(filepath.Join(n.runDir(), "boot_id"), []byte(bootID+"\n"), 0o444); err != nil {
		return "", err
	}
	if c := n.supervisor.config; c.runsAgents() {
		if err := qemu.ShareAccel(image.DefaultCacheDir, filepath.Join(nodesPath(c.Dir), n.name, "lib"),
			bootID); err != nil {
			return "", err
		}
	}
	// Not sys.MakeCgroup: init starts in this cgroup, which the kernel refuses once the cgroup delegates controllers.
	return bootID, os.Mkdir(n.cgroup(), 0o755)
}

func (n *node) startInit(spec, ready *os.File, bootID string) (*machine, error) {
	cgroup, err := os.Open(n.cgroup())
	if err != nil {
		return nil, err
	}
	defer cgroup.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	pid, ended, err := n.supervisor.reaper.Start(binaryPath(n.supervisor.config.Dir), []string{
		"sauh", "lab", "internal", "init",
	}, &os.ProcAttr{
		Dir: "/", Env: initEnvironment(),
		Files: []*os.File{null, os.Stdout, os.Stderr, spec, ready},
		Sys: &syscall.SysProcAttr{
			Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWUTS |
				unix.CLONE_NEWIPC,
			// Unshare after the fork, when the process is already in the node's cgroup, so that this cgroup becomes the
			// node's root.
			Unshareflags: unix.CLONE_NEWCGROUP,
			Setsid:       true,
			UseCgroupFD:  true,
			CgroupFD:     int(cgroup.Fd()),
		},
	})
	if err != nil {
		return nil, fmt.Errorf("start init: %w", err)
	}
	return &machine{pid: pid, ended: ended, bootID: bootID}, nil
}

// nodePath is the PATH that systemd gives its units.
const nodePath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// initEnvironment is a unit's environment.
func initEnvironment() []string {
	return []string{"PATH=" + nodePath, "LANG=C.UTF-8", "HOME=/root"}
}

func (n *node) link(ctx context.Context, network Network, up bool) error {
	if _, err := ParseNetwork(string(network)); err != nil {
		return err
	}
	var err error
	doErr := n.do(ctx, func() {
		for _, one := range network.each() {
			if err = n.supervisor.switches.setPort(n.name, one, up); err != nil {
				return
			}
			n.mu.Lock()
			n.links[one] = up
			n.mu.Unlock()
		}
	})
	return errors.Join(doErr, err)
}

// openNamespaces returns the node's namespaces and the cgroup for a program; see openInside.
func (n *node) openNamespaces(ctx context.Context) ([]*os.File, error) {
	var files []*os.File
	err := model.Errorf(model.ErrUnavailable, "%s is powered off: run `sauh lab power %s on`", n.name, n.name)
	doErr := n.do(ctx, func() {
		if n.machine != nil {
			files, err = openInside(n.machine.pid, filepath.Join(n.cgroup(), sessionSlice))
		}
	})
	return files, errors.Join(doErr, err)
}

func (n *node) setPowerState(power, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.status.Power, n.status.Why, n.status.Since = power, reason, time.Now()
	n.status.BootID = ""
	if n.machine != nil {
		n.status.BootID = n.machine.bootID
	}
	n.supervisor.log.Printf("%s: %s %s", n.name, power, reason)
}

func (n *node) countReset(reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.status.Resets = append(n.status.Resets, ResetRecord{At: time.Now(), Why: reason})
}

func (n *node) currentStatus() NodeStatus {
	n.mu.Lock()
	defer n.mu.Unlock()
	st := n.status
	st.Resets = append([]ResetRecord{}, st.Resets...)
	st.Mgmt, st.Cluster = n.links[Mgmt], n.links[Cluster]
	st.Watchdog = n.device.String()
	control := n.bmc.status()
	st.BMC = &control
	return st
}
