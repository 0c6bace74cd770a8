package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/lab/image"
	"sauh.dev/sauh/internal/vm/qemu"
)

// upTimeout bounds the start of a lab. All nodes boot in parallel, in about a second.
const upTimeout = 60 * time.Second

// Up creates a lab and returns when all its nodes have booted and started their units. It requires root, and returns
// model.ErrExists if the lab exists. On failure, it leaves nothing behind. The lab outlives this process.
func Up(ctx context.Context, c Config) (*Lab, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	if err := checkHost(c); err != nil {
		return nil, err
	}
	root, err := sys.Cgroup2Root()
	if err != nil {
		return nil, err
	}
	r := &Lab{name: c.Name, dir: c.Dir, cgroup: filepath.Join(root, cgroupName(c.Name))}
	if exists(r.cgroup) {
		return nil, model.Errorf(model.ErrExists, "lab %q already exists: "+
			"inspect it with `sauh lab status --name %s` or remove it with `sauh lab down --name %s`", c.Name, c.Name,
			c.Name)
	}
	hadData, err := checkDir(c.Dir)
	if err != nil {
		return nil, err
	}
	if c.runsAgents() {
		// Detect QEMU's accelerator once for all nodes. If that fails, each node's agent tries again and reports the
		// error.
		_, _ = qemu.ProbeAccel(ctx, image.DefaultCacheDir)
	}
	if err := r.start(ctx, c); err != nil {
		if errors.Is(err, model.ErrExists) {
			return nil, err // a concurrent Up won; do not remove its lab
		}
		_, downErr := r.Down(context.WithoutCancel(ctx), hadData)
		return nil, errors.Join(fmt.Errorf("start lab %q: %w", c.Name, err), downErr)
	}
	return r, nil
}

// Restart is Up for a lab that [Open] cannot reach: it was never created, has crashed, or was stopped by a reboot of
// the host. Its remaining processes are killed. An earlier lab of that name keeps its data, directory and number of
// nodes.
func Restart(ctx context.Context, c Config) (*Lab, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	p, err := readLocation(c.Name)
	if err != nil {
		return nil, err
	}
	var saved Config
	if text, err := os.ReadFile(configPath(p.Dir)); err == nil && json.Unmarshal(text, &saved) == nil {
		c.Dir, c.Nodes, c.Disks = p.Dir, saved.Nodes, max(c.Disks, saved.Disks)
	}
	if _, err := Down(ctx, c.Name, true); err != nil {
		return nil, err
	}
	return Up(ctx, c)
}

// checkHost returns an error that names what the host lacks to run a lab.
func checkHost(c Config) error {
	if err := needRoot(); err != nil {
		return err
	}
	if _, err := exec.LookPath("nft"); err != nil {
		return errors.New("nft is not installed: run `sudo make setup`, or on an installed node `apt install nftables`")
	}
	text, err := os.ReadFile("/proc/filesystems")
	if err != nil {
		return err
	}
	for _, name := range []string{"overlay", "fuse", "cgroup2"} {
		if !strings.Contains(string(text), "\t"+name+"\n") {
			return fmt.Errorf("this kernel does not support the %s file system: run `modprobe %s`", name, name)
		}
	}
	if fi, err := os.Stat(c.Binary); err != nil || !fi.Mode().IsRegular() {
		return model.Invalidf("binary", "%s is not an executable", c.Binary)
	}
	return nil
}

// checkDir reports whether dir holds the data of an earlier lab. It rejects any other non-empty directory, because Down
// removes the directory.
func checkDir(dir string) (hadData bool, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	if len(entries) > 0 && !exists(configPath(dir)) {
		return false, model.Invalidf("dir", "%s is not empty and does not contain a lab: choose another directory", dir)
	}
	return len(entries) > 0, nil
}

// start creates the directories and the cgroup, and starts the supervisor (the lab's main process).
func (r *Lab) start(ctx context.Context, c Config) error {
	if err := sys.MakeCgroup(r.cgroup); errors.Is(err, fs.ErrExist) {
		return model.Errorf(model.ErrExists, "lab %q already exists", c.Name)
	} else if err != nil {
		return fmt.Errorf("create cgroup: %w", err)
	}
	if err := writeJSON(locationPath(c.Name), labLocation{Dir: c.Dir, Cgroup: r.cgroup}); err != nil {
		return err
	}
	if err := r.prepareDir(c); err != nil {
		return err
	}
	supervisor := filepath.Join(r.cgroup, SupervisorName, "supervisor")
	if err := os.MkdirAll(supervisor, 0o755); err != nil {
		return err
	}
	cgroup, err := os.Open(supervisor)
	if err != nil {
		return err
	}
	defer cgroup.Close()
	return r.supervise(ctx, cgroup)
}

