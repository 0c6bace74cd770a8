package lxcct

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/protocol/dirty"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/qemubug"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/storage"
)

// Container is a running container.
type Container struct {
	*lxc.Process
	// Entry is the container's entry in the process table.
	Entry *guest.Process

	runtime *Runtime
	// background has the goroutines that end when closed is.
	background sync.WaitGroup
	closed     <-chan struct{}
	close      context.CancelFunc
	// trackers has the disks.VolumeCopier of each direct volume that a migration has copied, by key.
	trackers sync.Map
}

func newContainer(p *lxc.Process, r *Runtime) *Container {
	ctx, cancel := context.WithCancel(context.Background())
	c := &Container{Process: p, runtime: r, closed: ctx.Done(), close: cancel}
	c.Entry = guest.NewProcess(instance{c}, false)
	c.background.Go(func() { c.freeViews(ctx) })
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

// release stops the background work, and frees the clones of a migration.
func (c *Container) release() {
	c.close()
	c.background.Wait()
	for _, tracker := range c.trackers.Range {
		if clones, ok := tracker.(*dirty.CloneTracker); ok {
			_ = clones.End(context.Background()) // it cannot fail
		}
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
	removeVeths(ctx, i.c.runtime.Log, i.c.Spec().NICs)
	if mounts := i.c.Spec().Mounts; !i.c.Running() {
		mounts = slices.DeleteFunc(slices.Clone(mounts), func(m lxc.Mount) bool { return !m.Direct })
		i.c.deleteViews(ctx, mounts, func(v dirty.Views, view storage.View) bool {
			return view.Retained || !v.IsOfBackup(view) // a backup continues without its container
		})
	}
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
