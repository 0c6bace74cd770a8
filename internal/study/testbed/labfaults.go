package testbed

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/api/client"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab"
	"sauh.dev/sauh/internal/lab/provision"
	"sauh.dev/sauh/internal/study/result"
)

func (l *Lab) setFencing(ctx context.Context, method string) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	c, want := l.testbed.anyAPI(), len(l.testbed.members)
	var err error
	switch method {
	case result.FenceLease:
		want, err = 0, c.SetFenceFile(ctx, "", "")
	case cephFencing:
		err = c.SetFenceFile(ctx, "ceph: blocklist\n\tstorages "+l.backend("ceph").Storage+"\n", "")
	default:
		err = provision.SetFenceDevices(ctx, l.lab, c, method)
	}
	if err != nil {
		return err
	}
	// Check every node, because any of them may become the HA manager.
	return Await(ctx, "the test of the fence devices", stepTimeout, func(ctx context.Context) error {
		for _, n := range l.testbed.Nodes() {
			methods, err := l.api(n).FenceMethods(ctx)
			if len(methods) > 0 && !strings.HasPrefix(methods[0].Method, method) {
				err = errors.New("it still lists " + methods[0].Method)
			}
			if err = cmp.Or(err, provision.CheckFenceDevices(ctx, l.api(n), want)); err != nil {
				return fmt.Errorf("%s: %w", n, err)
			}
		}
		return nil
	})
}

func (l *Lab) inject(ctx context.Context, fault result.Fault, _ *Guest, nodes []string) (time.Duration, error) {
	l.faulty = append(l.faulty, nodes...)
	node, at := nodes[0], l.testbed.Now()
	switch fault {
	case result.LinkCut:
		return at, l.lab.Link(ctx, node, lab.Cluster, false)
	case result.CablePull:
		return at, l.lab.Link(ctx, node, lab.AllNetworks, false)
	case result.OneWay:
		return at, l.lab.Partition(ctx, lab.Partition{Groups: [][]string{nodes, l.testbed.Others(node)}, OneWay: true})
	case result.Hang:
		return l.hang(ctx, node)
	case result.PowerCut, result.MajorityOff:
	}
	for _, n := range nodes {
		off, err := l.lab.Power(ctx, n, lab.PowerOff)
		if err != nil {
			return 0, err
		}
		at = l.testbed.Now() - time.Since(off.CutAt)
		l.testbed.Recorder.setPower(n, false, at)
	}
	return at, nil
}

// hang stops every process of a node. A lab node is back 0.1 s after its watchdog has reset it, and a server only after
// minutes, so the node also stays unreachable until the repair.
func (l *Lab) hang(ctx context.Context, node string) (time.Duration, error) {
	st, err := l.refresh(ctx)
	if err != nil {
		return 0, err
	}
	n := st.Nodes[slices.IndexFunc(st.Nodes, func(n lab.NodeStatus) bool { return n.Node == node })]
	l.hung[node] = n.Boots
	at := l.testbed.Now()
	for _, pid := range n.PIDs {
		if pid != n.PID {
			_ = syscall.Kill(pid, syscall.SIGSTOP) // it may have exited
		}
	}
	return at, l.lab.Partition(ctx, lab.Partition{Groups: [][]string{{node}, l.testbed.Others(node)}})
}

func (l *Lab) repair(ctx context.Context) error {
	if len(l.faulty) == 0 {
		return nil
	}
	st, err := l.refresh(ctx)
	if err != nil {
		return err
	}
	errs := []error{l.lab.Heal(ctx)}
	for _, n := range st.Nodes {
		if !n.Mgmt || !n.Cluster {
			errs = append(errs, l.lab.Link(ctx, n.Node, lab.AllNetworks, true))
		}
		if boots, hung := l.hung[n.Node]; n.Power != lab.StateOn || hung && boots == n.Boots {
			at := l.testbed.Now()
			_, err := l.lab.Power(ctx, n.Node, lab.PowerOff)
			if err == nil {
				_, err = l.lab.Power(ctx, n.Node, lab.PowerOn)
			}
			errs = append(errs, err)
			l.testbed.Recorder.setPower(n.Node, true, at)
		}
	}
	_, err = l.refresh(ctx)
	if err = errors.Join(append(errs, err)...); err == nil {
		l.faulty, l.hung = nil, map[string]int{}
	}
	return err
}

