package daemons

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// Hold is the reason why the agent (Sauh's per-node daemon) does not start a Ceph daemon that is not running.
type Hold int

// The reasons for which a daemon is not started.
const (
	NotHeld    Hold = iota
	Restarting      // systemd is starting or stopping it
	Stopped         // by [Supervisor.Stop] or `systemctl stop`
	Crashed         // repeatedly, until it reached systemd's start limit
)

// service runs daemons in the background, where they outlive this process.
type service interface {
	running(ctx context.Context, d Daemon) bool
	// pid returns the ID of d's process, or 0 if it is not running.
	pid(ctx context.Context, d Daemon) int
	// hold returns why a daemon that is not running must not be started automatically.
	hold(ctx context.Context, d Daemon) Hold
	start(ctx context.Context, d Daemon) error
	// stop stops d and waits for it to exit. It is not an error if d is not running.
	stop(ctx context.Context, d Daemon) error
}

// cgroups runs daemons without systemd, each in its own cgroup below root.
type cgroups struct{ root string }

func (g cgroups) cgroupOf(d Daemon) sys.Cgroup { return sys.Cgroup(filepath.Join(g.root, d.Name())) }

func (g cgroups) running(_ context.Context, d Daemon) bool {
	ok, err := g.cgroupOf(d).Populated()
	return ok && err == nil
}

func (g cgroups) pid(_ context.Context, d Daemon) int {
	pids, err := g.cgroupOf(d).Procs()
	if err != nil || len(pids) == 0 {
		return 0
	}
	return slices.Min(pids)
}

func (cgroups) hold(context.Context, Daemon) Hold { return NotHeld }

func (g cgroups) start(ctx context.Context, d Daemon) error {
	if d.Kind == "osd" {
		if _, err := sys.Output(ctx, "chown", user+":"+user, filepath.Join(d.dir(lib), "block")); err != nil {
			return err
		}
	}
	if err := makeDirs("/run/ceph", "/var/log/ceph"); err != nil {
		return err
	}
	// A cgroup that was killed may also kill processes that enter it later.
	if err := g.cgroupOf(d).Remove(); err != nil {
		return err
	}
	if err := g.cgroupOf(d).Create(); err != nil {
		return err
	}
	out, err := os.OpenFile(filepath.Join("/var/log/ceph", d.Name()+".out"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	// The daemon starts when the pipe is closed. By then it is in its cgroup, so running reports it.
	wait, begin, err := os.Pipe()
	if err != nil {
		return err
	}
	defer begin.Close()
	defer wait.Close()
	argv := append([]string{"sh", "-c", `read -r _; exec "$@" </dev/null`, "sh"}, d.run()...)
	env := os.Environ()
	if d.Kind == "mgr" {
		env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "PYTHONPATH=") })
		env = append(env, "PYTHONPATH="+d.pythonPath(lib))
	}
	p, err := os.StartProcess("/bin/sh", argv, &os.ProcAttr{
		Dir: "/", Env: env, Files: []*os.File{wait, out, out}, Sys: &syscall.SysProcAttr{Setsid: true},
	})
	if err != nil {
		return fmt.Errorf("start %s: %w", d.Name(), err)
	}
	go func() { _, _ = p.Wait() }() // reaps it if it exits before this process; not waited for
	if err := g.cgroupOf(d).Add(p.Pid); err != nil {
		_ = p.Kill() // it must not run outside its cgroup
		return fmt.Errorf("start %s: %w", d.Name(), err)
	}
	return nil
}

// stopTimeout is how long a daemon may take to exit cleanly.
const stopTimeout = 10 * time.Second

func (g cgroups) stop(ctx context.Context, d Daemon) error {
	pids, err := g.cgroupOf(d).Procs()
	if err != nil {
		return nil // no cgroup, so it is not running
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGTERM) // it may have exited
	}
	stopCtx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	if g.cgroupOf(d).WaitEmpty(stopCtx) != nil {
		if err := g.cgroupOf(d).Kill(); err != nil {
			return err
		}
		if err := g.cgroupOf(d).WaitEmpty(ctx); err != nil {
			return err
		}
	}
	return g.cgroupOf(d).Remove()
}

// run returns the command that runs the daemon in the foreground, as in Ceph's own units.
func (d Daemon) run() []string {
	return strings.Fields(fmt.Sprintf("ceph-%s -f --id %s --setuser %s --setgroup %s", d.Kind, d.ID, user, user))
}
