package lxc

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/storage"
)

// The methods in this file and in nics.go must not run at the same time. Their changes survive a reboot from inside the
// container, for which LXC does not read its configuration again: mounts are in the mount namespace of LXC's monitor,
// devices are in a file that LXC reads at each boot, and [runHelper] reapplies the rest.

// recordSpec changes the Spec, and saves the state. The change is kept even if saving fails, because it has already
// been applied to the container.
func (p *Process) recordSpec(change func(*Spec)) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.spec)
	return p.currentLocked().write()
}

// AddMount mounts a volume or a directory in the running container.
//
// It is mounted in the monitor's tree and propagates from there. That way the kernel locks its options, which the
// container's root could otherwise change.
func (p *Process) AddMount(ctx context.Context, m Mount) error {
	s := p.Spec()
	if err := errors.Join(m.validate(s.Mounts), p.checkStorageAvailable(), p.checkBindSource(m)); err != nil {
		return err
	}
	root, err := p.openOfInit("root", unix.O_PATH)
	if err != nil {
		return err
	}
	defer root.Close()
	t, err := p.openTree(ctx)
	if err != nil {
		return err
	}
	defer t.close()
	earlier := sortedMounts(s.Mounts)
	err = p.inMonitor(func() error { // check the mount point before a volume is opened
		dir, err := t.mountPoint(m, earlier)
		if err != nil {
			return err
		}
		defer dir.Close()
		if !resolvesTo(root, m.Path, dir) {
			return model.Errorf(model.ErrBusy, "%s: the container has mounted another file system on or above %s; "+
				"unmount that, or choose another path", m.Key, m.Path)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if m = p.state.decideDirect(ctx, m)[0]; !m.Bind() {
		source, err := p.addVolume(ctx, m)
		if err != nil {
			return err
		}
		t.sources[m.Key] = source
	}
	if err := p.inMonitor(func() error { return t.add(m, earlier) }); err != nil {
		return errors.Join(err, p.abandon(ctx, t, m))
	}
	if err := p.recordSpec(func(s *Spec) { s.Mounts = append(slices.Clone(s.Mounts), m) }); err != nil {
		return err
	}
	if !resolvesTo(root, m.Path, t.sources[m.Key]) {
		return model.Errorf(model.ErrBusy, "%s appears at the next start, because the container has made its mounts "+
			"private; run `sauh ct reboot %s`", m.Key, s.VMID)
	}
	return nil
}

// checkStorageAvailable fails if I/O to the volumes would block, because the container is frozen or its storage has
// failed.
func (p *Process) checkStorageAvailable() error {
	if p.Frozen() {
		return model.Errorf(model.ErrUnavailable, "container %s is frozen because this node's lease has expired",
			p.Spec().VMID)
	}
	return p.Spec().storageFailure(p.exports())
}

// checkBindSource refuses a directory that LXC's monitor sees differently, because later mounts on the node do not
// propagate to it.
func (p *Process) checkBindSource(m Mount) error {
	if !m.Bind() || m.isDevice() {
		return nil
	}
	dir, err := openBindSource(m)
	if err != nil {
		return err
	}
	defer dir.Close()
	root, err := os.OpenFile(inRootOf(p.PID(), "/"), unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer root.Close()
	if !resolvesTo(root, m.Volume, dir) {
		return model.Errorf(model.ErrBusy, "%s was mounted on the node after the container started; "+
			"run `sauh ct reboot %s`",
			m.Volume, p.Spec().VMID)
	}
	return nil
}

// abandon releases the source of a mount that could not be added.
func (p *Process) abandon(ctx context.Context, t *mountTree, m Mount) error {
	t.sources[m.Key].Close()
	err := p.inMonitor(func() error {
		_ = unix.Unmount(t.path("volumes", m.Key), unix.MNT_DETACH) // it may not be mounted
		if err := os.Remove(t.path("volumes", m.Key)); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return nil
	})
	if m.Bind() {
		return err
	}
	return errors.Join(err, p.dropVolume(ctx, m.Key))
}

// resolvesTo reports whether an absolute path below root leads to dir.
func resolvesTo(root *os.File, path string, dir *os.File) bool {
	seen, err := openBeneath(root, "."+path)
	if err != nil {
		return false
	}
	defer seen.Close()
	a, err1 := seen.Stat()
	b, err2 := dir.Stat()
	return err1 == nil && err2 == nil && os.SameFile(a, b)
}

// openTree returns the mountTree of the running container, for use with [Process.inMonitor].
func (p *Process) openTree(ctx context.Context) (_ *mountTree, err error) {
	s := p.Spec()
	t := &mountTree{spec: s, dir: s.path(mountDir), sources: map[string]*os.File{}}
	for _, m := range s.Mounts {
		if !m.Bind() && err == nil {
			t.sources[m.Key], err = p.openVolume(m.Key)
		}
	}
	if len(s.IDMap) > 0 && err == nil {
		t.userns, err = userNamespace(ctx, s.IDMap)
	}
	if err != nil {
		t.close()
		return nil, err
	}
	return t, nil
}

// inMonitor runs f in the monitor's mount namespace.
func (p *Process) inMonitor(f func() error) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", p.PID()))
	if err != nil || p.monitor.Ended() {
		ns.Close()
		return notRunning(p.Spec().VMID)
	}
	defer ns.Close()
	return sys.InNamespaces([]*os.File{ns}, f)
}

// AddDevice passes a device of the node to the running container.
func (p *Process) AddDevice(d pveconf.Device) (err error) {
	old := p.Spec()
	s := old
	s.Devices = append(slices.Clone(s.Devices), d)
	ns, err := p.openOfInit("ns/mnt", os.O_RDONLY)
	if err != nil {
		return err
	}
	defer ns.Close()
	var node *os.File
	err = p.inMonitor(func() (err error) {
		t := &mountTree{spec: s, dir: s.path(mountDir)}
		_ = os.Remove(t.path("dev", d.Key)) // an earlier attempt may have left it
		if err = t.addDevice(d); err == nil {
			node, err = cloneMount(unix.AT_FDCWD, t.path("dev", d.Key))
		}
		return err
	})
	if err != nil {
		return err
	}
	defer node.Close()
	if err := filterDevices(s, p.state.Cgroup); err != nil {
		return err
	}
	if err := sys.InNamespaces([]*os.File{ns}, func() error { return s.attachDevice(node, d.Path) }); err != nil {
		return errors.Join(fmt.Errorf("%s: create %s in the container: %w", d.Key, d.Path, err),
			filterDevices(old, p.state.Cgroup))
	}
	if err := s.appendToFstab(s.deviceEntry(d.Key, d.Path)); err != nil {
		return err
	}
	return p.recordSpec(func(next *Spec) { next.Devices = s.Devices })
}

// attachDevice mounts a device node. It runs on a thread of its own in the container's mount namespace, and creates
// files with the permissions of the container's root.
func (s Spec) attachDevice(node *os.File, name string) error {
	if err := s.IDMap.becomeRoot(); err != nil {
		return err
	}
	unix.Umask(0o022)
	dir, err := os.OpenFile("/", unix.O_PATH, 0)
	if err != nil {
		return err
	}
	defer func() { dir.Close() }()
	for part := range strings.FieldsFuncSeq(path.Dir(name), func(r rune) bool { return r == '/' }) {
		_ = unix.Mkdirat(int(dir.Fd()), part, 0o755) // it usually exists
		next, err := openBeneath(dir, part)
		if err != nil {
			return err
		}
		dir.Close()
		dir = next
	}
	if err := unix.Mknodat(int(dir.Fd()), path.Base(name), unix.S_IFREG, 0); err != nil &&
		!errors.Is(err, unix.EEXIST) {
		return err
	}
	return unix.MoveMount(int(node.Fd()), "", int(dir.Fd()), path.Base(name), unix.MOVE_MOUNT_F_EMPTY_PATH)
}

// SetHostname changes the kernel's hostname of the running container.
func (p *Process) SetHostname(name string) error {
	s := p.Spec()
	s.Hostname = name
	ns, err := p.openOfInit("ns/uts", os.O_RDONLY)
	if err != nil {
		return err
	}
	defer ns.Close()
	if err := errors.Join(s.enableHook(), s.setHostname(ns)); err != nil {
		return fmt.Errorf("set the hostname of container %s: %w", s.VMID, err)
	}
	return p.recordSpec(func(s *Spec) { s.Hostname = name })
}

func (s Spec) setHostname(ns *os.File) error {
	return sys.InNamespaces([]*os.File{ns}, func() error { return unix.Sethostname([]byte(s.utsName())) })
}

// WithRoot calls f with the root file system of the running container, with its owners as on disk. If the
// storage fails meanwhile, it returns an error, and f continues when the storage is back.
func (p *Process) WithRoot(f func(root *os.File) error) error {
	if err := p.checkStorageAvailable(); err != nil {
		return err
	}
	root, err := p.openVolume(p.Spec().Mounts[0].Key)
	if err != nil {
		return err
	}
	result := make(chan error, 1)
	go func() { // a blocked call returns when the storage daemon exits
		defer root.Close()
		result <- f(root)
	}()
	ctx, cancel := context.WithTimeout(p.ctx, openTimeout)
	defer cancel()
	if poll(ctx, func() bool { err = p.checkStorageAvailable(); return err != nil || len(result) > 0 }) != nil {
		return storage.Unreachablef("the storage of container %s is not responding", p.Spec().VMID)
	}
	if err != nil {
		return err
	}
	return <-result
}

// CheckListed returns an error if the container has an open volume whose key is not in listed. That happens if the
// caller of AddMount failed to record the mount.
func (p *Process) CheckListed(listed []pveconf.Mount) error {
	for _, e := range p.exports() {
		if !slices.ContainsFunc(listed, func(m pveconf.Mount) bool { return m.Key == e.Key }) {
			return model.Errorf(model.ErrBusy, "container %s uses %s, but adding it was interrupted, "+
				"so it would be left out; run `sauh ct reboot %[1]s`", p.Spec().VMID, e.Key)
		}
	}
	return nil
}
