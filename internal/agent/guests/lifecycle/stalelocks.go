package lifecycle

import (
	"context"
	"encoding/json"
	"errors"
	"sync"

	"sauh.dev/sauh/internal/agent/cluster/state"
	"sauh.dev/sauh/internal/agent/cluster/storages"
	"sauh.dev/sauh/internal/core/ha"
	"sauh.dev/sauh/internal/core/model"
	"sauh.dev/sauh/internal/core/pveconf"
	"sauh.dev/sauh/internal/storage"
)

// breakStaleLocks breaks the locks that fenced nodes hold on a recovered guest's images, concurrently with its
// start. It is only an optimization: if it fails, the guest's first write waits for up to 30 s. Call it only after the
// guard (the node's self-fencing daemon) has accepted the guest, which proves that this node has not been fenced
// itself.
func (s *Starter) breakStaleLocks(
	ctx context.Context, fenced []ha.FenceMarker, conf *pveconf.Guest, set storages.Set,
) (wait func() error) {
	var wg sync.WaitGroup
	errs := make([]error, len(conf.Disks()))
	for i, d := range conf.Disks() {
		if len(fenced) == 0 || d.ReadOnly || d.CDROM {
			continue
		}
		name, _ := state.VolumeStorage(d.Volume)
		driver, _ := set.Driver(name) // the start reports its error
		if images, ok := driver.(storage.ClientTracker); ok {
			wg.Go(func() {
				errs[i] = images.BreakLock(ctx, d.Volume, func() []string { return s.stillFenced(ctx, fenced) })
			})
		}
	}
	return func() error {
		wg.Wait()
		return errors.Join(errs...)
	}
}

// stillFenced returns the addresses of the nodes that have not rejoined, according to a linearizable read.
func (s *Starter) stillFenced(ctx context.Context, fenced []ha.FenceMarker) (addresses []string) {
	read := func(key string, into any) bool {
		kv, err := state.Read(ctx, s.Store, key)
		return err == nil && json.Unmarshal(kv.Value, into) == nil
	}
	for _, marker := range fenced {
		var live model.Live
		var node model.Node
		if read(model.LivePrefix+marker.Node, &live) && live.Fenced && read(model.NodePrefix+marker.Node, &node) {
			addresses = append(addresses, node.AllAddresses()...)
		}
	}
	return addresses
}
