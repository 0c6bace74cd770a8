package nodesystem

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// jobScript runs a command in the directory of a job. The lock shows whether it is still running.
const jobScript = `cd "$1" || exit
exec 9>lock >log 2>&1 </dev/null
flock 9
: >started
DEBIAN_FRONTEND=noninteractive APT_LISTCHANGES_FRONTEND=none LC_ALL=C.UTF-8 sh -c "$2" 9>&-
echo $? >status.new
mv status.new status
`

// The commands of a job. They remove no package but old kernels, and keep configuration files that the administrator
// has changed.
const (
	aptGet          = "apt-get -q -y -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 "
	downloadCommand = "apt-get -q --error-on=any update && " + aptGet + "--download-only dist-upgrade"
	// dpkg first completes an installation that was interrupted. If it cannot, APT says why.
	installCommand = "dpkg --force-confdef --force-confold --configure -a; " + aptGet +
		"-o Dpkg::Options::=--force-confdef -o Dpkg::Options::=--force-confold --no-remove --fix-broken dist-upgrade"
	// cleanCommand frees the space that apt would free, but apt-get does not. APT keeps the running and the newest
	// kernel.
	cleanCommand = aptGet + "clean; " + aptGet + "-o APT::Get::AutomaticRemove::Kernels=true install"
)

const (
	jobPoll = 250 * time.Millisecond
	// jobStartTimeout is how long a job may take to lock its directory.
	jobStartTimeout = time.Minute
)

func (s *System) jobs() string { return filepath.Join(s.Paths.Run, "update") }

// Upgrade downloads or installs all upgrades, and logs APT's output. APT runs outside the agent's service, because it
// may restart the agent, and must never be interrupted: if ctx ends, it continues. A later call with the same job name,
// in the same boot, waits for that run instead of starting another.
func (s *System) Upgrade(ctx context.Context, job string, install bool, logf func(string, ...any)) error {
	dir := filepath.Join(s.jobs(), job)
	err := os.MkdirAll(s.jobs(), 0o700)
	if err == nil {
		err = os.Mkdir(dir, 0o700)
	}
	if err == nil {
		err = s.startJob(ctx, dir, install)
	}
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("start APT: %w", err)
	}
	logged, problem := 0, "see the task's log"
	for began := time.Now(); ctx.Err() == nil; wait.Sleep(ctx, jobPoll) {
		_, startedErr := os.Stat(filepath.Join(dir, "started"))
		running := jobRunning(dir) // check this first: the job writes its status while it holds the lock
		status, statusErr := os.ReadFile(filepath.Join(dir, "status"))
		log, _ := os.ReadFile(filepath.Join(dir, "log")) // it may not exist yet
		for line := range strings.Lines(string(log[min(logged, len(log)):])) {
			if !strings.HasSuffix(line, "\n") && statusErr != nil {
				break
			}
			logged += len(line)
			line = strings.ToValidUTF8(strings.TrimSpace(line[strings.LastIndex(strings.TrimSpace(line), "\r")+1:]),
				"?")
			if logf("  %s", line); strings.HasPrefix(line, "E: ") && !strings.HasPrefix(problem, "E: ") {
				problem = line
			}
		}
		switch code := strings.TrimSpace(string(status)); {
		case statusErr == nil && code == "0":
			return nil
		case statusErr == nil:
			return fmt.Errorf("APT has failed with status %s: %s", code, problem)
		case !running && (startedErr == nil || time.Since(began) > jobStartTimeout):
			return errors.New("APT was killed, or did not start; see /var/log/apt/term.log and the journal")
		}
	}
	return ctx.Err()
}