// supervise starts the supervisor and waits until it is ready.
func (r *Lab) supervise(ctx context.Context, cgroup *os.File) error {
	logFile, err := os.OpenFile(logPath(r.dir), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer logFile.Close()
	ready, readyW, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	// The supervisor gets no context, because the lab outlives the caller.
	//nolint:noctx // the process outlives the caller
	cmd := exec.Command(binaryPath(r.dir), "lab", "internal", "room", r.dir)
	cmd.Dir = "/"
	cmd.Stdout, cmd.Stderr = logFile, logFile
	cmd.ExtraFiles = []*os.File{readyW}
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET,
		Setsid:      true,
		UseCgroupFD: true,
		CgroupFD:    int(cgroup.Fd()),
	}
	err = cmd.Start()
	_ = readyW.Close()
	if err != nil {
		return err
	}
	r.started = cmd.Process
	return waitReady(ctx, ready, upTimeout, "the supervisor exited, see "+logPath(r.dir))
}

// waitReady reads "ok" or an error message from a child's pipe. If the child writes nothing, the error is exitMessage.
func waitReady(ctx context.Context, pipe *os.File, timeout time.Duration, exitMessage string) error {
	_ = pipe.SetReadDeadline(time.Now().Add(timeout))
	defer context.AfterFunc(ctx, func() { _ = pipe.SetReadDeadline(time.Unix(1, 0)) })()
	text, err := io.ReadAll(pipe)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("not ready after %v", timeout)
	case err != nil:
		return err
	case string(text) == "ok":
		return nil
	case len(text) == 0:
		return errors.New(exitMessage)
	}
	return errors.New(string(text))
}

func (r *Lab) prepareDir(c Config) error {
	// Write the configuration first, so that Down recognizes the directory even if a later step fails.
	if err := writeJSON(configPath(r.dir), c); err != nil {
		return err
	}
	for _, dir := range []string{nasPath(r.dir), nodesPath(r.dir), runPath(r.dir), setupPath(r.dir)} {
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}
	// A reboot of the host leaves the socket file behind.
	if err := remove(controlPath(r.dir)); err != nil {
		return err
	}
	// Copy the binary, so that a rebuild does not affect a running lab.
	if err := copyFile(binaryPath(r.dir), c.Binary, 0o755); err != nil {
		return fmt.Errorf("copy %s: %w", c.Binary, err)
	}
	for i := range c.Nodes {
		if err := r.prepareNode(i + 1); err != nil {
			return err
		}
	}
	return nil
}

// agentConfig is what an installer writes to /etc/sauh/agent.json.
type agentConfig struct {
	Node    string `json:"node"`
	Mgmt    string `json:"mgmt"`
	Cluster string `json:"cluster"`
	Bridge  string `json:"bridge"`
}

func (r *Lab) prepareNode(i int) error {
	dir := filepath.Join(nodesPath(r.dir), NodeName(i))
	for _, d := range []string{"lib", "log", "log/ceph", "etc", "ceph"} {
		if err := os.MkdirAll(filepath.Join(dir, d), 0o755); err != nil {
			return err
		}
	}
	file := filepath.Join(dir, "etc", "agent.json")
	if exists(file) {
		return nil
	}
	return writeJSON(file, agentConfig{
		Node: NodeName(i), Mgmt: MgmtAddress(i), Cluster: ClusterAddress(i), Bridge: "vmbr0",
	})
}

func writeJSON(path string, v any) error {
	text, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return err
	}
	// Another lab that stops removes a shared directory while it is empty, possibly between these two steps.
	for range 100 {
		if err = os.MkdirAll(filepath.Dir(path), 0o755); err == nil {
			err = os.WriteFile(path, append(text, '\n'), 0o644)
		}
		if !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, fs.ErrExist) {
			break
		}
	}
	return err
}

func copyFile(dst, src string, mode fs.FileMode) error {
	in, err := os.Open(src)
	if err != nil {
		return err
	}
	defer in.Close()
	// A child forked now by another goroutine would keep the file open for writing until its own exec, and executing
	// the file would fail with "text file busy".
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	// Write a new file and rename it: the old copy may still be running.
	out, err := os.OpenFile(dst+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	if _, err := io.Copy(out, in); err != nil {
		_ = out.Close()
		return err
	}
	if err := out.Close(); err != nil {
		return err
	}
	return os.Rename(dst+".new", dst)
}
