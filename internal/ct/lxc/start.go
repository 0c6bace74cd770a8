package lxc

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
	"sauh.dev/sauh/internal/vm/qmp"
)

// startTimeout bounds a start, which includes the replay of the volumes' journals.
const startTimeout = 2 * time.Minute

// StartOptions are the optional parts of a start.
type StartOptions struct {
	// Prepare is called with the root file system, with its owners as on disk, before anything else is mounted in it.
	// It may change the NICs' addresses and the halt signal in the Spec.
	Prepare func(root *os.File, s *Spec) error
	// Logf receives warnings, and LXC's log if Spec.Debug is set.
	Logf func(format string, args ...any)
	// Paused pauses the container as soon as its init has been executed.
	Paused bool
}

// Start runs a container, which outlives this process. cgroupDir must exist and belong only to this guest; it is never
// created here. The NICs must exist. When Start returns, the container's init has been executed.
//
// Errors: model.ErrBusy (which is storage.ErrInUse) if the container is running or a volume is in use,
// storage.ErrUnreachable, model.ErrInvalid, model.ErrNotFound and model.ErrUnavailable. After an error, only cgroupDir
// and an application's output are left.
func Start(ctx context.Context, s Spec, cgroupDir string, o StartOptions) (*Process, error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if err := s.Validate(); err != nil {
		return nil, err
	}
	if err := CheckHost(s); err != nil {
		return nil, err
	}
	if err := makePublicDir(s.RunDir); err != nil {
		return nil, err
	}
	lock, err := lockGuest(s.RunDir, s.VMID)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	group := sys.Cgroup(cgroupDir)
	if err := clearOld(ctx, s, group); err != nil {
		return nil, err
	}
	if o.Logf == nil {
		o.Logf = func(string, ...any) {}
	}
	l := &launch{StartOptions: o, Spec: s, Cgroup: group, Started: time.Now()}
	l.AllowsDirect = beforeMountOf(ctx) == nil
	l.Spec.Mounts = l.decideDirect(ctx, s.Mounts...)
	// Killing the storage daemon also ends this process's own I/O on the volumes.
	stop := context.AfterFunc(ctx, func() { _ = group.Kill() })
	p, err := l.run(ctx)
	if !stop() {
		err = storage.Unreachablef("timed out starting container %s: its storage is not responding, "+
			"or its cgroup was frozen (%v)",
			s.VMID, context.Cause(ctx))
	}
	if err != nil {
		if p != nil {
			_ = p.Close()
		}
		return nil, errors.Join(err, l.undo(ctx))
	}
	if !o.Paused {
		p.warnOfEarlyExit(ctx, o.Logf)
	}
	return p, nil
}

// clearOld refuses a second instance, and removes the traces of one that has ended.
func clearOld(ctx context.Context, s Spec, group sys.Cgroup) error {
	p, _, err := adopt(ctx, s.RunDir, s.VMID)
	if err == nil {
		return errors.Join(model.Errorf(model.ErrBusy, "container %s is already running", s.VMID), p.Close())
	}
	if !errors.Is(err, model.ErrNotFound) {
		return err
	}
	if populated, _ := group.Populated(); populated {
		return model.Errorf(model.ErrBusy,
			"cgroup %s contains processes that do not belong to container %s: stop them first", group, s.VMID)
	}
	if frozen, _ := group.Frozen(); frozen {
		return model.Errorf(model.ErrUnavailable,
			"cannot start container %s: its cgroup is frozen because this node's lease has expired", s.VMID)
	}
	return errors.Join(removeCgroups(group), os.RemoveAll(s.path()))
}

// launch is a start in progress.
type launch struct {
	StartOptions
	state
	conn *qmp.Conn
	// reaped is closed when the storage daemon has exited; nil if it was not started.
	reaped chan struct{}
	server *os.Process
}

