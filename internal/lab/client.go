package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
)

// Lab is a client of a running lab, a test cluster in namespaces on this host. It keeps no connection and is safe for
// concurrent use. Methods that take a node name return model.ErrNotFound for an unknown node.
type Lab struct {
	name, dir, cgroup string
	// started is the lab's main process (the supervisor) if this process started it, so that Down can reap it.
	started *os.Process
}

// labLocation records the directory and cgroup of a named lab.
type labLocation struct {
	Dir    string `json:"dir"`
	Cgroup string `json:"cgroup"`
}

func readLocation(name string) (labLocation, error) {
	p := labLocation{Dir: filepath.Join(StateRoot, name)}
	text, err := os.ReadFile(locationPath(name))
	if errors.Is(err, fs.ErrNotExist) {
		root, err := sys.Cgroup2Root()
		if err != nil {
			return p, err
		}
		p.Cgroup = filepath.Join(root, cgroupName(name))
		return p, nil
	} else if err != nil {
		return p, err
	}
	return p, json.Unmarshal(text, &p)
}

// DataDir returns the data directory of an existing lab, or "".
func DataDir(name string) string {
	if p, err := readLocation(name); err == nil && exists(configPath(p.Dir)) {
		return p.Dir
	}
	return ""
}

// Open connects to the named lab. It returns model.ErrNotFound if there is none, and model.ErrUnavailable if its
// supervisor does not respond.
func Open(ctx context.Context, name string) (*Lab, error) {
	if err := validateName(name); err != nil {
		return nil, err
	}
	if err := needRoot(); err != nil {
		return nil, err
	}
	p, err := readLocation(name)
	if err != nil {
		return nil, err
	}
	if !exists(p.Cgroup) {
		return nil, model.Errorf(model.ErrNotFound, "lab %q does not exist: start it with `sauh lab up --name %s`",
			name, name)
	}
	r := &Lab{name: name, dir: p.Dir, cgroup: p.Cgroup}
	if _, err := r.Status(ctx); err != nil {
		return nil, model.Errorf(model.ErrUnavailable,
			"lab %q is not responding (%v): remove it with `sauh lab down --name %s`", name, err, name)
	}
	return r, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func needRoot() error {
	if os.Geteuid() != 0 {
		return errors.New("the lab requires root privileges: use sudo")
	}
	return nil
}

// Name returns the lab's name.
func (r *Lab) Name() string { return r.name }

// Dir returns the lab's directory on the host.
func (r *Lab) Dir() string { return r.dir }

// NAS is the directory on the host that every node sees as /srv/nas.
func (r *Lab) NAS() string { return nasPath(r.dir) }

// SetupDir is a directory on the host for the files of a program that sets the lab up. It is kept and removed with the
// nodes' data, and nodes do not see it.
func (r *Lab) SetupDir() string { return setupPath(r.dir) }

// StateDir is the directory on the host that a node sees as /var/lib/sauh.
func (r *Lab) StateDir(node string) string { return filepath.Join(nodesPath(r.dir), node, "lib") }

// Log is the directory on the host that a node sees as /var/log/sauh.
func (r *Lab) Log(node string) string { return filepath.Join(nodesPath(r.dir), node, "log") }

// Cgroup returns the host's path of a node's cgroup, or of the lab's own cgroup for SupervisorName.
func (r *Lab) Cgroup(node string) string { return filepath.Join(r.cgroup, node) }

func (r *Lab) call(ctx context.Context, req request) (response, error) {
	resp, files, err := call(ctx, r.dir, req)
	sys.CloseAll(files)
	if err != nil {
		return resp, err
	}
	return resp, resp.err()
}

// Status queries the supervisor and adds the process IDs in the host's pid namespace.
func (r *Lab) Status(ctx context.Context) (Status, error) {
	resp, err := r.call(ctx, request{Op: "status"})
	if err != nil {
		return Status{}, err
	}
	st := *resp.Status
	st.Cgroup, st.Ports, st.Internet = r.cgroup, r.HostPorts(), r.ServiceRunning(internetService)
	st.PID = first(r.pids(filepath.Join(SupervisorName, "supervisor")))
	for i := range st.Nodes {
		n := &st.Nodes[i]
		n.PIDs = r.pids(n.Node)
		n.PID = first(r.pids(filepath.Join(n.Node, initScope)))
	}
	return st, nil
}

func (r *Lab) pids(cgroup string) []int {
	pids, err := sys.CgroupProcesses(filepath.Join(r.cgroup, cgroup))
	if err != nil || pids == nil {
		return []int{}
	}
	return pids
}

func first(pids []int) int {
	if len(pids) == 0 {
		return 0
	}
	return slices.Min(pids)
}

// Power acts on a node's power and returns when it is done: after PowerOff no
// process of the node is left, after PowerOn its units are started.
func (r *Lab) Power(ctx context.Context, node string, a PowerAction) (PowerResult, error) {
	if err := r.drain(ctx, node, a); err != nil {
		return PowerResult{}, err
	}
	resp, err := r.call(ctx, request{Op: "power", Node: node, Action: a})
	if err != nil {
		return PowerResult{}, err
	}
	return *resp.Power, nil
}

// drain runs the command that a node's systemd would run before it stops the services. The command does nothing on a
// node that is not a cluster member.
func (r *Lab) drain(ctx context.Context, node string, a PowerAction) error {
	argv := []string{"sauh", "node", "down"}
	switch a {
	case PowerReboot:
		argv = append(argv, "--reboot")
	case PowerShutdown:
	default:
		return nil
	}
	if out, err := r.Exec(ctx, node, argv...).CombinedOutput(); err != nil {
		return fmt.Errorf("drain %s: %w: %s", node, err, bytes.TrimSpace(out))
	}
	return nil
}

// Link connects or disconnects a node's cable at the switch, which changes the NIC's carrier. The setting persists
// across power cycles.
func (r *Lab) Link(ctx context.Context, node string, n Network, up bool) error {
	_, err := r.call(ctx, request{Op: "link", Node: node, Network: n, Up: up})
	return err
}

// Partition adds drop rules between nodes to the switches. The supervisor's own traffic is never dropped.
func (r *Lab) Partition(ctx context.Context, p Partition) error {
	_, err := r.call(ctx, request{Op: "partition", Partition: &p})
	return err
}

// Heal removes all partitions. Disconnected links stay disconnected.
func (r *Lab) Heal(ctx context.Context) error {
	_, err := r.call(ctx, request{Op: "heal"})
	return err
}

// Exec returns a command that runs argv in the namespaces and cgroup of a node, or of the lab itself for
// SupervisorName. The command has the program's standard streams and exit status. The program is killed when ctx is
// done.
func (r *Lab) Exec(ctx context.Context, node string, argv ...string) *exec.Cmd {
	args := append([]string{"lab", "internal", "exec", r.dir, node}, argv...)
	cmd := exec.CommandContext(ctx, binaryPath(r.dir), args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = 5 * time.Second
	return cmd
}

// Down removes the lab and everything in it; see [Down].
func (r *Lab) Down(ctx context.Context, keepData bool) ([]string, error) {
	removed, err := Down(ctx, r.name, keepData)
	if r.started != nil && err == nil {
		_, err = r.started.Wait()
		if errors.Is(err, unix.ECHILD) {
			err = nil
		}
		r.started = nil
	}
	return removed, err
}
