package lxcct

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/ct/lxc"
)

// Container is a running container.
type Container struct {
	*lxc.Process
	// Entry is the container's entry in the process table.
	Entry *guest.Process

	log        *slog.Logger
	announcing sync.WaitGroup
	closed     chan struct{}
	closeOnce  sync.Once
	// trackers has the *dirty.CloneTracker of each direct volume that a migration has copied, by key.
	trackers sync.Map
}

func newContainer(p *lxc.Process, log *slog.Logger) *Container {
	c := &Container{Process: p, log: log, closed: make(chan struct{})}
	c.Entry = guest.NewProcess(instance{c}, false)
	return c
}

// Of returns the container behind p. It returns nil if p is nil or another kind of guest.
func Of(p *guest.Process) *Container {
	if p == nil {
		return nil
	}
	i, _ := p.Instance.(instance)
	return i.c
}

// release stops the network announcements, and frees the clones of a migration.
func (c *Container) release() {
	c.closeOnce.Do(func() { close(c.closed) })
	c.announcing.Wait()
	for _, tracker := range c.trackers.Range {
		_ = tracker.(*dirty.CloneTracker).End(context.Background()) // it cannot fail
	}
}

// Describe adds the container's limits, state and usage to its status.
func (c *Container) Describe(row *model.Guest) {
	limits, u := c.Spec().Limits, c.Usage()
	row.MemoryMiB, row.SwapMiB, row.CPUs = limits.MemoryMiB, limits.SwapMiB, limits.CPUs()
	row.Use.Memory, row.Use.Swap, row.Use.Disk = u.Memory, u.Swap, u.Disk
	row.Use.DiskRead, row.Use.DiskWrite = u.DiskRead, u.DiskWrite
	row.Unenforced = strings.Join(c.UnenforcedLimits(), ",")
	switch {
	case row.Frozen:
		row.QMPStatus = "frozen"
	case c.Paused():
		row.QMPStatus = guest.StatusPaused
	default:
		row.QMPStatus = cmp.Or(c.Entry.DiskStatus(), row.QMPStatus)
	}
}

// instance implements the instance and controller interfaces for LXC.
type instance struct{ c *Container }

var _ guest.Controller = instance{}

func (i instance) Running() bool { return i.c.Running() }

func (i instance) Done() <-chan struct{} { return i.c.Done() }

// QEMU returns the version of the container's qemu-storage-daemon.
func (i instance) QEMU() qemubug.Version { return i.c.QEMU() }

func (i instance) Info() guest.Info {
	s := i.c.Spec()
	info := guest.Info{PID: i.c.PID(), Started: i.c.Started(), MemoryMiB: s.Limits.MemoryMiB}
	for _, m := range s.Mounts {
		info.Disks = append(info.Disks, guest.Disk{Key: m.Key, Volume: m.Volume, ReadOnly: m.ReadOnly})
	}
	for _, n := range s.NICs {
		info.HostNICs = append(info.HostNICs, n.Host)
	}
	return info
}

func (i instance) Status(context.Context) (string, error) {
	switch {
	case !i.c.Running():
		return "", model.Errorf(model.ErrNotFound, "container %s is not running anymore", i.c.Spec().VMID)
	case i.c.Paused():
		return guest.StatusPaused, nil
	}
	return guest.StatusRunning, nil
}

func (i instance) Shutdown(ctx context.Context, timeout time.Duration) error {
	return i.c.Shutdown(ctx, timeout)
}

func (i instance) Stop(ctx context.Context, grace time.Duration) error { return i.c.Stop(ctx, grace) }

func (i instance) Cleanup(ctx context.Context) error {
	i.c.release()
	removeVeths(ctx, i.c.log, i.c.Spec().NICs)
	return i.c.Cleanup()
}

func (i instance) Close() error {
	i.c.release()
	return i.c.Close()
}

func (i instance) Reset(context.Context) error {
	return model.Errorf(model.ErrInvalid, "a container cannot be reset; use `sauh ct reboot %s`, or stop and start it",
		i.c.Spec().VMID)
}

func (i instance) PressReset(ctx context.Context) error { return i.Reset(ctx) }

func (i instance) Pause(ctx context.Context) error { return i.c.Pause(ctx) }

func (i instance) Resume(context.Context) error { return i.c.Resume() }
