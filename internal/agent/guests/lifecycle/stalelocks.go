package lifecycle

import (
	"context"
	"encoding/json"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage/rbd"
)

// breakStaleLocks takes the RBD locks of a recovered guest from the nodes that were fenced, while the start continues.
// Otherwise the guest's first write waits for up to 30 s. A failure costs only that time.
func (s *Starter) breakStaleLocks(ctx context.Context, r Request, conf *pveconf.Guest, set storages.Set) (wait func()) {
	var wg sync.WaitGroup
	for _, d := range conf.Disks() {
		name, _ := state.VolumeStorage(d.Volume)
		if len(r.Markers) == 0 || d.ReadOnly || d.CDROM {
			continue
		}
		driver, _ := set.Driver(name) // the start reports its error
		if images, ok := driver.(*rbd.Driver); ok {
			wg.Go(func() {
				if err := images.BreakLock(ctx, d.Volume, s.fencedAddresses(ctx, r)); err != nil {
					r.Log("NOTE: the first write to %s may be delayed: cannot break its lock: %v", d.Volume, err)
				}
			})
		}
	}
	return wg.Wait
}

func (s *Starter) fencedAddresses(ctx context.Context, r Request) (addresses []string) {
	for _, marker := range r.Markers {
		var node model.Node
		kv, err := state.Read(ctx, s.Store, model.NodePrefix+marker.Node)
		if err == nil && marker.Node != s.Node && json.Unmarshal(kv.Value, &node) == nil {
			addresses = append(addresses, node.AllAddresses()...)
		}
	}
	return addresses
}