func (s *System) startJob(ctx context.Context, dir string, install bool) error {
	command := downloadCommand
	if install {
		command = installCommand + " || exit; " + cleanCommand + "; true" // the upgrade itself has succeeded
	}
	// Pass the script as a file, because systemd would expand the variables in a command line.
	script := filepath.Join(dir, "job.sh")
	if err := sys.WriteFile(script, []byte(jobScript)); err != nil {
		return err
	}
	argv := []string{"systemd-run", "--quiet", "--collect", "--unit", "sauh-update-" + filepath.Base(dir)}
	if !s.hasSystemd() { // the job still leaves the agent's cgroup, which may be killed with the agent
		const detach = `mkdir -p "$0" && echo $$ >"$0/cgroup.procs" && setsid --fork "$@" >/dev/null 2>&1`
		argv = []string{"sh", "-c", detach, filepath.Join(s.Paths.CgroupRoot, "sauh", "update")}
	}
	_, err := s.Run(context.WithoutCancel(ctx), append(argv, "/bin/sh", script, dir, command)...)
	return err
}

func jobRunning(dir string) bool {
	lock, err := os.Open(filepath.Join(dir, "lock"))
	if err != nil {
		return false
	}
	defer lock.Close()
	return errors.Is(unix.Flock(int(lock.Fd()), unix.LOCK_SH|unix.LOCK_NB), unix.EWOULDBLOCK)
}

// AptRunning reports whether a job of [System.Upgrade] is running.
func (s *System) AptRunning() bool {
	entries, _ := os.ReadDir(s.jobs()) // the directory is missing before the first job
	for _, e := range entries {
		if jobRunning(filepath.Join(s.jobs(), e.Name())) {
			return true
		}
	}
	return false
}

// replacedCode matches a mapping of a program or library that an upgrade has replaced.
var replacedCode = regexp.MustCompile(`(?m)^\S+ ..x. .* (/usr/\S+) \(deleted\)$`)

// Outdated returns the reason why the node needs a reboot, or "". It also reports whether guests still run programs
// that an upgrade has replaced, which a migration corrects.
func (s *System) Outdated() (reboot string, guests bool) {
	host, _ := os.Readlink(s.path("proc/self/ns/pid"))
	processes, _ := filepath.Glob(s.path("proc/[0-9]*")) // the pattern is valid
	for _, dir := range processes {
		comm, _ := os.ReadFile(dir + "/comm") // the process may have exited
		name := strings.TrimSpace(string(comm))
		isGuestProcess := strings.HasPrefix(name, "qemu-") || name == "lxc-start" || name == "swtpm"
		isNodeProcess := name == "sauh" || strings.HasPrefix(name, "ceph-") || filepath.Base(dir) == "1"
		if namespace, _ := os.Readlink(dir + "/ns/pid"); !isGuestProcess && !isNodeProcess || namespace != host {
			continue
		}
		maps, _ := os.ReadFile(dir + "/maps")
		if m := replacedCode.FindSubmatch(maps); m != nil && isGuestProcess {
			guests = true
		} else if m != nil {
			reboot = fmt.Sprintf("%s runs a replaced %s", name, m[1])
		}
	}
	const tick = 10 * time.Millisecond
	ticks, _ := sys.ProcessStart(1) // a simulated node in a container boots later than its kernel
	booted := time.Now().Add(time.Duration(ticks)*tick - sys.BootTime())
	// The packages of these files do not request a reboot.
	for _, kind := range []struct{ name, pattern string }{
		{"the microcode", "lib/firmware/*-ucode/*"},
		{"the kernel module", "lib/modules/*/updates/dkms/*"},
		{"the kernel", "boot/vmlinuz-*"},
	} {
		files, _ := filepath.Glob(s.path(kind.pattern))
		for _, file := range files {
			var st unix.Stat_t
			if unix.Stat(file, &st) == nil && time.Unix(st.Ctim.Unix()).After(booted) {
				reboot = kind.name + " " + strings.TrimPrefix(filepath.Base(file), "vmlinuz-") +
					" was installed since the last boot"
			}
		}
	}
	if _, err := os.Stat(s.path("run/reboot-required")); err == nil && reboot == "" {
		reboot = "a package has requested it"
	}
	return reboot, guests
}
