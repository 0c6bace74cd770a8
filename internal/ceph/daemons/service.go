package daemons

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"sauh.dev/sauh/internal/host/sys"
)

// service runs daemons in the background, where they outlive this process.
type service interface {
	running(ctx context.Context, d Daemon) bool
	// pid returns the ID of d's process, or 0 if it is not running.
	pid(ctx context.Context, d Daemon) int
	start(ctx context.Context, d Daemon) error
	// stop ends d and waits for that; one that does not run is no error.
	stop(ctx context.Context, d Daemon) error
}

// systemd has the units that Ceph's packages install.
type systemd struct{ units string }

func (d Daemon) unit() string { return fmt.Sprintf("ceph-%s@%s.service", d.Kind, d.ID) }

func (s systemd) running(ctx context.Context, d Daemon) bool {
	_, err := sys.Output(ctx, "systemctl", "is-active", d.unit())
	return err == nil
}

func (s systemd) pid(ctx context.Context, d Daemon) int {
	out, _ := sys.Output(ctx, "systemctl", "show", "--property", "MainPID", "--value", d.unit())
	pid, _ := strconv.Atoi(strings.TrimSpace(string(out))) // no output, no process
	return pid
}

func (s systemd) start(ctx context.Context, d Daemon) error {
	if err := s.lendDisks(ctx); err != nil {
		return err
	}
	_, _ = sys.Output(ctx, "systemctl", "reset-failed", d.unit()) // it may have failed too often; what is wrong the next command says
	_, err := sys.Output(ctx, "systemctl", "start", d.unit())
	return err
}

func (s systemd) stop(ctx context.Context, d Daemon) error {
	_, err := sys.Output(ctx, "systemctl", "stop", d.unit())
	return err
}

// lendDisks has systemd give an OSD's device to Ceph's user before each start, since udev takes it back.
func (s systemd) lendDisks(ctx context.Context) error {
	file := filepath.Join(s.units, "ceph-osd@.service.d", "sauh.conf")
	if _, err := os.Stat(file); err == nil {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	text := "[Service]\nExecStartPre=+/bin/chown " + user + ":" + user + " " + filepath.Join(lib, "osd", "ceph-%i", "block") + "\n"
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		return err
	}
	_, err := sys.Output(ctx, "systemctl", "daemon-reload")
	return err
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
	p, err := os.StartProcess("/bin/sh", argv, &os.ProcAttr{Dir: "/", Env: os.Environ(), Files: []*os.File{wait, out, out}, Sys: &syscall.SysProcAttr{Setsid: true}})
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
