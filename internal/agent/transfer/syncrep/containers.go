package syncrep

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
	"sauh.dev/sauh/internal/host/wait"
)

// Containers wraps the container runtime so that paused starts call BeforeMount. A container writes to its volumes
// before it can be paused, so they must be attached to the relay, the NBD server that forwards writes to the replica,
// earlier than a VM's disks.
type Containers struct {
	guest.Runtime
	// Planner returns the runtime that plans the starts.
	Planner func() guest.Runtime
	// BeforeMount is [Service.BeforeMount].
	BeforeMount func(context.Context, lxc.Daemon) error
}

// Plan implements guest.Runtime.
func (c Containers) Plan(
	ctx context.Context, id model.VMID, conf *pveconf.Guest, set storages.Set, from *pveconf.SavedMemory,
) (guest.Plan, error) {
	p, err := c.Planner().Plan(ctx, id, conf, set, from)
	if pausable, ok := p.(guest.Pausable); ok && err == nil {
		return containerPlan{p, pausedPlan{pausable.Paused(), c.BeforeMount}}, nil
	}
	return p, err
}

type containerPlan struct {
	guest.Plan
	paused pausedPlan
}

func (p containerPlan) Paused() guest.Plan { return p.paused }

type pausedPlan struct {
	guest.Plan
	beforeMount func(context.Context, lxc.Daemon) error
}

func (p pausedPlan) Start(ctx context.Context, group sys.Cgroup, log guest.Logf) (*guest.Process, error) {
	return p.Plan.Start(lxc.WithBeforeMount(ctx, p.beforeMount), group, log)
}

// rebootIfDirect reboots a container if the job has one of its direct volumes, whose writes bypass the storage daemon.
// The next start has none. It returns nil only if no reboot is needed, and otherwise waits for the shutdown, which ends
// the session.
func (s *session) rebootIfDirect(ctx context.Context) error {
	ct := s.link.guest.ct
	if ct == nil || !slices.ContainsFunc(ct.Spec().Mounts, func(m lxc.Mount) bool {
		return m.Direct && slices.Contains(s.keys, m.Key)
	}) {
		return nil
	}
	err := errors.New("it has not shut down")
	if !s.link.rebooted {
		const lockTimeout, shutdownTimeout = 10 * time.Second, 3 * time.Minute
		var failed error
		wait.Retry(ctx, lockTimeout, pollInterval, func() (again bool) {
			failed = s.Reboot(ctx, s.id)
			return errors.Is(failed, model.ErrBusy)
		})
		if s.link.rebooted = failed == nil; s.link.rebooted {
			s.logf(s.id, "rebooting the container, so that its volumes can be replicated")
			wait.Sleep(ctx, shutdownTimeout)
		}
		err = cmp.Or(failed, err)
	}
	return fmt.Errorf("the container must restart before its volumes can be replicated, but %w; stop and start it", err)
}
