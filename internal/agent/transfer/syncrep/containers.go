package syncrep

import (
	"context"

	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/agent/guests/guest"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/ct/lxc"
	"sauh.dev/sauh/internal/host/sys"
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
