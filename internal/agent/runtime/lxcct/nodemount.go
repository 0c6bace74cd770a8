package lxcct

import (
	"context"
	"errors"
	"fmt"

	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/agent/node/task"
	"sauh.dev/sauh/internal/api"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
)

// lockMounted is the lock in the configuration of a mounted container.
const lockMounted = "mounted"

// nodeMount is a task that keeps a container mounted on the node. It holds the container's lock, and HA cannot
// interrupt it. So its registration with the guard, the node's self-fencing daemon, cannot change meanwhile.
type nodeMount struct {
	upid string
	// ready is closed when the root file system and the mount points are mounted.
	ready chan struct{}
	// requests takes a channel for the result of an attempt to unmount.
	requests chan chan error
	// ended is closed when the task is about to end and err is set.
	ended chan struct{}
	err   error
}

// Mount implements api.ContainerVolumes.
func (v *Volumes) Mount(ctx context.Context, id model.VMID) (string, error) {
	running, err := v.Containers.find(id)
	if err != nil {
		return "", err
	}
	what := guest.LockMount
	if running != nil {
		what = guest.LockLiveMount
	}
	m := &nodeMount{ready: make(chan struct{}), requests: make(chan chan error), ended: make(chan struct{})}
	upid, err := v.Tasks.Start(ctx, "vzmount", id, what, func(ctx context.Context, t *task.Task) error {
		defer close(m.ended)
		m.upid = t.UPID()
		v.register(id, m)
		defer v.register(id, nil)
		m.err = v.keepMounted(ctx, id, running, m, t.Logf)
		return m.err
	})
	if err != nil {
		return "", err
	}
	select {
	case <-m.ready:
		v.Tasks.AwaitCache(ctx)
		return v.Containers.Runtime.Paths.ContainerRoot(id), nil
	case <-m.ended:
		_ = v.Tasks.List.Wait(ctx, upid) // wait until the task has released the guest's lock
		return "", m.err
	case <-ctx.Done():
		return "", errors.Join(ctx.Err(), v.Tasks.List.CancelTask(context.WithoutCancel(ctx), upid))
	}
}

// register records a container's mount. A nil m removes the record.
func (v *Volumes) register(id model.VMID, m *nodeMount) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.mounts[id] = m; m == nil {
		delete(v.mounts, id)
	}
}

func (v *Volumes) keepMounted(
	ctx context.Context, id model.VMID, running *Container, m *nodeMount, logf guest.Logf,
) error {
	target := v.Containers.Runtime.Paths.ContainerRoot(id)
	return v.withWritable(ctx, id, running, logf, func(s volumeSet) error {
		err := v.Editor.Edit(ctx, id, "set the lock", func(conf *pveconf.Guest) error {
			if lock := conf.Lock(); lock != "" {
				return model.Errorf(model.ErrBusy, "CT is locked (%s)", lock)
			}
			return errors.Join(v.mountLocks().Of(id).Put(""), conf.Set("lock", lockMounted))
		})
		if err != nil {
			return err
		}
		tree := lxc.NodeMount{Mounts: s.mounts, IDMap: s.ids, Target: target}
		err = s.Mount(ctx, tree, func(ctx context.Context, unmount func() error) {
			logf("mounted on %s until `sauh ct unmount %s`", target, id)
			close(m.ready)
			if why := m.serve(ctx, v.Ended, unmount); why != nil {
				logf("WARN: unmounting %s: %v", target, why)
			}
		})
		if _, failed := v.unlock(context.WithoutCancel(ctx), id); failed != nil {
			logf("WARN: the lock may remain; remove it with `sauh ct unlock %s`: %v", id, failed)
		}
		return err
	})
}

// serve returns nil after a requested unmount, or else why the mount has to end.
func (m *nodeMount) serve(ctx context.Context, ended <-chan struct{}, unmount func() error) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ended:
			return errors.New("the agent is stopping")
		case result := <-m.requests:
			err := unmount()
			if result <- err; err == nil {
				return nil
			}
		}
	}
}

// unlock removes the lock of a mount, and reports whether it was there.
func (v *Volumes) unlock(ctx context.Context, id model.VMID) (was bool, err error) {
	err = v.Editor.Edit(ctx, id, "remove the lock", func(conf *pveconf.Guest) error {
		if was = conf.Lock() == lockMounted; was {
			conf.Delete("lock")
		}
		return nil
	})
	if err == nil || errors.Is(err, model.ErrNotFound) { // the container may have left the node
		err = errors.Join(err, v.mountLocks().Of(id).Delete())
	}
	return was, err
}

// Unmount implements api.ContainerVolumes.
func (v *Volumes) Unmount(ctx context.Context, id model.VMID) (string, error) {
	v.mu.Lock()
	m := v.mounts[id]
	v.mu.Unlock()
	if m == nil {
		return v.removeStaleMount(ctx, id)
	}
	result := make(chan error, 1)
	select {
	case m.requests <- result:
	case <-m.ended:
		return m.upid, nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
	select {
	case err := <-result:
		// marked as a failure after a change, so that the API does not wait for the container's lock and retry, which
		// would not help
		return m.upid, api.PartlyApplied(err)
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// removeStaleMount cleans up after a mount during which the agent (the per-node daemon) was killed.
func (v *Volumes) removeStaleMount(ctx context.Context, id model.VMID) (string, error) {
	running, err := v.Containers.find(id)
	if err != nil {
		return "", err
	}
	return v.Tasks.Start(ctx, "vzunmount", id, "unlock", func(ctx context.Context, t *task.Task) error {
		mounted, err := lxc.Detach(v.Containers.Runtime.Paths.ContainerRoot(id))
		if err != nil {
			return err
		}
		locked, err := v.unlock(ctx, id)
		switch {
		case err != nil:
			return err
		case !mounted && !locked:
			return model.Errorf(model.ErrInvalid, "container %s is not mounted; if it was, its vzmount task in "+
				"`sauh task list` says why the mount ended", id)
		case running != nil:
			return nil
		}
		return fmt.Errorf("the mount of container %s had ended with the agent or the node, and recent writes may have "+
			"been lost; the container is unlocked now, so mount it again and check them", id)
	})
}
