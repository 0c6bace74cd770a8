package agent

import (
	"context"
	"sync"
	"time"

	"sauh.dev/sauh/internal/agent/removal"
	"sauh.dev/sauh/internal/core/lease"
)

// newRemoval creates the component that removes lost nodes. It follows the components for high availability.
func (m *Member) newRemoval(a *Agent, times lease.Params) *removal.Service {
	return removal.New(removal.Deps{
		Node: m.Name, Store: m.Store, Mirror: m.Mirror, Storages: m.Storages, Liveness: m.Liveness, Fencing: m.Fencing,
		Failovers: m.Failovers, Protector: m.Protector, Resources: m.Resources, Tasks: m.Tasks, TakeAfter: times.TakeAfter(),
		Drop: a.Remove, RemoveHA: m.HAFiles.Resources.HARemove, RemoveJob: m.Replication.RemoveReplication,
	})
}

// stopGrace is how long QEMU may take to flush its disks when its node has been removed.
const stopGrace = 5 * time.Second

// stopOrphans stops the guests that still run on a node that was removed while it was cut off. The cluster may restore
// them elsewhere, and this node is about to lose the means to manage them.
func (m *Member) stopOrphans() {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.Ctx), 2*stopGrace)
	defer cancel()
	var wg sync.WaitGroup
	for id, p := range m.Processes.List() {
		wg.Go(func() {
			m.Log.Warn("stopping a guest because this node was removed from the cluster", "vmid", id)
			if err := p.Stop(ctx, stopGrace); err != nil {
				m.Log.Error("cannot stop the guest; power off this machine", "vmid", id, "err", err)
			} else if err := p.WaitCleaned(ctx); err != nil {
				m.Log.Warn("cannot clean up after the guest", "vmid", id, "err", err)
			}
		})
	}
	wg.Wait()
}
