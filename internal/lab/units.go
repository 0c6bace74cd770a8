package lab

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// restartDelay matches RestartSec=1 in the installed units.
const restartDelay = time.Second

const logDir = "/var/log/sauh"

// units runs a node's services as systemd would: each in its own session and cgroup, with its output in /var/log/sauh.
// When a unit's main process exits, the rest of its cgroup is killed unless it has KeepChildren.
type units struct {
	list   []Unit
	reaper *sys.Reaper
	log    *log.Logger
	// first delivers the exit status of each unit's first process, in the order of list.
	first []<-chan unix.WaitStatus

	mu       sync.Mutex
	main     map[string]mainProcess // by unit; guarded by mu
	stopping bool                   // disables restarts; guarded by mu
}

type mainProcess struct {
	pid   int
	ended chan struct{} // closed when the process has exited
}

func startUnits(list []Unit, r *sys.Reaper) (*units, error) {
	f, err := openLog("init")
	if err != nil {
		return nil, err
	}
	u := &units{
		list: list, reaper: r, main: map[string]mainProcess{}, log: log.New(f, "", log.LstdFlags|log.Lmicroseconds),
	}
	for _, unit := range list {
		ch, err := u.start(unit)
		if err != nil {
			return nil, err
		}
		u.first = append(u.first, ch)
	}
	return u, nil
}

func openLog(name string) (*os.File, error) {
	return os.OpenFile(filepath.Join(logDir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
}

// run reaps processes and restarts units until ctx is done. Usually the node is killed first.
func (u *units) run(ctx context.Context) error {
	var wg sync.WaitGroup
	for i, unit := range u.list {
		wg.Go(func() { u.watch(ctx, unit, u.first[i]) })
	}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, unix.SIGTERM, unix.SIGINT)
	defer signal.Stop(signals)
	wg.Go(func() {
		select {
		case <-ctx.Done():
		case sig := <-signals:
			u.shutdown(sig == unix.SIGINT)
		}
	})
	u.reaper.Run(ctx)
	wg.Wait()
	return ctx.Err()
}

// stopTimeout is how long a unit may take to stop. It is the longest timeout in the unit files, that of sauh-guard (the
// self-fencing daemon).
const stopTimeout = 60 * time.Second

// shutdown stops the units in reverse order, as systemd would, and then powers off (SIGTERM) or reboots (SIGINT).
func (u *units) shutdown(reboot bool) {
	u.mu.Lock()
	u.stopping = true
	u.mu.Unlock()
	for _, unit := range slices.Backward(u.list) {
		u.mu.Lock()
		main := u.main[unit.Name]
		u.mu.Unlock()
		if main.pid == 0 {
			continue
		}
		u.log.Printf("%s is stopped", unit.Name)
		_ = unix.Kill(main.pid, unix.SIGTERM) // it may have exited already
		select {
		case <-main.ended:
		case <-time.After(stopTimeout):
			u.log.Printf("%s did not stop within %v", unit.Name, stopTimeout)
		}
	}
	u.log.Printf("shutting down: %v", sys.ShutDownMachine(reboot))
}

// recordExit records the exit of a unit's main process, and reports whether the unit must be restarted.
func (u *units) recordExit(unit Unit) (again bool) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if main, ok := u.main[unit.Name]; ok {
		close(main.ended)
		delete(u.main, unit.Name)
	}
	return unit.Restart && !u.stopping
}

// watch cleans up after each exit of a unit, and restarts it if required.
func (u *units) watch(ctx context.Context, unit Unit, ended <-chan unix.WaitStatus) {
	for {
		select {
		case <-ctx.Done():
			return
		case st := <-ended:
			u.log.Printf("%s exited: %s", unit.Name, describe(st))
		}
		again := u.recordExit(unit)
		if !unit.KeepChildren {
			if err := clearUnit(ctx, sys.Cgroup(unitCgroup(unit))); err != nil {
				u.log.Printf("kill leftover processes of %s: %v", unit.Name, err)
			}
		}
		if !again || !wait.Sleep(ctx, restartDelay) || u.isStopping() {
			return
		}
		next, err := u.start(unit)
		if err != nil {
			u.log.Printf("restart %s: %v", unit.Name, err)
			next = exitedWith(unix.WaitStatus(1 << 8)) // exit status 1: try again after the delay
		}
		ended = next
	}
}

func (u *units) isStopping() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.stopping
}

// clearUnit kills the remaining processes of a unit and removes its cgroup. The cgroup must not be reused: start uses
// CLONE_INTO_CGROUP, and Linux 6.18 immediately kills a process that is cloned between two cgroups of which only one
// has seen cgroup.kill.
func clearUnit(ctx context.Context, cgroup sys.Cgroup) error {
	if err := cgroup.Kill(); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, killTimeout)
	defer cancel()
	if err := cgroup.WaitEmpty(ctx); err != nil {
		return err
	}
	return cgroup.Remove()
}

func describe(st unix.WaitStatus) string {
	if st.Signaled() {
		return fmt.Sprintf("killed by signal %d", st.Signal())
	}
	return fmt.Sprintf("exit status %d", st.ExitStatus())
}

func unitCgroup(unit Unit) string {
	return filepath.Join(cgroupRoot, systemSlice, unit.Name+".service")
}

func (u *units) start(unit Unit) (<-chan unix.WaitStatus, error) {
	path, err := exec.LookPath(unit.Argv[0])
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	if err := os.MkdirAll(unitCgroup(unit), 0o755); err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	cgroup, err := os.Open(unitCgroup(unit))
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	defer cgroup.Close()
	out, err := openLog(unit.Name)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	defer out.Close()
	null, err := os.Open(os.DevNull)
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	defer null.Close()
	pid, ended, err := u.reaper.Start(path, unit.Argv, &os.ProcAttr{
		Dir: "/", Env: initEnvironment(), Files: []*os.File{null, out, out},
		Sys: &syscall.SysProcAttr{Setsid: true, UseCgroupFD: true, CgroupFD: int(cgroup.Fd())},
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", unit.Name, err)
	}
	u.mu.Lock()
	u.main[unit.Name] = mainProcess{pid, make(chan struct{})}
	u.mu.Unlock()
	u.log.Printf("%s started, pid %d", unit.Name, pid)
	return ended, nil
}