func (l *launch) run(ctx context.Context) (_ *Process, err error) {
	s := &l.Spec
	if l.BootID, err = sys.BootID(); err != nil {
		return nil, err
	}
	err = errors.Join(makePublicDir(s.path()), makePublicDir(s.path(mountDir)),
		os.Mkdir(s.path(socketDir), 0o700), os.Mkdir(s.path(exportDir), 0o700))
	if err != nil {
		return nil, err
	}
	if err := l.write(); err != nil { // so that a restarted Sauh node agent finds an interrupted start
		return nil, err
	}
	if err := createCgroups(s.VMID, l.Cgroup); err != nil {
		return nil, err
	}
	if missing, err := s.Limits.apply(l.Cgroup); err != nil {
		return nil, fmt.Errorf("set the limits of container %s: %w", s.VMID, err)
	} else if len(missing) > 0 {
		l.Logf("WARN: this node lacks the cgroup controllers for these limits: %s", strings.Join(missing, ", "))
	}
	if err := l.startDaemon(ctx); err != nil {
		return nil, err
	}
	if err := l.startServer(ctx); err != nil {
		return nil, err
	}
	if err := l.beforeMount(ctx); err != nil {
		return nil, err
	}
	if err := s.abortOnStorageFailure(ctx, l.Exports, l.killServer, func() error {
		return l.startMonitor(ctx)
	}); err != nil {
		return nil, err
	}
	for _, e := range l.directExports() {
		if err := l.watchSpace(ctx, e, s.mount(e.Key), s.volumePath(l.Monitor.PID, e.Key)); err != nil {
			if _, gone := os.Stat(s.volumePath(l.Monitor.PID, e.Key)); gone != nil {
				return nil, l.exitedEarly()
			}
			return nil, err
		}
	}
	if l.Paused && l.Cgroup.Child(payloadCgroup).Freeze() != nil {
		return nil, l.exitedEarly()
	}
	if err := l.write(); err != nil {
		return nil, err
	}
	p, err := watch(l.state, l.conn)
	if errors.Is(err, os.ErrProcessDone) {
		return nil, l.exitedEarly()
	}
	return p, err
}

func (l *launch) exitedEarly() error {
	return model.Errorf(model.ErrUnavailable, "the init process of container %s exited immediately%s", l.Spec.VMID,
		l.Spec.describeOutput())
}

// undo cleans up after a failed start. It first lets the storage daemon close its images, if it can.
func (l *launch) undo(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*killTimeout)
	defer cancel()
	if l.conn != nil {
		orderly, cancel := context.WithTimeout(ctx, killTimeout)
		if l.unmount(orderly) == nil && quit(orderly, l.conn) == nil {
			_ = waitFor(orderly, l.reaped) // after the timeout, it is killed below
		}
		cancel()
		_ = l.conn.Close()
	}
	if err := l.kill(ctx); err != nil {
		return fmt.Errorf("clean up after the failed start: %w", err)
	}
	return errors.Join(removeCgroups(l.Cgroup), os.RemoveAll(l.Spec.path()))
}

func (l *launch) startDaemon(ctx context.Context) error {
	s := l.Spec
	for _, m := range s.Mounts {
		if !m.Bind() {
			l.Exports = append(l.Exports, s.export(m))
		}
	}
	socket, err := listen(s.qmpSocket())
	if err != nil {
		return err
	}
	d, err := newDaemon(ctx, s.path(exportDir), l.Exports, socket, true)
	if err != nil {
		return err
	}
	defer d.close()
	err = sys.Confinement{Cgroup: string(l.Cgroup.Child(sys.DiskCgroup)), Prepare: d.prepareThread}.Start(d.cmd)
	d.closeInherited()
	if err != nil {
		return fmt.Errorf("start %s: %w", DaemonBinary, err)
	}
	l.Daemon, _ = identify(d.cmd.Process.Pid) // if it has exited, the dial fails
	l.reaped = make(chan struct{})
	go func() {
		defer close(l.reaped)
		_ = d.cmd.Wait()
	}()
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	if l.conn, err = qmp.Dial(ctx, s.qmpSocket()); err != nil {
		return d.explain(ctx, err)
	}
	avoidOOMKill(l.Daemon.PID)
	return nil
}

// avoidOOMKill makes the OOM killer avoid a process that uses little memory and that the whole container needs. That
// takes CAP_SYS_RESOURCE.
func avoidOOMKill(pid int) {
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("-500"), 0)
}

func listen(path string) (*os.File, error) {
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("create the storage daemon's socket: %w", err)
	}
	l.SetUnlinkOnClose(false)
	defer func() { _ = l.Close() }()
	return l.File()
}

// mountVolumes mounts each volume without attaching it anywhere.
func (l *launch) mountVolumes(ctx context.Context, t *mountTree) error {
	for i := range l.Exports {
		e := &l.Exports[i]
		mount, err := e.attachAndMount(ctx, l.Server.PID, l.Spec.mount(e.Key))
		if err != nil {
			return err
		}
		t.sources[e.Key] = mount
	}
	return nil
}

