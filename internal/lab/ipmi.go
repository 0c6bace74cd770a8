package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ha/fence/fencetest/bmc"
	"sauh.dev/sauh/internal/host/wait"
)

const (
	// ipmiPort is the RMCP+ port.
	ipmiPort = "623"
	// simTimeout bounds starting and killing ipmi_sim; each takes about 10 ms.
	simTimeout = 10 * time.Second
)

// ipmiSim is the IPMI interface of a node's BMC: an ipmi_sim process whose chassis commands the supervisor (the lab's
// main process) executes. Methods on a nil ipmiSim do nothing. It is not safe for concurrent use.
type ipmiSim struct {
	node     *node
	program  string
	address  string // host:port
	password string

	// Process state.

	pid     int // 0 if there is none
	ended   <-chan unix.WaitStatus
	uuid    string // the UUID that the process reports
	stopped bool
}

// newIPMISim returns nil if the program is not installed.
func newIPMISim(n *node, address, password string) (*ipmiSim, error) {
	program, err := exec.LookPath(bmc.IPMISimProgram)
	if errors.Is(err, exec.ErrNotFound) {
		n.supervisor.log.Printf("%s: IPMI is disabled: %s is not installed (package openipmi)",
			n.name, bmc.IPMISimProgram)
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	return &ipmiSim{node: n, program: program, address: net.JoinHostPort(address, ipmiPort), password: password}, nil
}

// run ensures that the process exists, reports uuid, and is stopped or running as requested. It is idempotent, and
// restarts a process that has exited.
func (s *ipmiSim) run(uuid string, stopped bool) error {
	if s == nil {
		return nil
	}
	if s.pid != 0 && (s.uuid != uuid || len(s.ended) > 0) {
		if err := s.kill(); err != nil {
			return err
		}
	}
	if s.pid == 0 {
		if err := s.start(uuid); err != nil {
			return fmt.Errorf("start %s of %s: %w", bmc.IPMISimProgram, s.node.name, err)
		}
	}
	if s.stopped == stopped {
		return nil
	}
	sig := unix.SIGCONT
	if stopped {
		sig = unix.SIGSTOP
	}
	s.stopped = stopped
	return unix.Kill(s.pid, sig)
}

// kill kills the process and waits for it to exit. It is idempotent.
func (s *ipmiSim) kill() error {
	if s == nil || s.pid == 0 {
		return nil
	}
	if len(s.ended) == 0 {
		if err := unix.Kill(s.pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("kill %s of %s: %w", bmc.IPMISimProgram, s.node.name, err)
		}
	}
	select {
	case <-s.ended:
	case <-time.After(simTimeout):
		return fmt.Errorf("kill %s of %s: the process did not exit", bmc.IPMISimProgram, s.node.name)
	}
	s.pid, s.stopped = 0, false
	return nil
}

func (s *ipmiSim) start(uuid string) error {
	dir, argv, err := s.configure(uuid)
	if err != nil {
		return err
	}
	// Use a sibling cgroup, so that the supervisor stays alone in its own.
	group := filepath.Join(s.node.supervisor.cgroup, SupervisorName, "bmc")
	if err := os.MkdirAll(group, 0o755); err != nil {
		return err
	}
	cgroup, err := os.Open(group)
	if err != nil {
		return err
	}
	defer cgroup.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return err
	}
	defer null.Close()
	s.pid, s.ended, err = s.node.supervisor.reaper.Start(s.program, argv, &os.ProcAttr{
		Dir: dir, Env: os.Environ(), Files: []*os.File{null, os.Stdout, os.Stderr},
		Sys: &unix.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd())},
	})
	s.uuid = uuid
	return err
}

// configure creates the directory of a new ipmi_sim.
func (s *ipmiSim) configure(uuid string) (dir string, argv []string, err error) {
	dir = filepath.Join(s.node.runDir(), "ipmi")
	if err := os.RemoveAll(dir); err != nil {
		return "", nil, err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", nil, err
	}
	labDir := s.node.supervisor.config.Dir
	script := fmt.Sprintf(chassisScript, shellQuote(binaryPath(labDir)), shellQuote(labDir), s.node.name)
	if err := os.WriteFile(filepath.Join(dir, "chassis"), []byte(script), 0o700); err != nil {
		return "", nil, err
	}
	sim := bmc.IPMISim{Address: s.address, User: BMCUser, Password: s.password, UUID: uuid, Chassis: "./chassis"}
	argv, err = sim.Write(dir)
	return dir, argv, err
}

func shellQuote(s string) string { return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'" }

// chassisScript is what ipmi_sim runs with "get power", "set power 0" and the like; see runChassis.
const chassisScript = `#!/bin/sh
exec %s lab internal chassis %s %s "$@"
`

// runChassis implements ipmi_sim's chassis control program for a node. "get power" returns power:1 or power:0; "set
// power 0", "set power 1" and "set reset 1" return nothing.
func runChassis(ctx context.Context, dir, node string, words []string) (string, error) {
	req := request{Op: "chassis", Node: node}
	switch line := strings.Join(words, " "); line {
	case "get power":
	case "set power 0":
		req.Action = PowerOff
	case "set power 1":
		req.Action = PowerOn
	case "set reset 1":
		req.Action = PowerReset
	default:
		return "", model.Errorf(model.ErrInvalid, "the chassis of %s does not support %q", node, line)
	}
	resp, _, err := call(ctx, dir, req)
	if err == nil {
		err = resp.err()
	}
	switch {
	case err != nil || req.Action != "":
		return "", err
	case resp.Power.Power == StateOn:
		return "power:1\n", nil
	}
	return "power:0\n", nil
}

// chassis handles an IPMI chassis command; the action "" queries the power state. It returns when the BMC acknowledges
// the command.
func (c *controller) chassis(ctx context.Context, a PowerAction) (PowerResult, error) {
	if c.redfish.Fault() == bmc.Late && !wait.Sleep(ctx, bmc.LateBy) {
		return PowerResult{}, ctx.Err()
	}
	res := PowerResult{Node: c.node.name, Power: StateOff}
	if a == "" {
		if c.redfish.On() {
			res.Power = StateOn
		}
		return res, nil
	}
	order, ok := map[PowerAction]bmc.Command{
		PowerOff: bmc.ForceOff, PowerOn: bmc.PowerOn, PowerReset: bmc.ForceRestart,
	}[a]
	if !ok {
		return res, model.Errorf(model.ErrInvalid, "unknown chassis action %q: use off, on or reset", a)
	}
	done := make(chan error, 2) // one send when the command is accepted, one when it has completed
	c.node.supervisor.background.Go(func() { done <- c.redfish.Switch(ctx, order, func() { done <- nil }) })
	return res, <-done
}