// qemuProcess is a VM's QEMU or a container's qemu-storage-daemon, as the kernel sees it.
type qemuProcess struct {
	node     string
	started  time.Duration
	incoming bool // it was started as the target of a migration
	frozen   bool
}

func (l *Lab) processes(g *Guest) []qemuProcess {
	var all []qemuProcess
	program := "qemu-system"
	if g.spec.Container {
		program = "qemu-storage-daemon"
	}
	for _, node := range l.testbed.Nodes() {
		group := sys.Cgroup(filepath.Join(l.lab.Cgroup(node), "sauh", "guests", g.ID.String()))
		pids, _ := sys.CgroupProcesses(string(group)) // there is no cgroup without the guest
		for _, pid := range pids {
			args, argsErr := sys.ProcessArgs(pid)
			ticks, startErr := sys.ProcessStart(pid)
			frozen, frozenErr := group.Frozen()
			if errors.Join(argsErr, startErr, frozenErr) == nil && len(args) > 0 && strings.Contains(args[0], program) {
				started := time.Duration(ticks)*(time.Second/ticksPerSecond) - l.testbed.Recorder.zero
				all = append(all, qemuProcess{node, started, slices.Contains(args, "-incoming"), frozen})
				if g.spec.Container { // the daemon forks when it starts
					break
				}
			}
		}
	}
	return all
}

func (l *Lab) writers(g *Guest) int { return countWriters(l.processes(g)) }

// countWriters counts the processes that are not frozen. The target of a migration is paused, and has not opened the
// disk for writing, while its source exists.
func countWriters(all []qemuProcess) (n int) {
	for _, p := range all {
		older := func(other qemuProcess) bool { return other.started < p.started }
		if !p.frozen && (!p.incoming || !slices.ContainsFunc(all, older)) {
			n++
		}
	}
	return n
}

func (l *Lab) restarted(_ context.Context, g *Guest, _ string, since time.Duration) (string, time.Duration, bool) {
	for _, p := range l.processes(g) {
		if p.started > since && !p.incoming {
			return p.node, p.started, true
		}
	}
	return "", 0, false
}

// colocateRoles returns a node that is both HA manager and etcd leader. Until there is one, it restarts the leader's
// agent (Sauh's per-node daemon), which hands the leadership to one of the other two nodes. Each restart counts as a
// fault.
func (l *Lab) colocateRoles(ctx context.Context) (string, error) {
	const attempts = 10
	for range attempts {
		st, err := l.testbed.status(ctx, lab.NodeName(1))
		if err != nil || st.Leader == st.Manager {
			return st.Leader, err
		}
		if err := l.restartAgent(ctx, st.Leader); err != nil {
			return "", err
		}
	}
	return "", fmt.Errorf("no node is both HA manager and store leader after %d agent restarts", attempts)
}

func (l *Lab) restartAgent(ctx context.Context, node string) error {
	old, err := l.api(node).NodeInfo(ctx, client.LocalNode)
	if err != nil {
		return err
	}
	l.testbed.Recorder.openWindow("agent of " + node + " restarted")
	if err := l.run(ctx, node, "sh", "-c", `kill -TERM "$0"`, strconv.Itoa(old.AgentPID)); err != nil {
		return err
	}
	err = Await(ctx, "the agent on "+node, stepTimeout, func(ctx context.Context) error {
		now, err := l.api(node).NodeInfo(ctx, client.LocalNode)
		if err == nil && now.AgentPID == old.AgentPID {
			err = errors.New("it has not exited yet")
		}
		return err
	})
	if err == nil {
		_, err = l.testbed.Repair(ctx)
	}
	return err
}