func (l *launch) prepareRoot(mount *os.File) error {
	if l.Prepare == nil {
		return nil
	}
	root, err := l.systemRoot(mount)
	if err != nil {
		return err
	}
	defer root.Close()
	return explainWrite(l.Spec.Mounts[0].Image, l.Prepare(root, &l.Spec))
}

func (l *launch) writeConfig() error {
	s := l.Spec
	h, err := inspectHost(string(l.Cgroup))
	if err != nil {
		return err
	}
	if !h.appArmor && len(s.IDMap) == 0 {
		l.Logf("WARN: this node has no AppArmor, so root in this privileged container can take over the node")
	}
	config, err := s.config(h)
	if err != nil {
		return err
	}
	common, err := os.ReadFile(shareDir + "/common.seccomp")
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(s.path(configFile), []byte(config), 0o600),
		os.WriteFile(s.path(seccompFile), []byte(s.seccomp(string(common))), 0o600),
		os.WriteFile(s.path(logFile), nil, 0o600), s.resetOutput())
}

// startMonitor mounts the file systems and runs lxc-start, which leaves a monitor process behind.
func (l *launch) startMonitor(ctx context.Context) (err error) {
	t := &mountTree{spec: l.Spec, dir: l.Spec.path(mountDir), sources: map[string]*os.File{}}
	defer t.close()
	if err := l.mountVolumes(ctx, t); err != nil {
		return err
	}
	if err := l.prepareRoot(t.sources[l.Spec.Mounts[0].Key]); err != nil {
		return err
	}
	if err := errors.Join(l.writeConfig(), l.prepareRuntime(ctx)); err != nil {
		return err
	}
	s := l.Spec
	if len(s.IDMap) > 0 {
		if t.userns, err = userNamespace(ctx, s.IDMap); err != nil {
			return err
		}
	}
	output, err := memoryFile()
	if err != nil {
		return err
	}
	defer output.Close()
	level := map[bool]string{false: "ERROR", true: "DEBUG"}[s.Debug]
	args := append(s.toolArgs(), "-d", "-p", s.path(pidFile), "-o", s.path(logFile), "-l", level, "--")
	cmd := exec.CommandContext(ctx, "lxc-start", s.withCommand(args)...)
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr = "/", []string{"PATH=" + os.Getenv("PATH")}, output, output
	confined := sys.Confinement{Cgroup: string(l.Cgroup.Child(startCgroup)), Prepare: t.buildShared}
	if err := confined.Start(cmd); err != nil {
		return err
	}
	err = cmd.Wait()
	log, _ := os.ReadFile(s.path(logFile)) // without it, the error has LXC's output
	if s.Debug {
		for line := range strings.Lines(string(log)) {
			l.Logf("%s", strings.TrimSpace(line))
		}
	}
	if err != nil {
		return model.Errorf(model.ErrUnavailable, "LXC cannot start container %s: %s", s.VMID,
			startFailureReason(string(log), readOutput(output), err))
	}
	text, _ := os.ReadFile(s.path(pidFile)) // the monitor removes it when it exits
	pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	if l.Monitor, err = identify(pid); err != nil {
		return l.exitedEarly()
	}
	return nil
}

var errorLine = regexp.MustCompile(`(?m) ERROR +\S+ - \S+:\d+ - (.*)$`)

// startFailureReason returns LXC's first errors. The later ones only report that the start has failed.
func startFailureReason(log, output string, cause error) string {
	const most = 2
	var lines []string
	for _, m := range errorLine.FindAllStringSubmatch(log, most) {
		if len(lines) == 0 || !strings.Contains(m[1], "error occurred in another process") {
			lines = append(lines, m[1])
		}
	}
	if len(lines) > 0 {
		return strings.Join(lines, "; ")
	}
	if output != "" {
		return oneLine(output)
	}
	return cause.Error()
}

// lockGuest takes the lock that prevents concurrent starts and adoptions of one container.
func lockGuest(runDir string, id model.VMID) (*os.File, error) {
	lock, err := sys.TryLockFile(runDir + "/" + id.String() + ".lock")
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil, model.Errorf(model.ErrBusy, "another task is starting or reattaching to container %s: retry later",
			id)
	}
	return lock, err
}
