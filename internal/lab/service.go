package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// A service is a helper program of a lab that runs in the host's namespaces, and so has the host's network. It is in
// the lab's cgroup, so Down kills it.

func (r *Lab) serviceCgroup(name string) string {
	return filepath.Join(r.cgroup, SupervisorName, name+".service")
}

// ServiceLog is the file with a service's output.
func (r *Lab) ServiceLog(name string) string { return filepath.Join(r.SetupDir(), name+".log") }

// ServiceRunning reports whether a service has a process.
func (r *Lab) ServiceRunning(name string) bool {
	pids, err := sys.CgroupProcesses(r.serviceCgroup(name))
	return err == nil && len(pids) > 0
}

// StartService replaces the service of that name, and returns when the program has written a byte to its file
// descriptor 3. Nothing restarts it.
func (r *Lab) StartService(ctx context.Context, name string, argv ...string) error {
	err := r.StopService(ctx, name)
	if err == nil {
		err = r.startService(ctx, name, argv)
	}
	if err != nil {
		err = fmt.Errorf("start %s (see %s): %w", filepath.Base(argv[0]), r.ServiceLog(name), err)
		return errors.Join(err, r.StopService(context.WithoutCancel(ctx), name))
	}
	return nil
}

func (r *Lab) startService(ctx context.Context, name string, argv []string) error {
	if err := os.Mkdir(r.serviceCgroup(name), 0o755); err != nil {
		return err
	}
	cgroup, err := os.Open(r.serviceCgroup(name))
	if err != nil {
		return err
	}
	defer cgroup.Close()
	log, err := os.OpenFile(r.ServiceLog(name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	ready, readyW, err := os.Pipe()
	if err != nil {
		return err
	}
	defer ready.Close()
	cmd := exec.Command(argv[0], argv[1:]...) //nolint:noctx // the process outlives the caller
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = "/", log, log, []*os.File{readyW}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd())}
	err = cmd.Start()
	_ = readyW.Close()
	if err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // reap the service if this process outlives it
	_ = ready.SetReadDeadline(time.Now().Add(upTimeout))
	defer context.AfterFunc(ctx, func() { _ = ready.SetReadDeadline(time.Unix(1, 0)) })()
	if _, err := ready.Read(make([]byte, 1)); err != nil {
		return errors.Join(errors.New("it did not become ready"), ctx.Err())
	}
	return nil
}

// ServiceReady is called once by a service to make [Lab.StartService] return.
func ServiceReady() {
	ready := inherited(3, "ready")
	_, _ = ready.WriteString("ok") // there is no reader if the start was interrupted
	_ = ready.Close()
}

// StopService kills a service, if it runs.
func (r *Lab) StopService(ctx context.Context, name string) error {
	_, err := removeCgroup(ctx, r.serviceCgroup(name))
	return err
}

// Binary is the lab's own copy of sauh.
func (r *Lab) Binary() string { return binaryPath(r.dir) }

// InNetwork calls f in the network namespace of a node, or of the lab itself for SupervisorName. The sockets that f
// opens and the programs that it starts stay there.
func (r *Lab) InNetwork(ctx context.Context, node string, f func() error) error {
	resp, files, err := call(ctx, r.dir, request{Op: "exec", Node: node})
	defer sys.CloseAll(files)
	if err == nil {
		err = resp.err()
	}
	if err != nil {
		return err
	}
	i := slices.Index(sys.NamespaceKinds(), "net")
	return sys.InNamespaces(files[i:i+1], f)
}
