package lxc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/ct/volumeserver"
	"sauh.dev/sauh/internal/host/sys"
)

// killTimeout bounds the wait for killed processes, which may be blocked on their storage.
const killTimeout = 10 * time.Second

// state is what a restarted agent (Sauh's per-node service) needs to adopt the container. Monitor is zero until the
// start is complete.
type state struct {
	Spec    Spec            `json:"spec"`
	BootID  string          `json:"boot_id"`
	Cgroup  sys.Cgroup      `json:"cgroup"`
	Started time.Time       `json:"started"`
	Daemon  processIdentity `json:"daemon"`
	Monitor processIdentity `json:"monitor"`
	// Server is the volume server, the process that backs the loop devices.
	Server  processIdentity `json:"server,omitzero"`
	Exports []export        `json:"exports"`
	// AllowsDirect is set unless all writes must pass through the storage daemon.
	AllowsDirect bool `json:"allows_direct,omitempty"`
}

func (st state) write() error {
	text, err := json.MarshalIndent(st, "", "  ")
	if err != nil {
		return err
	}
	return sys.WriteFile(st.Spec.path(stateFile), text)
}

// processIdentity distinguishes a process from a later one with the same PID.
type processIdentity struct {
	PID   int    `json:"pid"`
	Ticks uint64 `json:"start_ticks"`
}

func identify(pid int) (processIdentity, error) {
	ticks, err := sys.ProcessStart(pid)
	return processIdentity{pid, ticks}, err
}

// checkAlive returns os.ErrProcessDone if the process has exited.
func (i processIdentity) checkAlive() error {
	now, err := identify(i.PID)
	if err == nil && now != i {
		return os.ErrProcessDone
	}
	return err
}

// open returns os.ErrProcessDone if the process has exited.
func (i processIdentity) open() (*sys.PidFD, error) {
	if i.PID == 0 {
		return nil, os.ErrProcessDone
	}
	fd, err := sys.OpenPidFD(i.PID)
	if err != nil {
		return nil, err
	}
	if err := i.checkAlive(); err != nil {
		_ = fd.Close()
		return nil, err
	}
	return fd, nil
}

// List returns the containers that run on this node or have left files.
func List(runDir string) ([]model.VMID, error) {
	entries, err := os.ReadDir(runDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("list containers: %w", err)
	}
	var ids []model.VMID
	for _, e := range entries {
		if id, err := model.ParseVMID(e.Name()); err == nil && e.IsDir() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids, nil
}

// Adopt reattaches to a container that was started before the agent restarted, even a frozen one. If it is not running,
// the error is model.ErrNotFound, and its processes, files and cgroup are removed; leftover then lists the NICs that it
// had.
func Adopt(ctx context.Context, runDir string, id model.VMID) (p *Process, leftover []NIC, err error) {
	if _, err := os.Stat(Spec{RunDir: runDir, VMID: id}.path()); errors.Is(err, fs.ErrNotExist) {
		return nil, nil, notRunning(id)
	}
	lock, err := lockGuest(runDir, id)
	if err != nil {
		return nil, nil, err
	}
	defer lock.Close()
	p, ended, err := adopt(ctx, runDir, id)
	if err == nil {
		p.thawAbandoned(ctx)
	}
	if ended.Cgroup != "" {
		if err := ended.Cgroup.Remove(); err != nil {
			return nil, nil, err
		}
	}
	return p, ended.Spec.NICs, err
}

func notRunning(id model.VMID) error {
	return model.Errorf(model.ErrNotFound, "container %s is not running on this node", id)
}

// adopt needs the guest's lock. If it has cleaned up after a container, it returns that container's state.
func adopt(ctx context.Context, runDir string, id model.VMID) (_ *Process, ended state, err error) {
	where := Spec{RunDir: runDir, VMID: id}
	var st state
	text, err := os.ReadFile(where.path(stateFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, state{}, errors.Join(notRunning(id), os.RemoveAll(where.path()))
	}
	if err == nil {
		err = json.Unmarshal(text, &st)
	}
	bootID, bad := sys.BootID()
	if err := errors.Join(err, bad); err != nil {
		return nil, state{}, fmt.Errorf("read the state of container %s: %w", id, err)
	}
	st.Spec.RunDir = runDir
	if bootID == st.BootID {
		p, err := watch(st, nil)
		if !errors.Is(err, os.ErrProcessDone) {
			return p, state{}, err
		}
		st.finish(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := st.kill(ctx); err != nil {
		return nil, state{}, fmt.Errorf("kill the remaining processes of container %s: %w", id, err)
	}
	if err := os.RemoveAll(where.path()); err != nil {
		return nil, state{}, err
	}
	return nil, st, notRunning(id)
}

// finish lets the storage daemon close its images after the container has stopped while no agent was watching.
func (st state) finish(ctx context.Context) {
	daemon, err := st.Daemon.open()
	if err != nil {
		return
	}
	defer func() { _ = daemon.Close() }()
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if st.unmount(ctx) == nil {
		if conn, err := dial(ctx, st.Spec); err == nil {
			if quit(ctx, conn) == nil {
				_ = poll(ctx, daemon.Ended)
			}
			_ = conn.Close()
		}
	}
	_ = daemon.DiscardUnsentOnExit(st.Daemon.PID) // the caller kills it if it still runs
}

// unmount kills everything but the storage daemon, and waits until the volumes are unmounted.
func (st state) unmount(ctx context.Context) error {
	for _, name := range []string{startCgroup, monitorCgroup, payloadCgroup} {
		if err := st.Cgroup.Child(name).Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	for _, e := range st.directExports() { // if the server does not respond, the caller kills it
		_ = volumeserver.Remove(ctx, st.Spec.serverSocket(), st.Spec.serverVolume(e))
	}
	for _, name := range []string{startCgroup, monitorCgroup, payloadCgroup} {
		if err := killCgroup(ctx, st.Cgroup.Child(name)); err != nil {
			return err
		}
	}
	wait, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	err := awaitDetached(wait, st.Exports...)
	if err != nil && ctx.Err() == nil { // a process of the node has a file open
		for _, e := range st.Exports {
			err = errors.Join(err, e.withRoot(func(root *os.File) error { return unix.Syncfs(int(root.Fd())) }))
		}
	}
	return err
}

// killCgroup kills the processes in a cgroup and waits until it is empty. A cgroup that does not exist is empty.
func killCgroup(ctx context.Context, group sys.Cgroup) error {
	if err := group.Kill(); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return group.WaitEmpty(ctx)
}
