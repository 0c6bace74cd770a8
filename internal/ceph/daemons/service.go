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

// Hold is the reason why the agent does not start a daemon that is not running.
type Hold int

// The reasons for which a daemon is not started.
const (
	NotHeld    Hold = iota
	Restarting      // systemd is starting or stopping it
	Stopped         // by [Keeper.Stop] or `systemctl stop`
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
	// stop ends d and waits for that; one that does not run is no error.
	stop(ctx context.Context, d Daemon) error
}

// groups is for machines without systemd: each daemon in a cgroup of its own below root.
type groups struct{ root string }

func (g groups) of(d Daemon) sys.Cgroup { return sys.Cgroup(filepath.Join(g.root, d.Name())) }

func (g groups) running(_ context.Context, d Daemon) bool {
	ok, err := g.of(d).Populated()
	return ok && err == nil
}

func (g groups) pid(_ context.Context, d Daemon) int {
	pids, err := g.of(d).Procs()
	if err != nil || len(pids) == 0 {
		return 0
	}
	return slices.Min(pids)
}

func (groups) hold(context.Context, Daemon) Hold { return NotHeld }

func (g groups) start(ctx context.Context, d Daemon) error {
	if d.Kind == "osd" {
		if _, err := sys.Output(ctx, "chown", user+":"+user, filepath.Join(d.dir(lib), "block")); err != nil {
			return err
		}
	}
	if err := makeDirs("/run/ceph", "/var/log/ceph"); err != nil {
		return err
	}
	// A cgroup that was killed may kill again what enters it.
	if err := g.of(d).Remove(); err != nil {
		return err
	}
	if err := g.of(d).Create(); err != nil {
		return err
	}
	out, err := os.OpenFile(filepath.Join("/var/log/ceph", d.Name()+".out"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer out.Close()
	// The daemon begins when the pipe is closed: by then it is in its cgroup, so that whoever looks there sees that it runs.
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
	p, err := os.StartProcess("/bin/sh", argv, &os.ProcAttr{Dir: "/", Env: env, Files: []*os.File{wait, out, out}, Sys: &syscall.SysProcAttr{Setsid: true}})
	if err != nil {
		return fmt.Errorf("start %s: %w", d.Name(), err)
	}
	go func() { _, _ = p.Wait() }() // collects it if it ends before this process; nobody waits for that
	if err := g.of(d).Add(p.Pid); err != nil {
		_ = p.Kill() // nobody may have it outside of its cgroup
		return fmt.Errorf("start %s: %w", d.Name(), err)
	}
	return nil
}

// ending is how long a daemon may take to end in order.
const ending = 10 * time.Second

func (g groups) stop(ctx context.Context, d Daemon) error {
	pids, err := g.of(d).Procs()
	if err != nil {
		return nil // there is no such cgroup: it does not run
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended
	}
	soon, cancel := context.WithTimeout(ctx, ending)
	defer cancel()
	if g.of(d).WaitEmpty(soon) != nil {
		if err := g.of(d).Kill(); err != nil {
			return err
		}
		if err := g.of(d).WaitEmpty(ctx); err != nil {
			return err
		}
	}
	return g.of(d).Remove()
}

// run is the command of a daemon that stays in the foreground, as Ceph's own units have it.
func (d Daemon) run() []string {
	return strings.Fields(fmt.Sprintf("ceph-%s -f --id %s --setuser %s --setgroup %s", d.Kind, d.ID, user, user))
}
